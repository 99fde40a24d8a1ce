//! The resource limits and kernel parameters that a program in an image can have. Pure.

/// The names of resource limits, in the order of their numbers on Linux (getrlimit(2)).
pub const LIMITS: [&str; 16] = [
    "cpu",
    "fsize",
    "data",
    "stack",
    "core",
    "rss",
    "nproc",
    "nofile",
    "memlock",
    "as",
    "locks",
    "sigpending",
    "msgqueue",
    "nice",
    "rtprio",
    "rttime",
];

/// The value of a limit that does not apply.
pub const UNLIMITED: u64 = u64::MAX;

/// The kernel parameters of an IPC namespace, besides those in `fs.mqueue` (ipc_namespaces(7)).
const OF_IPC: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced"];

/// The two values of a resource limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Limit {
    #[n(0)]
    pub soft: u64,
    #[n(1)]
    pub hard: u64,
}

/// The kind of namespace that has its own copy of a kernel parameter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Namespace {
    Network,
    Ipc,
}

/// The namespace of a parameter such as `net.core.somaxconn`. `None` if the name is invalid, or the parameter belongs
/// to the host.
pub fn namespace_of(parameter: &str) -> Option<Namespace> {
    let is_word = |word: &&str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let words: Vec<&str> = parameter.split('.').collect();
    match words[..] {
        _ if !words.iter().all(is_word) => None,
        ["net", _, ..] => Some(Namespace::Network),
        ["fs", "mqueue", _] => Some(Namespace::Ipc),
        ["kernel", name] if OF_IPC.contains(&name) => Some(Namespace::Ipc),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_parameter_of_the_host_has_a_namespace() {
        assert_eq!(namespace_of("net.ipv4.conf.eth0.rp_filter"), Some(Namespace::Network));
        assert_eq!(namespace_of("kernel.shmmax"), Some(Namespace::Ipc));
        for name in ["vm.max_map_count", "kernel.core_pattern", "net", "net/../vm/swappiness", "net...vm", "fs.mqueue"]
        {
            assert_eq!(namespace_of(name), None, "{name}");
        }
    }
}
