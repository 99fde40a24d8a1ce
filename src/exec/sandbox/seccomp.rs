//! The seccomp(2) filter that denies dangerous system calls to instances. Shell; `table` lists the calls and
//! `assembler` compiles them (both pure).
//!
//! Every instance has the filter, except an image with `seccomp: false`. It denies kernel features that are used in
//! sandbox escapes and that ordinary programs do not need. If an instance keeps the capability that a call needs, the
//! filter allows the call and the kernel's usual checks apply.

mod assembler;
mod table;

use libc::{sock_filter, sock_fprog};
use nix::errno::Errno;

use narun_core::confinement::Capabilities;
use narun_sys::cause::Cause;

pub(crate) use table::Beside;
use table::Rule;

/// Why there is no filter.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum SeccompError {
    #[error("cannot filter system calls: unsupported CPU architecture")]
    UnknownMachine,
    #[error("cannot filter system calls: {0}")]
    Install(Cause),
}

/// The filter for one set of capabilities, or why there is none.
pub(crate) struct Filter(Result<Vec<sock_filter>, SeccompError>);

impl Filter {
    /// Builds the filter for programs that keep these capabilities.
    pub(crate) fn of(kept: Capabilities, beside: Beside) -> Self {
        let program = table::ARCHITECTURE.map(|architecture| program(architecture, kept, beside));
        Self(program.ok_or(SeccompError::UnknownMachine))
    }

    /// Irreversibly installs the filter for this process and its descendants. `no_new_privs` must already be set.
    pub(crate) fn install(&self) -> Result<(), SeccompError> {
        let program = self.0.as_ref().map_err(|error| *error)?;
        let len = u16::try_from(program.len()).expect("a filter has a few hundred instructions; the limit is 4096");
        let filter = sock_fprog { len, filter: program.as_ptr().cast_mut() };
        // SAFETY: the program outlives the call, which only copies it. The filter applies to this thread, the only one.
        let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const filter) };
        Errno::result(result).map(drop).map_err(|e| SeccompError::Install(e.into()))
    }
}

/// Caches the filter of the last start, because the next start usually needs the same one.
#[derive(Default)]
pub(crate) struct LastFilter(Option<((Capabilities, Beside), Filter)>);

impl LastFilter {
    /// The filter for programs that keep these capabilities.
    pub(crate) fn of(&mut self, kept: Capabilities, beside: Beside) -> &Filter {
        if self.0.as_ref().is_none_or(|(last, _)| *last != (kept, beside)) {
            self.0 = Some(((kept, beside), Filter::of(kept, beside)));
        }
        &self.0.as_ref().expect("just made").1
    }
}

fn program(architecture: u32, kept: Capabilities, beside: Beside) -> Vec<sock_filter> {
    let refused = rules(beside).filter(|rule| !rule.is_lifted_by(kept));
    assembler::assemble(architecture, table::FOREIGN_CALLS, refused)
}

fn rules(beside: Beside) -> impl Iterator<Item = &'static Rule> {
    let Beside { ports, written, sockets, modes, listening, quotas } = beside;
    let further = [
        (ports, table::PORTS),
        (written, table::WRITTEN),
        (sockets, table::SOCKETS),
        (modes, table::MODES),
        (listening, table::LISTENING),
        (quotas, table::QUOTAS),
    ];
    let further = further.into_iter().filter(|(is_wanted, _)| *is_wanted).flat_map(|(_, rules)| rules);
    table::RULES.iter().chain(further)
}

#[cfg(test)]
mod tests;
