//! The sandbox that a program's process applies to itself. Shell; the keeper's child performs these steps in the order
//! defined by `launch`, with one file per step.
//!
//! The steps in order, each with the threat that it prevents. Steps in other modules are in parentheses:
//!
//! | step | file | what a program could do without it |
//! |---|---|---|
//! | file descriptors | (`launch`) | read or write narun's open files: other instances' output, the database |
//! | session | (`launch`) | signal narun's own session; outlive the keeper |
//! | cgroup | (`cgroup`) | leave untracked processes behind; exhaust the host's resources |
//! | namespaces | `namespaces` | see and signal other processes, or use their shared memory |
//! | network | `network` | use the host's network |
//! | working directory | `work_dir` | make root chown or open the target of a symlink that it left |
//! | files | `files`, `slots`, `memory` | make root write provided files through a symlink; leave secrets on disk |
//! | volumes | `volumes` | lose its data, or find other instances' data |
//! | mounts | `mounts`, `cgroupfs` | see other programs' temporary files; as root, leave its cgroup |
//! | mount points | `mount_points` | make root create or mount files through a symlink in an earlier mount |
//! | release | `release` | as root, change the files that releases share |
//! | image | `root` | see the host's files and devices; redirect a mount through a link in its image |
//! | rlimits | (`launch`) | write its memory, including secrets, to a core dump |
//! | groups and user | `identity` | act with the rights of the node's user, or of groups that it is not in |
//! | capabilities | `capabilities` | as root, act on the host instead of only on itself |
//! | no_new_privs | (`launch`) | regain rights through a setuid binary, or use the next two steps to subvert one |
//! | Landlock | `landlock` | read, write, execute, connect to or signal what it was not given |
//! | system calls | `seccomp` | reach kernel features used in escapes; inject input into its parent's terminal |
//! | exec | (`program`) | be a different program from the one that was verified |
//!
//! Steps that drop privileges come after all steps that need them, so do not change the order without a reason. If a
//! requested restriction cannot be applied, the start fails; under `enforce: best-effort` it is skipped and reported.
//! Running as a different user than requested is never accepted, because that would grant another user's rights rather
//! than weaken the sandbox. Restrictions that were not requested (root's default capabilities, read-only cgroups, the
//! seccomp filter) are applied where possible, and reported otherwise.

pub(crate) mod beside;
pub(crate) mod chroot;
pub(crate) mod namespaces;

pub(crate) mod cgroupfs;
pub(crate) mod files;
pub(crate) mod memory;
pub(crate) mod mount_points;
pub(crate) mod mount_tree;
pub(crate) mod mount_watch;
pub(crate) mod mounts;
pub(crate) mod network;
pub(crate) mod release;
pub(crate) mod root;
mod slots;
pub(crate) mod volumes;
pub(crate) mod work_dir;

pub(crate) mod identity;

pub(crate) mod capabilities;

pub(crate) mod landlock;
pub(crate) mod seccomp;

#[cfg(test)]
mod speed;
