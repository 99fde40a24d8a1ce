//! What a running program occupies on its host, besides what its specification declares. Pure, plain data.

use std::fmt;

use crate::ids::RunId;

/// A request to look at the processes of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    pub run: RunId,
    /// The program's first process.
    pub pid: u32,
    /// The ports that narun has assigned to it.
    pub ports: Vec<u16>,
    /// Whether it has its own network and root directory, in which no other run's ports or locks are.
    pub is_isolated: bool,
}

/// Why a second instance could not run beside a program.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum Collision {
    /// It listens on a port that narun has not assigned, and perhaps on none that it has.
    #[n(0)]
    Port {
        #[n(0)]
        port: u16,
        #[n(1)]
        is_only_port: bool,
    },
    /// It has an exclusive lock on the file with this name.
    #[n(1)]
    Lock(#[n(0)] String),
    /// It uses more memory than the host has available.
    #[n(2)]
    Memory,
}

impl fmt::Display for Collision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port { port, .. } => write!(f, "it listens on the fixed port {port}"),
            Self::Lock(name) => write!(f, "it has locked the file `{name}`"),
            Self::Memory => f.write_str("its node lacks the memory for a second instance"),
        }
    }
}
