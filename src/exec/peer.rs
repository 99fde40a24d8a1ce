//! Keeps instances from using the sockets of the node and the keeper. A shell that reads `/proc`.
//!
//! The sockets' modes keep out other users, but an instance may run as narun's own user. A process belongs to an
//! instance if it is in an instance's cgroup (cgroups(7)), is in another PID namespace (pid_namespaces(7)), or descends
//! from a keeper. The last test also catches a process that has left its cgroup: a keeper is a subreaper
//! (PR_SET_CHILD_SUBREAPER, prctl(2)), so it adopts all orphaned descendants. A process that cannot be classified is
//! refused.
//!
//! All checks use files that stay readable for non-dumpable processes, such as narun's own.

use std::io;

use narun_sys::cause::why;

use crate::{cgroup, proc};

/// The number of attempts to walk an ancestry that changes during the walk. A parent exits occasionally, but rarely
/// twice in a row.
const CLIMBS_MAX: u32 = 5;

/// The maximum number of ancestors examined. No real process has this many, but a constantly changing ancestry might
/// never end.
const ANCESTORS_MAX: u32 = 4096;

/// Why a peer is refused.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The peer has no PID here, because its PID namespace is not nested in ours.
    #[error("the peer is in another PID namespace")]
    Unseen,
    #[error("cannot inspect process {pid}: {}", why(cause))]
    Look { pid: i32, cause: io::Error },
    #[error("process {0} is in another PID namespace")]
    Namespace(i32),
    #[error("process {0} belongs to an instance: it is in an instance's cgroup")]
    Group(i32),
    #[error("process {0} belongs to an instance: it descends from the keeper")]
    Descendant(i32),
    #[error("cannot determine whether process {0} belongs to an instance: its ancestors keep changing")]
    Restless(i32),
}

/// Checks whether process `pid` may use narun's sockets. `keepers` lists the PIDs of the node's keepers.
pub fn check(pid: i32, keepers: &[i32]) -> Result<(), PeerError> {
    if pid <= 0 {
        return Err(PeerError::Unseen);
    }
    let read = |who: &str, file: &str| {
        proc::read(format!("/proc/{who}/{file}")).map_err(|cause| PeerError::Look { pid, cause })
    };
    let them = pid.to_string();
    if is_instance(&read("self", "cgroup")?, &read(&them, "cgroup")?) {
        return Err(PeerError::Group(pid));
    }
    if depth(&read("self", "status")?) != depth(&read(&them, "status")?) {
        return Err(PeerError::Namespace(pid));
    }
    if keepers.is_empty() { Ok(()) } else { descends_not(pid, keepers) }
}

/// Whether a process is in an instance's cgroup, given the content of `/proc/<pid>/cgroup` for it (`theirs`) and for
/// this process (`ours`).
fn is_instance(ours: &str, theirs: &str) -> bool {
    let path = |text| cgroup::path_in_hierarchy(text).unwrap_or("/");
    cgroup::in_instance(path(ours), path(theirs))
}

/// The number of PID namespaces in which a process has a PID, counted from that of `/proc`, given the content of
/// `/proc/<pid>/status`. A visible process has the same depth as this one if it shares its namespace, and a greater
/// depth if it is nested.
fn depth(status: &str) -> usize {
    let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    numbers.map_or(0, |numbers| numbers.split_whitespace().count())
}

fn descends_not(pid: i32, keepers: &[i32]) -> Result<(), PeerError> {
    for _ in 0..CLIMBS_MAX {
        match climb(pid, keepers) {
            Ok(true) => return Err(PeerError::Descendant(pid)),
            Ok(false) => return Ok(()),
            // Either the process has exited, which the next attempt sees again, or an ancestor exited during the walk.
            Err(Changed) => {}
        }
    }
    Link::of(pid).map_err(|cause| PeerError::Look { pid, cause })?;
    Err(PeerError::Restless(pid))
}

/// The ancestry changed during the walk.
struct Changed;

/// Whether `pid` is one of `keepers` or of their descendants.
fn climb(pid: i32, keepers: &[i32]) -> Result<bool, Changed> {
    let mut at = pid;
    let mut link = Link::of(at).map_err(|_| Changed)?;
    for _ in 0..ANCESTORS_MAX {
        if keepers.contains(&at) {
            return Ok(true);
        }
        // PID 1 has no parent, and a parent in another namespace has no PID here.
        if link.parent <= 0 {
            return Ok(false);
        }
        let parent = Link::of(link.parent).map_err(|_| Changed)?;
        // A parent, including an adoptive one, is always older than its child. A younger process has only reused the
        // parent's PID.
        if parent.born > link.born {
            return Err(Changed);
        }
        at = link.parent;
        link = parent;
    }
    Err(Changed)
}

/// A process's parent and start time.
struct Link {
    parent: i32,
    /// The start time in clock ticks.
    born: u64,
}

impl Link {
    /// From fields 4 and 22 of `/proc/<pid>/stat` (proc_pid_stat(5)).
    fn of(pid: i32) -> io::Result<Self> {
        let stat = proc::read(format!("/proc/{pid}/stat"))?;
        let link = || {
            // The second field, the program's name, may contain spaces and parentheses.
            let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
            Some(Self { parent: fields.nth(1)?.parse().ok()?, born: fields.nth(17)?.parse().ok()? })
        };
        link().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::process::{Child, Command, Stdio};

    use super::*;

    fn own() -> i32 {
        std::process::id().try_into().unwrap()
    }

    /// A process that runs until this value is dropped.
    struct Elsewhere(Child);

    impl Elsewhere {
        /// Starts `command` and returns its first line of output.
        fn start(command: &[&str]) -> (Self, String) {
            let mut command_line = Command::new(command[0]);
            command_line.args(&command[1..]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command_line.spawn().unwrap();
            let mut line = String::new();
            BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
            (Self(child), line.trim().to_owned())
        }

        fn pid(&self) -> i32 {
            self.0.id().try_into().unwrap()
        }
    }

    impl Drop for Elsewhere {
        fn drop(&mut self) {
            // The process exits at the end of its input.
            drop(self.0.stdin.take());
            let _ = self.0.wait();
        }
    }

    #[test]
    fn an_instance_is_identified_by_its_cgroup() {
        let node = "4:memory:/\n0::/system.slice/narun.service\n";
        assert!(is_instance(node, "0::/system.slice/narun.service/narun-0123456789abcdef/web-0-aabbccdd\n"));
        assert!(is_instance(node, "4:memory:/x\n0::/narun-0123456789abcdef/web-0-aabbccdd\n"));
        for outside in
            [node, "0::/\n", "", "0::/user.slice\n", "0::/narun-0123456789abcde/web-0\n", "0::/narun-demo/x\n"]
        {
            assert!(!is_instance(node, outside), "{outside:?}");
        }
        let nested = "0::/narun-0123456789abcdef/narun-0-aabbccdd\n";
        assert!(!is_instance(nested, nested), "a node that is itself an instance still serves those beside it");
    }

    #[test]
    fn a_process_in_another_pid_namespace_is_refused() {
        if !nix::unistd::geteuid().is_root() {
            narun_sys::testing::skip("making a PID namespace needs root");
            return;
        }
        let (elsewhere, _) = Elsewhere::start(&["unshare", "--pid", "--fork", "sh", "-c", "echo there; read end"]);
        let outside = elsewhere.pid();
        let inside = fs::read_to_string(format!("/proc/{outside}/task/{outside}/children")).unwrap();
        assert!(matches!(check(inside.trim().parse().unwrap(), &[]), Err(PeerError::Namespace(_))));
        check(outside, &[]).unwrap();
    }

    #[test]
    fn a_process_in_an_instances_group_is_refused() {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        let root = mounts.lines().find_map(|mount| {
            let mut parts = mount.split(' ').skip(1);
            Some((parts.next()?, parts.next()?)).filter(|(_, kind)| *kind == "cgroup2").map(|(path, _)| path)
        });
        let base = root.map(|root| format!("{root}/narun-{:016x}", std::process::id()));
        let made = base.as_ref().map(|base| fs::create_dir_all(format!("{base}/web-0")));
        let (Some(base), Some(Ok(()))) = (base, made) else {
            narun_sys::testing::skip("no cgroup2 hierarchy can be written to");
            return;
        };
        let script = format!("echo $$ > {base}/web-0/cgroup.procs; echo there; read end");
        let (elsewhere, _) = Elsewhere::start(&["sh", "-c", &script]);
        let checked = check(elsewhere.pid(), &[]);
        drop(elsewhere);
        fs::remove_dir(format!("{base}/web-0")).and_then(|()| fs::remove_dir(&base)).unwrap();
        assert!(matches!(checked, Err(PeerError::Group(_))), "{checked:?}");
    }

    #[test]
    fn a_descendant_of_the_keeper_is_refused_however_deep() {
        // This process acts as the keeper.
        let (elsewhere, grandchild) = Elsewhere::start(&["sh", "-c", "sh -c 'echo $$; read end'; true"]);
        let grandchild = grandchild.parse().unwrap();
        assert_ne!(grandchild, elsewhere.pid());
        for pid in [grandchild, elsewhere.pid(), own()] {
            assert!(matches!(check(pid, &[i32::MAX, own()]), Err(PeerError::Descendant(of)) if of == pid));
        }
        // An ancestor of the keeper, and an unrelated process.
        check(own(), &[elsewhere.pid()]).unwrap();
        check(grandchild, &[i32::MAX]).unwrap();
    }

    #[test]
    fn this_process_is_allowed_and_one_that_is_gone_is_not() {
        check(own(), &[]).unwrap();
        let mut gone = Command::new("true").spawn().unwrap();
        gone.wait().unwrap();
        let pid = gone.id().try_into().unwrap();
        assert!(matches!(check(pid, &[]), Err(PeerError::Look { .. })));
        assert!(matches!(descends_not(pid, &[own()]), Err(PeerError::Look { .. })));
        assert!(matches!(check(0, &[]), Err(PeerError::Unseen)));
    }
}
