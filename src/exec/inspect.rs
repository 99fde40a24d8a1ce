//! Reads from `/proc` which ports, locks and memory the processes of a program have. Shell.
//!
//! Whatever cannot be read counts as absent. The formats are those of proc_pid_fdinfo(5) and proc_net(5).

use std::collections::BTreeSet;
use std::fs;

use narun_core::inspection::{Collision, Inspection};

/// How many processes of one program are read. A server has a few workers for each core.
const PROCESSES_MAX: usize = 512;

/// How many descriptors of one process are read. Listeners and lock files are opened early, so their numbers are low.
const DESCRIPTORS_MAX: usize = 1_024;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// The length limit of a reported file name, in characters.
const NAME_LEN_MAX: usize = 64;

/// Why a second instance could not run beside a program, if so.
pub fn collision(Inspection { pid, ports, is_isolated, .. }: &Inspection) -> Option<Collision> {
    let processes = tree(*pid);
    let listening = if *is_isolated { BTreeSet::new() } else { ports_of(&processes) };
    if let Some(port) = listening.iter().find(|port| !ports.contains(port)) {
        return Some(Collision::Port { port: *port, is_only_port: ports.iter().all(|it| !listening.contains(it)) });
    }
    let locked = processes.iter().filter(|_| !is_isolated).find_map(|pid| locked_file(*pid));
    // A worker shares most of its pages with its parent, so this errs on the safe side.
    let used: u64 = processes.iter().filter_map(|pid| kibibytes(&format!("/proc/{pid}/status"), "RssAnon:")).sum();
    let is_short = kibibytes("/proc/meminfo", "MemAvailable:").is_some_and(|available| available < used);
    locked.map(Collision::Lock).or(is_short.then_some(Collision::Memory))
}

/// The TCP ports on which a process or its descendants listen.
pub(crate) fn listening_ports(pid: u32) -> BTreeSet<u16> {
    ports_of(&tree(pid))
}

/// A process and its descendants.
fn tree(first: u32) -> Vec<u32> {
    let (mut found, mut next) = (vec![first], 0);
    while let Some(pid) = found.get(next).filter(|_| found.len() < PROCESSES_MAX) {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        for children in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
            found.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
        }
        next += 1;
    }
    found
}

/// The descriptors of a process, each with what it refers to.
fn descriptors(pid: u32) -> impl Iterator<Item = (String, String)> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().take(DESCRIPTORS_MAX);
    entries.filter_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        Some((entry.file_name().into_string().ok()?, target.to_string_lossy().into_owned()))
    })
}

fn ports_of(processes: &[u32]) -> BTreeSet<u16> {
    let inode = |(_, target): (_, String)| Some(target.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned());
    let sockets: BTreeSet<String> = processes.iter().flat_map(|pid| descriptors(*pid)).filter_map(inode).collect();
    let Some(pid) = processes.last().filter(|_| !sockets.is_empty()) else { return BTreeSet::new() };
    let mut ports = BTreeSet::new();
    for table in ["tcp", "tcp6"].iter().filter_map(|name| fs::File::open(format!("/proc/{pid}/net/{name}")).ok()) {
        // The kernel lists the listening sockets first, and a busy host has very many others.
        for line in std::io::BufRead::lines(std::io::BufReader::new(table)).map_while(Result::ok).skip(1) {
            let [_, local, _, LISTEN, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                break;
            };
            let port = local.rsplit_once(':').and_then(|(_, port)| u16::from_str_radix(port, 16).ok());
            ports.extend(port.filter(|_| sockets.contains(inode)));
        }
    }
    ports
}

/// The name of a file on which a process has an exclusive lock.
fn locked_file(pid: u32) -> Option<String> {
    // A Java VM locks a file that is named after its process.
    let mut files = descriptors(pid).filter(|(_, path)| path.starts_with('/') && !path.contains("/hsperfdata_"));
    let (_, path) = files.find(|(number, _)| {
        let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{number}")).unwrap_or_default();
        info.lines().any(|line| line.starts_with("lock:") && line.contains(" WRITE "))
    })?;
    Some(path.rsplit('/').next()?.chars().filter(|letter| !letter.is_control()).take(NAME_LEN_MAX).collect())
}

fn kibibytes(path: &str, key: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key))?.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    use narun_core::ids::RunId;

    use super::*;

    /// Inspects a process that holds a descriptor.
    fn holding(descriptor: OwnedFd, ports: &[u16], is_isolated: bool) -> Option<Collision> {
        let mut child = Command::new("sleep").arg("60").stdin(descriptor).spawn().unwrap();
        let found = collision(&Inspection { run: RunId([0; 16]), pid: child.id(), ports: ports.to_vec(), is_isolated });
        assert!(tree(std::process::id()).contains(&child.id()));
        child.kill().unwrap();
        child.wait().unwrap();
        found
    }

    #[test]
    fn a_port_collides_unless_it_is_assigned_or_in_an_own_network() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, socket) = (listener.local_addr().unwrap().port(), || listener.try_clone().unwrap().into());
        assert_eq!(holding(socket(), &[1], false), Some(Collision::Port { port, is_only_port: true }));
        assert_eq!([holding(socket(), &[port], false), holding(socket(), &[], true)], [None, None]);
    }

    #[test]
    fn only_an_exclusive_lock_collides() {
        let folder = tempfile::tempdir().unwrap();
        let file = fs::File::create(folder.path().join("LOCK")).unwrap();
        file.lock_shared().unwrap();
        assert_eq!(holding(file.try_clone().unwrap().into(), &[], false), None);
        file.lock().unwrap();
        assert_eq!(holding(file.into(), &[], false), Some(Collision::Lock("LOCK".to_owned())));
    }
}
