//! Cancelled and timed-out steps: their signals, cleanup scripts and results.

use std::fs;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::{begun, deployed, pairs, run_is, states};
use crate::cluster::{Cluster, WAIT_MAX, eventually, within};

fn sorted_lines(path: &str) -> Vec<String> {
    let mut lines: Vec<String> = fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn wait_for_lines(path: &str, count: usize) {
    eventually(&format!("{count} lines in {path}"), || (sorted_lines(path).len() >= count).then_some(()));
}

#[test]
fn what_was_cancelled_or_took_too_long_is_cleaned_up() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let ran = cluster.file("ran", "");
    deployed(
        &cluster,
        &format!(
            r#"
name: w
inputs: {{limit: 600s}}
steps:
  - name: long
    run: echo begun >>{ran}; sleep 600
    on-cancel: echo cancelled >>{ran}
    cleanup: echo "clean after $NARUN_STEP_STATE" >>{ran}
  - {{name: late, needs: [], run: sleep 600, timeout: 1s, cleanup: 'echo "late: $NARUN_STEP_STATE" >>{ran}'}}
  - {{name: next, run: echo next >>{ran}}}
"#
        ),
    );
    let id = begun(node, &[]);
    let lines = || fs::read_to_string(&ran).unwrap();
    eventually("the first step to run", || lines().contains("begun").then_some(()));
    eventually("the other one to be ended", || lines().contains("late: timed-out").then_some(()));
    node.ok(&["workflow", "cancel", &id]);
    let run = run_is(node, &id, "cancelled");
    assert_eq!(states(&run), pairs(&[("long", "cancelled"), ("late", "timed-out"), ("next", "skipped")]));
    assert!(lines().ends_with("cancelled\nclean after cancelled\n"), "{}", lines());
    let phases: Vec<&Value> = run["steps"][0]["phases"].as_array().unwrap().iter().map(|one| &one["phase"]).collect();
    assert_eq!(phases, ["prepare", "validate", "execute", "cancel", "cleanup"]);
}

/// A workflow with one step that runs until it is cancelled, and three whose cleanup waits while the file `gate`
/// exists.
struct Gated {
    text: String,
    ran: String,
    gate: String,
    cleaned: String,
}

impl Gated {
    const ENDS: [(&str, &str); 4] =
        [("good", "succeeded"), ("bad", "failed"), ("late", "timed-out"), ("long", "cancelled")];

    fn new(cluster: &Cluster) -> Self {
        let [ran, gate, cleaned] = ["ran", "gate", "cleaned"].map(|name| cluster.file(name, ""));
        let wait = format!("echo waits >>{ran}; while test -e {gate}; do sleep 0.05; done");
        let cleanup = format!("{wait}; echo $NARUN_STEP_STATE >>{cleaned}");
        let last = format!("on-cancel: echo wrong >>{cleaned}, cleanup: '{cleanup}'");
        let text = format!(
            "
name: w
steps:
  - {{name: good, needs: [], run: exit 0, {last}}}
  - {{name: bad, needs: [], run: exit 124, retries: 2, {last}}}
  - {{name: late, needs: [], run: sleep 600, timeout: 1s, {last}}}
  - {{name: long, needs: [], run: '{wait}', on-cancel: echo cancelled >>{ran}}}
"
        );
        Self { text, ran, gate, cleaned }
    }

    /// Cancels the run once all steps are waiting, and returns when the cancellation has reached them.
    fn cancel(&self, cancel: impl FnOnce()) {
        wait_for_lines(&self.ran, Self::ENDS.len());
        cancel();
        wait_for_lines(&self.ran, Self::ENDS.len() + 1);
    }
}

#[test]
fn a_cancellation_during_cleanup_neither_ends_it_nor_changes_the_result() {
    let mut cluster = Cluster::start(1);
    for is_restarted in [false, true] {
        let gated = Gated::new(&cluster);
        deployed(&cluster, &gated.text);
        let node = cluster.named("n1");
        let id = begun(node, &[]);
        gated.cancel(|| drop(node.ok(&["workflow", "cancel", &id])));
        let is_reported = |run: Value| (run["steps"][3]["state"] == "cancelled").then_some(());
        eventually("the long step to end", || is_reported(node.json(&["workflow", "info", &id])));
        if is_restarted {
            node.crash();
            node.start();
            // The node signals the cancelled jobs again before it starts a new job.
            eventually("a job to run", || (node.run(&["job", "run", "--", "true"]).code == 0).then_some(()));
        }
        fs::remove_file(&gated.gate).unwrap();
        assert_eq!(states(&run_is(node, &id, "cancelled")), pairs(&Gated::ENDS));
        assert_eq!(sorted_lines(&gated.cleaned), ["failed", "succeeded", "timed-out"]);
    }
}

/// A running `narun workflow run-local`.
struct Local(Child);

impl Local {
    fn start(cluster: &Cluster, text: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_narun"));
        command.args(["workflow", "run-local", &cluster.file("local.yaml", text), "-o", "json"]);
        Self(command.current_dir(cluster.dir()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }

    fn interrupt(&self) {
        kill(Pid::from_raw(self.0.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    }

    fn ends(self) -> Vec<(String, String)> {
        states(&serde_json::from_slice(&self.0.wait_with_output().unwrap().stdout).unwrap())
    }
}

#[test]
fn without_a_cluster_only_a_second_interrupt_ends_cleanup() {
    let cluster = Cluster::empty();
    for (is_repeated, cleaned) in [(false, 3), (true, 0)] {
        let gated = Gated::new(&cluster);
        let mut local = Local::start(&cluster, &gated.text);
        gated.cancel(|| local.interrupt());
        if is_repeated {
            local.interrupt();
            within(WAIT_MAX / 2, || local.0.try_wait().unwrap()).expect("it ends before cleanup has had its minute");
        }
        fs::remove_file(&gated.gate).unwrap();
        assert_eq!((local.ends(), sorted_lines(&gated.cleaned).len()), (pairs(&Gated::ENDS), cleaned));
    }
}

#[test]
fn without_a_cluster_no_queued_step_begins_after_an_interrupt() {
    let cluster = Cluster::empty();
    let ran = cluster.file("ran", "");
    let slots = std::thread::available_parallelism().unwrap().get().max(4);
    let long = format!("  - {{needs: [], run: 'echo begun >>{ran}; while test -e {ran}; do sleep 0.05; done'}}\n");
    let queued = "  - {name: a, needs: [], run: exit 0}\n  - {name: b, needs: [], run: exit 0, always: true}\n";
    let local = Local::start(&cluster, &format!("name: w\nsteps:\n{}{queued}", long.repeat(slots)));
    wait_for_lines(&ran, slots);
    local.interrupt();
    assert_eq!(local.ends()[slots..], pairs(&[("a", "cancelled"), ("b", "succeeded")]));
}

#[test]
fn a_program_gets_its_stop_signal_and_is_cleaned_up() {
    let cluster = Cluster::start(1);
    let [ran, told] = ["ran", "told"].map(|name| cluster.file(name, ""));
    let traps = format!("for s in INT QUIT TERM; do trap \"echo got $s >>{told}; exit\" $s; done");
    let steps = ["INT", "QUIT", "KILL"].map(|signal| {
        let run = format!("{traps}; echo begun >>{ran}; while :; do sleep 0.05 & wait; done");
        format!("  - {{needs: [], stopSignal: {signal}, run: '{run}', cleanup: echo after {signal} >>{told}}}\n")
    });
    let wrong = cluster.file("wrong.yaml", "name: w\nsteps: [{run: exit 0, stopSignal: FOO}]\n");
    cluster[0].run(&["workflow", "deploy", "--config", &wrong]).refused(1, &["unsupported stop signal `FOO`"]);
    deployed(&cluster, &format!("name: w\nsteps:\n{}", steps.concat()));
    let id = begun(&cluster[0], &[]);
    wait_for_lines(&ran, steps.len());
    cluster[0].ok(&["workflow", "cancel", &id]);
    run_is(&cluster[0], &id, "cancelled");
    assert_eq!(sorted_lines(&told), ["after INT", "after KILL", "after QUIT", "got INT", "got QUIT"]);
}

#[test]
fn programs_under_a_script_are_asked_once_and_have_the_grace() {
    let cluster = Cluster::start(1);
    let [ran, told] = ["ran", "told"].map(|name| cluster.file(name, ""));
    // This program outlives its parent script and then needs time to save its work.
    let slow = format!(
        "trap 'echo asked >>{told}' TERM; echo begun >>{ran}
while kill -0 $PPID; do sleep 0.05; done; sleep 0.2; echo saved >>{told}"
    );
    let slow = cluster.file("slow", slow);
    let deaf = cluster.file("deaf", format!("trap '' TERM; echo begun >>{ran}; sleep 600"));
    // Without and with a runner. The grace period ends early when no process is left.
    let steps = ["", "timeout: 1h, "].map(|more| {
        let step = |file, grace| format!("  - {{needs: [], {more}stopGraceSeconds: {grace}, run: sh {file}; exit}}\n");
        step(&slow, 600) + &step(&deaf, 1)
    });
    deployed(&cluster, &format!("name: w\nsteps:\n{}", steps.concat()));
    let id = begun(&cluster[0], &[]);
    wait_for_lines(&ran, 4);
    cluster[0].ok(&["workflow", "cancel", &id]);
    run_is(&cluster[0], &id, "cancelled");
    assert_eq!(sorted_lines(&told), ["asked", "asked", "saved", "saved"]);
}
