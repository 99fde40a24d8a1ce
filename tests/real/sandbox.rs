//! The sandbox with the real kernel and keeper: what is allowed, what is denied, and with which error.

mod calls;
mod identity;
mod landlock;
mod walls;

use narun_core::confinement::{Capabilities, Landlock};
use narun_core::plan::LaunchPlan;
use narun_exec::logs::Stream;

use crate::host::{self, Host, Node};

/// Attempts operations and prints the result of each.
const PROBE: &str = include_str!("sandbox/probe.py");

/// The system interpreter, which every user can run.
const PYTHON: &str = "/usr/bin/python3";

/// Returns a plan that attempts the operations in `words`.
fn probe(host: &mut Host, service: &str, words: &[&str]) -> LaunchPlan {
    let binary = host.file(service, PROBE);
    let mut plan = host.plan(service, binary);
    plan.interpreter = Some(PYTHON.to_owned());
    plan.args = words.iter().map(|word| (*word).to_owned()).collect();
    plan
}

/// Runs a probe and returns its output, one line per operation.
async fn tried(host: &Host, node: &mut Node, plan: &LaunchPlan) -> Vec<String> {
    let ended = node.run(plan).await;
    let said = host.text(plan, Stream::Stdout);
    assert_eq!(ended, (Some(0), None), "{said:?} {:?}", host.text(plan, Stream::Stderr));
    said
}

/// Runs a probe and asserts the outcome of each operation.
async fn expect(host: &Host, node: &mut Node, mut plan: LaunchPlan, expected: &[(&str, &str)]) {
    plan.args = expected.iter().map(|(word, _)| (*word).to_owned()).collect();
    let mut said = tried(host, node, &plan).await;
    if plan.confinement.landlock.is_some() {
        // As root, the mounts deny these operations before Landlock does.
        said = said.iter().map(|line| line.replace(" EROFS", " EACCES").replace(" EXDEV", " EACCES")).collect();
    }
    let lines: Vec<String> = expected.iter().map(|(word, outcome)| format!("{word} {outcome}")).collect();
    assert_eq!(said, lines);
}

fn capabilities(names: &[&str]) -> Option<Capabilities> {
    let sets = names.iter().map(|name| Capabilities::named(name).expect("a capability"));
    Some(sets.fold(Capabilities::default(), Capabilities::and))
}

/// Returns the kernel's Landlock ABI version, or `None` without Landlock.
pub(crate) fn landlock_abi() -> Option<u32> {
    // SAFETY: only queries the version.
    let version = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, std::ptr::null::<u8>(), 0usize, 1u32) };
    u32::try_from(version).ok().filter(|version| *version > 0)
}

/// Returns the minimal rules that let a dynamically linked program start.
fn begins() -> Landlock {
    Landlock { groups: vec![narun_core::confinement::Group::Shared], ..Landlock::default() }
}

/// Reruns the sandbox tests as a user who cannot write to any cgroup.
#[test]
fn all_of_this_holds_for_an_unprivileged_user() {
    host::again_unprivileged("sandbox::", "sandbox::landlock::files_and_directories_are_opened_by_their_modes");
}
