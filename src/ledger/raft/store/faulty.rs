//! A simulated disk whose power can be cut at any operation. Unsynced writes are then lost, kept or torn, sector by
//! sector. For tests.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redb::StorageBackend;

/// A disk writes a sector completely or not at all.
const SECTOR_LEN: usize = 512;

/// A disk that outlives the process. Its clones are the same disk.
#[derive(Clone)]
pub struct Disk {
    platter: Arc<Mutex<Platter>>,
    /// The process that owns this handle. Once a later process has taken over the disk, this handle fails.
    boot_id: u64,
}

struct Platter {
    boot_id: u64,
    /// What survives a power cut.
    durable: Vec<u8>,
    /// What a process sees.
    seen: Vec<u8>,
    /// The operations since the last sync.
    unsynced: Vec<Operation>,
    /// Writes, length changes and syncs since power was restored.
    operations: u64,
    /// The operation at which the power is cut.
    cut_at: Option<u64>,
    has_power: bool,
    random: StdRng,
}

enum Operation {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    /// An empty disk. `seed` determines what a power cut destroys.
    pub fn new(seed: u64) -> Self {
        let platter = Platter {
            boot_id: 0,
            durable: Vec::new(),
            seen: Vec::new(),
            unsynced: Vec::new(),
            operations: 0,
            cut_at: None,
            has_power: true,
            random: StdRng::seed_from_u64(seed),
        };
        Self { platter: Arc::new(Mutex::new(platter)), boot_id: 0 }
    }

    /// Hands the disk to the host's next process. The previous process cannot use it any more.
    pub fn taken_over(&self) -> Self {
        self.restart(None);
        let mut platter = self.lock();
        platter.boot_id += 1;
        Self { platter: self.platter.clone(), boot_id: platter.boot_id }
    }

    /// Simulates killing the process. The kernel still flushes its writes to disk.
    pub fn kill(&self) {
        let mut platter = self.lock();
        platter.sync();
        platter.has_power = false;
    }

    pub fn has_power(&self) -> bool {
        self.lock().has_power
    }

    /// Creates a new disk with this disk's durable content.
    pub fn copy(&self, seed: u64) -> Self {
        let copy = Self::new(seed);
        copy.lock().durable = self.lock().durable.clone();
        copy.restart(None);
        copy
    }

    /// Cuts the power now.
    pub fn cut(&self) {
        self.lock().cut();
    }

    /// Restores power until operation `cut_at`.
    pub fn restart(&self, cut_at: Option<u64>) {
        let mut platter = self.lock();
        platter.cut();
        platter.seen = platter.durable.clone();
        (platter.operations, platter.cut_at, platter.has_power) = (0, cut_at, true);
    }

    /// Cuts the power after this many more operations.
    pub fn cut_after(&self, operations: u64) {
        let mut platter = self.lock();
        platter.cut_at = Some(platter.operations + operations);
    }

    /// The number of operations since power was restored.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    fn lock(&self) -> MutexGuard<'_, Platter> {
        self.platter.lock()
    }
}

/// Truncates the image of a disk, or extends it with zeros. Without optimization, `Vec::resize` writes single bytes.
pub fn set_len(image: &mut Vec<u8>, len: usize) {
    image.truncate(len);
    image.extend_from_slice(&vec![0; len - image.len()]);
}

/// Writes bytes, and fills the gap before them if there is one.
fn put(image: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    if image.len() < at + bytes.len() {
        set_len(image, at + bytes.len());
    }
    image[at..at + bytes.len()].copy_from_slice(bytes);
}

impl Platter {
    /// Counts an operation of this process. Fails without power.
    fn step(&mut self, boot_id: u64) -> io::Result<()> {
        if self.boot_id != boot_id {
            return Err(io::Error::other("another process has the disk"));
        }
        if self.has_power {
            self.operations += 1;
            if self.cut_at == Some(self.operations) {
                self.cut();
            }
        }
        self.check(boot_id)
    }

    fn sync(&mut self) {
        for operation in std::mem::take(&mut self.unsynced) {
            match operation {
                Operation::SetLen(len) => set_len(&mut self.durable, len),
                Operation::Write(at, bytes) => put(&mut self.durable, at, &bytes),
            }
        }
    }

    fn check(&self, boot_id: u64) -> io::Result<()> {
        if self.has_power && self.boot_id == boot_id { Ok(()) } else { Err(io::Error::other("the power is gone")) }
    }

    fn cut(&mut self) {
        if !self.has_power {
            return;
        }
        self.has_power = false;
        let unsynced = std::mem::take(&mut self.unsynced);
        // What has reached the disk: nothing, everything, a prefix of the operations, or random sectors.
        let (whole, likely) = match self.random.random_range(0..4_u32) {
            0 => (0, 0.0),
            1 => (unsynced.len(), 1.0),
            2 => (self.random.random_range(0..=unsynced.len()), 0.0),
            _ => (0, self.random.random_range(0.05..0.95)),
        };
        for (number, operation) in unsynced.into_iter().enumerate() {
            match operation {
                Operation::SetLen(len) => {
                    if number < whole || self.random.random_bool(likely) {
                        set_len(&mut self.durable, len);
                    }
                }
                Operation::Write(at, bytes) => {
                    let mut from = 0;
                    while from < bytes.len() {
                        // The next boundary between sectors.
                        let upto = (from + SECTOR_LEN - (at + from) % SECTOR_LEN).min(bytes.len());
                        // The first operation that is not complete is torn.
                        let is_kept = number < whole || (number == whole && self.random.random_bool(0.5));
                        if is_kept && whole > 0 || self.random.random_bool(likely) {
                            put(&mut self.durable, at + from, &bytes[from..upto]);
                        }
                        from = upto;
                    }
                }
            }
        }
    }
}

fn range(offset: u64, len: usize, end: usize) -> io::Result<std::ops::Range<usize>> {
    let offset = usize::try_from(offset).map_err(io::Error::other)?;
    if offset + len > end { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(offset..offset + len) }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        let platter = self.lock();
        platter.check(self.boot_id)?;
        Ok(platter.seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let platter = self.lock();
        platter.check(self.boot_id)?;
        out.copy_from_slice(&platter.seen[range(offset, out.len(), platter.seen.len())?]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let (mut platter, len) = (self.lock(), usize::try_from(len).map_err(io::Error::other)?);
        platter.step(self.boot_id)?;
        set_len(&mut platter.seen, len);
        platter.unsynced.push(Operation::SetLen(len));
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut platter = self.lock();
        platter.step(self.boot_id)?;
        platter.sync();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut platter = self.lock();
        platter.check(self.boot_id)?;
        let at = range(offset, data.len(), platter.seen.len())?;
        // Recorded before the cut, because the write may have been in progress.
        platter.unsynced.push(Operation::Write(at.start, data.to_vec()));
        platter.step(self.boot_id)?;
        platter.seen[at].copy_from_slice(data);
        Ok(())
    }
}
