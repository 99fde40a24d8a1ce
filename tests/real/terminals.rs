//! Terminals of jobs and `narun exec`, as a user sees them. tmux provides the screen and types the input.

use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, within};
use crate::host::exe;
use crate::skip::skip;

/// A terminal with a shell, pointed at one node.
struct Screen {
    dir: tempfile::TempDir,
}

impl Screen {
    /// Returns `None` if tmux is not installed.
    fn at(node: &Node, test: &str) -> Option<Self> {
        if Command::new("tmux").arg("-V").output().is_err() {
            skip(test, "there is no tmux");
            return None;
        }
        let screen = Self { dir: tempfile::tempdir().unwrap() };
        let mut start = screen.tmux(&["-f", "/dev/null", "new-session", "-d", "-x", "100", "-y", "30"]);
        start.env("NARUN_DATA_DIR", node.data_dir()).env("narun", exe()).env("TERM", "xterm").env("PS1", "at home> ");
        assert!(start.args(["sh", "-i"]).status().unwrap().success());
        Some(screen)
    }

    fn tmux(&self, words: &[&str]) -> Command {
        let mut command = Command::new("tmux");
        command.arg("-S").arg(self.dir.path().join("socket")).args(words);
        command
    }

    /// Sends keys by their tmux names.
    fn press(&self, keys: &[&str]) {
        assert!(self.tmux(&["send-keys"]).args(keys).status().unwrap().success());
    }

    /// Types a line.
    fn enter(&self, line: &str) {
        assert!(self.tmux(&["send-keys", "-l", line]).status().unwrap().success());
        self.press(&["Enter"]);
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.tmux(&["capture-pane", "-p"]).output().unwrap().stdout).into_owned()
    }

    /// Waits for the local shell's prompt. Input typed earlier would go to the exiting program.
    #[track_caller]
    fn is_home(&self) {
        let last = || self.text().trim_end().lines().last().map(str::to_owned);
        eventually("the shell at home", || last().filter(|line| line == "at home>"));
    }

    /// Waits until the screen shows `line`, ignoring trailing spaces.
    #[track_caller]
    fn shows(&self, line: &str) {
        let found = within(crate::cluster::WAIT_MAX, || {
            self.text().lines().any(|shown| shown.trim_end() == line).then_some(())
        });
        assert!(found.is_some(), "`{line}` is not on the screen:\n{}", self.text());
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // The server may have exited with its shell.
        let _ = self.tmux(&["kill-server"]).output();
    }
}

const SLEEPER: &str = "name: web\ntag: v1\ncommand: /bin/sleep\nargs: ['100000']\nnodes: [{ name: n1 }]\nenv: [{ name: COLOUR, value: red }]\n";

#[test]
fn a_command_runs_beside_an_instance_of_any_node() {
    let cluster = Cluster::start(3);
    let [first, third] = [&cluster[0], &cluster[2]];
    first.ok(&["deploy", "--config", &cluster.file("web.yaml", SLEEPER), "--wait"]);
    let seen = third.run(&[
        "exec",
        "web-0",
        "-e",
        "MORE=1",
        "--",
        "sh",
        "-c",
        "echo $COLOUR $MORE; pwd; echo err >&2; exit 9",
    ]);
    let directory = first.layout.instances().join("web-0");
    assert_eq!((seen.code, seen.stderr.as_str()), (9, "err\n"));
    assert_eq!(seen.stdout, format!("red 1\n{}\n", directory.display()));
    assert_eq!(third.run(&["exec", "web-0", "--", "sh", "-c", "kill -USR1 $$"]).code, 138);

    // Every byte arrives in both directions, even when the data exceeds all pipe buffers.
    let many = "0123456789abcde\n".repeat(1 << 18);
    assert!(third.feed(&["exec", "web-0", "--", "cat"], &many).done() == many, "what went through `cat` has changed");

    third.run(&["exec", "web-0", "--", "nosuchprogram"]).refused(125, &["nosuchprogram"]);
    third.run(&["exec", "web-7", "--", "true"]).refused(125, &["`web-7` is not running"]);
    third.ok(&["exec", "web", "--", "true"]);
    third.run(&["exec", "nothing-0", "--", "true"]).refused(125, &["no instance or job"]);

    // The command exits with its client, and the instance keeps running.
    let mut asks =
        third.command(&["exec", "web-0", "--", "sh", "-c", "echo $$ >pid; exec sleep 100000"]).spawn().unwrap();
    let pid: i32 = eventually("the command to run", || {
        std::fs::read_to_string(directory.join("pid")).ok().and_then(|text| text.trim().parse().ok())
    });
    asks.kill().unwrap();
    asks.wait().unwrap();
    eventually("the command to end", || (!crate::host::lives(pid)).then_some(()));
    assert_eq!(third.json(&["service", "info", "web"])["instances"][0]["restarts"], json!(0));
}

#[test]
fn shells_and_full_screen_programs_work_in_a_terminal_of_another_node() {
    let cluster = Cluster::start(2);
    let Some(screen) = Screen::at(&cluster[1], "terminals") else { return };
    cluster[0].ok(&["deploy", "--config", &cluster.file("web.yaml", SLEEPER), "--wait"]);
    screen.enter("$narun exec web-0 -e PS1='there> ' -- sh -i");
    screen.shows("there>");
    screen.enter("stty size");
    screen.shows("30 100");
    assert!(screen.tmux(&["resize-window", "-x", "90", "-y", "25"]).status().unwrap().success());
    eventually("the new size", || {
        screen.enter("stty size");
        screen.text().lines().any(|line| line.trim_end() == "25 90").then_some(())
    });

    screen.enter("vi -u NONE letter");
    screen.shows("~");
    screen.press(&["i"]);
    screen.enter("dear you");
    screen.press(&["Escape"]);
    screen.enter(":wq");
    let letter = cluster[0].layout.instances().join("web-0/letter");
    eventually("the file to be written", || {
        std::fs::read_to_string(&letter).ok().filter(|text| text == "dear you\n\n")
    });

    screen.enter("top");
    eventually("top to show processes", || screen.text().contains(" PID ").then_some(()));
    screen.press(&["q"]);
    // Ctrl-C goes to the remote program.
    screen.enter("clear; sleep 1000 || echo interrupted");
    screen.press(&["C-c"]);
    eventually("the sleep to be interrupted", || {
        screen.press(&["C-c"]);
        screen.enter("echo still here");
        screen.text().lines().any(|line| line.trim_end() == "still here").then_some(())
    });
    screen.enter("exit 5");
    screen.is_home();
    screen.enter("echo it said $?");
    screen.shows("it said 5");
}

#[test]
fn several_people_are_at_one_job_and_leave_it() {
    let cluster = Cluster::start(3);
    let [Some(one), Some(other)] = [1, 2].map(|node| Screen::at(&cluster[node], "attach")) else { return };
    one.enter("$narun job run --tty --node n1 -e PS1='job> ' -- sh -i");
    one.shows("job>");
    let id = cluster[0].json(&["job", "list"])[0]["job_id"].as_str().unwrap().to_owned();
    other.enter(&format!("$narun job attach {id}"));
    other.shows("job>");
    other.enter("echo from $((40 + 2))");
    one.shows("from 42");
    one.press(&["C-]", "C-]", "C-]"]);
    one.is_home();
    one.enter("echo left with $?");
    one.shows("left with 0");
    assert_eq!(cluster[2].json(&["job", "info", &id])["state"], "running");
    other.enter("exit 4");
    other.is_home();
    other.enter("echo ended with $?");
    other.shows("ended with 4");

    let events = cluster[1].ok(&["job", "monitor", &id, "-o", "json"]);
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let kinds: Vec<&str> = events.iter().map(|event| event["kind"].as_str().unwrap()).collect();
    assert_eq!((&kinds[..2], &kinds[kinds.len() - 2..]), (&["start", "resize"][..], &["end", "job"][..]));
    assert!(kinds.contains(&"output"), "{kinds:?}");
    let numbers: Vec<u64> = events.iter().filter_map(|event| event["number"].as_u64()).collect();
    assert!(numbers.iter().copied().eq(1..=numbers.len() as u64), "{numbers:?}");
    assert_eq!(events[events.len() - 1]["job"]["exit_code"], 4);
}

#[test]
fn a_console_of_a_service_is_left_and_entered_again() {
    let cluster = Cluster::start(1);
    let Some(screen) = Screen::at(&cluster[0], "run") else { return };
    cluster[0].ok(&["deploy", "--config", &cluster.file("web.yaml", SLEEPER), "--wait"]);
    screen.enter("$narun run -e PS1='job> ' web -- sh -i");
    screen.shows("job>");
    screen.enter("kept=$COLOUR-$(stty size | tr ' ' x); echo set");
    screen.shows("set");
    screen.press(&["C-]", "C-]", "C-]"]);
    screen.is_home();
    cluster[0].ok(&["service", "restart", "web", "--wait"]);
    screen.enter(&format!("clear; $narun job attach {}", cluster[0].json(&["job", "list"])[0]["job_id"]));
    eventually("the prompt", || screen.text().trim_end().ends_with("job>").then_some(()));
    screen.enter("echo $kept; exit 4");
    screen.shows("red-30x100");
    screen.is_home();
    screen.enter("echo ended with $?");
    screen.shows("ended with 4");
}

#[test]
fn a_job_is_followed_over_all_its_attempts_and_replayed() {
    let cluster = Cluster::start(3);
    let script = "echo attempt $NARUN_JOB_ATTEMPT; test $NARUN_JOB_ATTEMPT = 3";
    let id = cluster[0].ok(&["job", "submit", "--retries", "2", "--", "/bin/sh", "-c", script]).trim().to_owned();
    // Attaching follows all attempts, wherever each one runs.
    assert_eq!(cluster[1].ok(&["job", "attach", &id]), "attempt 1\nattempt 2\nattempt 3\n");
    let events = |words: &[&str]| -> Vec<Value> {
        let text = cluster[2].ok(&[&["job", "monitor", &id, "-o", "json"], words].concat());
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let output = |events: &[Value]| -> String { events.iter().filter_map(|event| event["data"].as_str()).collect() };
    assert_eq!(output(&events(&[])), "attempt 1\nattempt 2\nattempt 3\n");
    assert_eq!(output(&events(&["--attempt", "2"])), "attempt 2\n");
    assert_eq!(output(&events(&["--attempt", "2", "--from", "3"])), "");
    assert!(events(&["--type", "end"]).iter().all(|event| event["kind"] == "end"));
    assert_eq!(events(&["--type", "PROCESS_END"]).len(), 3);

    let spec =
        cluster[1].ok(&["job", "edit", &id, "-e", "WORD=7", "--retries", "0", "--", "/bin/sh", "-c", "echo $WORD"]);
    assert_eq!(cluster[0].ok(&["job", "attach", spec.trim()]), "7\n");
    assert_eq!(cluster[0].json(&["job", "info", spec.trim()])["retry_of"], json!(id));
}
