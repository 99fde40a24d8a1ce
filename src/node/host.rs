//! This host's capacity: CPUs, memory, and the kernel and its features. Shell.
//!
//! Read once, when the node starts. Anything unreadable counts as absent, so that no constraint is considered met by
//! mistake. The sources are uname(2), sysconf(3), `/proc/meminfo` (proc_meminfo(5)), `/proc/self/mounts` and
//! `/proc/self/cgroup` (cgroups(7)), and landlock_create_ruleset(2).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::{AccessFlags, SysconfVar, access, geteuid, sysconf};

use narun_core::capacity::{Capacity, CgroupLayout, NoImages};
use narun_core::confinement::Capabilities;
use narun_exec::open_files;

/// Makes landlock_create_ruleset(2) return its ABI version and do nothing else.
const LANDLOCK_CREATE_RULESET_VERSION: libc::c_uint = 1;

/// Reads this host's capacity.
pub fn capacity() -> Capacity {
    let read = |path: &str| narun_exec::proc::read(path).unwrap_or_default();
    let mounts = cgroup_mounts(&read("/proc/self/mounts"));
    Capacity {
        cores: cores(),
        memory_bytes: memory_bytes(&read("/proc/meminfo")).unwrap_or(0),
        kernel: kernel(),
        landlock_abi: landlock_abi(),
        cgroup: layout(&mounts),
        cgroup_controllers: writable_controllers(&mounts, &read("/proc/self/cgroup")),
        is_root: geteuid().is_root(),
        no_images: no_images(geteuid().is_root(), &kernel(), read),
    }
}

/// Why this host cannot run container images, as far as the files that `read` returns show.
fn no_images(is_root: bool, kernel: &str, read: impl Fn(&str) -> String) -> Option<NoImages> {
    /// The settings that forbid unprivileged user namespaces, or mounts in them, with the value that does so.
    const RESTRICTIONS: [(&str, &str); 3] = [
        ("/proc/sys/user/max_user_namespaces", "0"),
        ("/proc/sys/kernel/unprivileged_userns_clone", "0"),
        ("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1"),
    ];
    // The kernel loads a module at the first mount.
    let has_overlay = read("/proc/filesystems").split_whitespace().any(|word| word == "overlay")
        || read(&format!("/lib/modules/{kernel}/modules.dep")).contains("/overlay.ko");
    if !has_overlay {
        return Some(NoImages::Overlay);
    }
    if !is_root {
        let is_restricted = RESTRICTIONS.iter().any(|(path, value)| read(path).trim() == *value);
        return is_restricted.then_some(NoImages::UserNamespaces);
    }
    let status = read("/proc/self/status");
    let own = u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix("CapPrm:"))?.trim(), 16).ok()?;
    (!Capabilities(own).has(Capabilities::named("SYS_ADMIN")?)).then_some(NoImages::MayNotMount)
}

/// The release of this host's time zone data, such as `2026f`, if it has any.
pub fn zones() -> Option<String> {
    let first = |path: &str| {
        let mut line = String::new();
        let file = std::fs::File::open(path).ok()?;
        std::io::BufRead::read_line(&mut std::io::BufReader::new(file), &mut line).ok().map(|_| line)
    };
    ["/usr/share/zoneinfo/tzdata.zi", "/usr/share/zoneinfo/+VERSION"]
        .into_iter()
        .find_map(|path| zones_release(&first(path)?))
}

/// The release in the first line of `tzdata.zi` (`# version 2026f`) or `+VERSION` (`2026f`).
fn zones_release(line: &str) -> Option<String> {
    let release = line.trim().trim_start_matches("# version").trim();
    let (year, letters) = release.split_at_checked(4)?;
    let is_release = year.bytes().all(|byte| byte.is_ascii_digit())
        && !letters.is_empty()
        && letters.bytes().all(|byte| byte.is_ascii_lowercase());
    is_release.then(|| release.to_owned())
}

/// Prepares this process to be a node, before it has threads. Raises the limit on open files to the hard limit, and
/// makes exceeding the file size limit (`ulimit -f`) fail the write instead of killing the process.
pub fn prepare_process() -> nix::Result<()> {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { signal(Signal::SIGXFSZ, SigHandler::SigIgn) }?;
    open_files::raise().map(drop)
}

fn cores() -> u32 {
    let online = sysconf(SysconfVar::_NPROCESSORS_ONLN).ok().flatten();
    online.and_then(|online| u32::try_from(online).ok()).unwrap_or(1)
}

fn memory_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

fn kernel() -> String {
    nix::sys::utsname::uname().map(|names| names.release().to_string_lossy().into_owned()).unwrap_or_default()
}

fn landlock_abi() -> u32 {
    // SAFETY: with this flag the kernel accepts a null pointer and size 0, and only returns a number (landlock(7)).
    let version = unsafe {
        libc::syscall(
            libc::SYS_landlock_create_ruleset,
            std::ptr::null::<libc::c_void>(),
            0_usize,
            LANDLOCK_CREATE_RULESET_VERSION,
        )
    };
    // An error means that Landlock is not built in or was disabled at boot.
    u32::try_from(version).unwrap_or(0)
}

/// The mount points of the cgroup hierarchies.
#[derive(Debug, Default)]
struct CgroupMounts {
    /// The v1 hierarchies, with their mount options, which name the controllers.
    v1: Vec<(PathBuf, Vec<String>)>,
    unified: Option<PathBuf>,
}

fn cgroup_mounts(mounts: &str) -> CgroupMounts {
    let mut found = CgroupMounts::default();
    for line in mounts.lines() {
        let mut fields = line.split(' ').skip(1);
        let (Some(at), Some(kind), Some(options)) = (fields.next(), fields.next(), fields.next()) else { continue };
        match kind {
            "cgroup" => found.v1.push((at.into(), options.split(',').map(str::to_owned).collect())),
            "cgroup2" => drop(found.unified.get_or_insert_with(|| at.into())),
            _ => {}
        }
    }
    found
}

fn layout(mounts: &CgroupMounts) -> CgroupLayout {
    match (mounts.v1.is_empty(), mounts.unified.is_some()) {
        (true, false) => CgroupLayout::None,
        (false, false) => CgroupLayout::V1,
        (true, true) => CgroupLayout::V2,
        (false, true) => CgroupLayout::Hybrid,
    }
}

/// The controllers for which this process can create cgroups below its own. `own` is its `/proc/self/cgroup`, with a
/// line `ID:CONTROLLERS:PATH` for each hierarchy; the unified hierarchy has no controllers there.
fn writable_controllers(mounts: &CgroupMounts, own: &str) -> Vec<String> {
    let mut found = BTreeSet::new();
    for line in own.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { continue };
        if controllers.is_empty() {
            let Some(group) = mounts.unified.as_ref().map(|at| beneath(at, path)) else { continue };
            if is_writable(&group) {
                let listed = std::fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
                found.extend(listed.split_whitespace().map(str::to_owned));
            }
            continue;
        }
        let controllers: Vec<&str> = controllers.split(',').filter(|name| !name.starts_with("name=")).collect();
        let is_of = |options: &[String]| controllers.iter().any(|name| options.iter().any(|option| option == name));
        let mount = mounts.v1.iter().find(|(_, options)| is_of(options));
        if mount.is_some_and(|(at, _)| is_writable(&beneath(at, path))) {
            found.extend(controllers.into_iter().map(str::to_owned));
        }
    }
    found.into_iter().collect()
}

fn beneath(mount: &Path, group: &str) -> PathBuf {
    mount.join(group.trim_start_matches('/'))
}

fn is_writable(group: &Path) -> bool {
    access(group, AccessFlags::W_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_host_is_seen_as_it_is() {
        let capacity = capacity();
        assert!(capacity.cores >= 1);
        assert!(capacity.memory_bytes > 64 << 20, "{capacity:?}");
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
        assert_eq!(capacity.kernel, release.trim());
        let listed = std::fs::read_to_string("/sys/kernel/security/lsm").unwrap_or_default();
        if listed.split(',').any(|module| module.trim() == "landlock") {
            assert!(capacity.landlock_abi >= 1, "{capacity:?}");
        }
        assert_eq!(
            capacity.is_root,
            std::fs::metadata("/proc/self").map(|me| std::os::unix::fs::MetadataExt::uid(&me)).unwrap() == 0
        );
    }

    #[test]
    fn obstacles_to_images_are_found() {
        let found = |is_root, files: &[(&str, &str)]| {
            let file = |path: &str| files.iter().find(|(name, _)| path.ends_with(name)).map(|(_, text)| *text);
            no_images(is_root, "6.1", |path| file(path).unwrap_or_default().to_owned())
        };
        let (module, closed) = (("6.1/modules.dep", "fs/overlayfs/overlay.ko.xz:"), ("max_user_namespaces", "0\n"));
        assert_eq!(found(true, &[("filesystems", "nodev\tproc\n")]), Some(NoImages::Overlay));
        assert_eq!(found(false, &[("filesystems", "nodev\toverlay\n")]), None);
        assert_eq!(found(false, &[module, closed]), Some(NoImages::UserNamespaces));
        assert_eq!(found(true, &[module, closed, ("status", "CapPrm:\t000001ffffffffff\n")]), None);
        assert_eq!(found(true, &[module, ("status", "CapPrm:\t00000000a80425fb\n")]), Some(NoImages::MayNotMount));
    }

    #[test]
    fn layouts_are_distinguished_by_their_mounts() {
        let v1 = "cgroup /sys/fs/cgroup/memory cgroup rw,nosuid,memory 0 0\n";
        let unified = "cgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n";
        let other = "proc /proc proc rw 0 0\nnonsense\n";
        for (mounts, expected) in [
            (other.to_owned(), CgroupLayout::None),
            (format!("{other}{v1}"), CgroupLayout::V1),
            (format!("{unified}{other}"), CgroupLayout::V2),
            (format!("{v1}{unified}"), CgroupLayout::Hybrid),
        ] {
            assert_eq!(layout(&cgroup_mounts(&mounts)), expected, "{mounts}");
        }
    }

    #[test]
    fn only_controllers_of_groups_that_can_be_written_count() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for group in ["memory/own", "cpu,cpuacct/own", "unified/own"] {
            std::fs::create_dir_all(at(group)).unwrap();
        }
        std::fs::write(at("unified/own/cgroup.controllers"), "io hugetlb\n").unwrap();
        let mounts = format!(
            "cgroup {} cgroup rw,memory 0 0\ncgroup {} cgroup rw,cpu,cpuacct 0 0\ncgroup2 {} cgroup2 rw 0 0\n",
            at("memory").display(),
            at("cpu,cpuacct").display(),
            at("unified").display()
        );
        let own = "5:memory:/own\n4:cpu,cpuacct:/own\n3:pids:/own\n2:name=systemd:/own\n0::/own\n";
        let mounts = cgroup_mounts(&mounts);
        assert_eq!(writable_controllers(&mounts, own), ["cpu", "cpuacct", "hugetlb", "io", "memory"]);
        let elsewhere = own.replace(":/own", ":/not/there");
        assert_eq!(writable_controllers(&mounts, &elsewhere), Vec::<String>::new());
    }

    #[test]
    fn memory_is_read_in_bytes() {
        assert_eq!(memory_bytes("MemFree: 1 kB\nMemTotal:       24561234 kB\n"), Some(24_561_234 * 1024));
        assert_eq!(memory_bytes("MemTotal: many\n"), None);
    }
}
