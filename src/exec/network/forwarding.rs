//! Lets the host's interfaces forward packets to instances, without making the host a router. Shell.
//!
//! Linux forwards a packet if the interface on which it arrived has `forwarding` set. narun sets it where it is off,
//! and drops what such an interface would forward to anything but an instance. Interfaces that already forward are left
//! alone, so a router keeps working.
//!
//! narun sets the value [`MARK`], so that all keepers on the host know whose setting it is. If an administrator later
//! enables `net.ipv4.ip_forward`, the kernel overwrites the marks, and narun lifts its guard.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;

use narun_core::network::LINK_PREFIX;
use narun_sys::cause::why;

use super::firewall::OUTSIDE_PREFIX;
use super::kernel::nftables::{Batch, Hook, Netfilter, Rule};
use super::rules::{TABLE_PREFIX, Table};

/// How often the interfaces are checked. This is how long instances cannot use a new interface, such as that of a VPN.
pub(super) const RECHECK_EVERY: Duration = Duration::from_secs(5);

/// The kernel treats every value other than 0 as on.
const MARK: &str = "110";
const OFF: &str = "0";

/// The table with a second copy of the guard. It has no owner, so it remains if a worker is killed.
const SHARED_TABLE: &str = "narun";

const SETTINGS: &str = "/proc/sys/net/ipv4/conf";

pub(super) struct Forwarding {
    guarded: BTreeSet<OsString>,
    checked_at: Instant,
}

impl Forwarding {
    pub(super) fn enable(table: &mut Table) -> io::Result<Self> {
        let mut forwarding = Self { guarded: BTreeSet::new(), checked_at: Instant::now() };
        forwarding.apply(table)?;
        Ok(forwarding)
    }

    /// Follows changes of the interfaces and their settings, if that is due.
    pub(super) fn recheck(&mut self, table: &mut Table, now: Instant) {
        if now >= self.checked_at + RECHECK_EVERY {
            self.checked_at = now;
            if let Err(error) = self.apply(table) {
                tracing::warn!(error = why(&error), "cannot enable forwarding");
            }
        }
    }

    fn apply(&mut self, table: &mut Table) -> io::Result<()> {
        let off = interfaces_with(OFF);
        let guarded: BTreeSet<OsString> = interfaces_with(MARK).into_iter().chain(off.iter().cloned()).collect();
        if off.is_empty() && guarded == self.guarded {
            return Ok(());
        }
        let mut shared = Batch::new(SHARED_TABLE.to_owned());
        shared.add_table();
        for mut batch in [shared, table.batch()] {
            let rule = |name: &OsString| {
                Rule::default().input_is(name.as_bytes()).output_does_not_start(LINK_PREFIX).discard()
            };
            batch.set_chain("not_a_router", Hook::Forward, guarded.iter().map(rule));
            table.commit(batch)?;
        }
        self.guarded = guarded;
        off.iter().try_for_each(|name| set(name, MARK))
    }
}

/// Restores the interfaces' settings and deletes the shared table, unless a keeper on this host still has networks.
pub(super) fn restore_if_unused() -> nix::Result<()> {
    let mut netfilter = Netfilter::open()?;
    let tables = netfilter.tables()?;
    if tables.iter().any(|name| name.starts_with(TABLE_PREFIX)) {
        return Ok(());
    }
    let restored = interfaces_with(MARK).iter().try_for_each(|name| set(name, OFF));
    restored.map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO)))?;
    let mut batch = Batch::new(SHARED_TABLE.to_owned());
    batch.delete_table();
    match netfilter.commit(batch) {
        Err(Errno::ENOENT) => Ok(()),
        outcome => outcome,
    }
}

/// The host's own interfaces whose `forwarding` has this value.
fn interfaces_with(value: &str) -> Vec<OsString> {
    let names = fs::read_dir(SETTINGS).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_of_host = |name: &OsString| {
        let is_own = [LINK_PREFIX, OUTSIDE_PREFIX].iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()));
        !matches!(name.as_bytes(), b"all" | b"default" | b"lo") && !is_own
    };
    let has_value = |name: &OsString| fs::read_to_string(setting(name)).is_ok_and(|text| text.trim() == value);
    names.filter(is_of_host).filter(has_value).collect()
}

fn set(interface: &OsStr, value: &str) -> io::Result<()> {
    match fs::write(setting(interface), value) {
        // The interface was deleted in the meantime.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn setting(interface: &OsStr) -> PathBuf {
    Path::new(SETTINGS).join(interface).join("forwarding")
}
