//! Delivers the files of a snapshot as a stream: one file, a tar archive, or a transfer to [`receive`]. Shell.
//!
//! A transfer keeps holes and extended attributes, which the archive does not. For each entry, it has the length of
//! the entry (u32, big-endian), its CBOR, and the content of its chunks. A length of zero marks the end.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use tar::EntryType;

use narun_folders::beneath::Folder;

use super::packs::{ChunkRun, Decoder, Fetched, Packs};
use super::tree::{Tree, write_zeros};
use super::{Snapshot, Totals};
use crate::error::failed;
use crate::format::listing::{Body, Entry, Extent, as_path, positioned};
use crate::{Error, Progress, parallel};

/// The number of chunks that are fetched ahead: at most 16 MiB.
const WINDOW_CHUNKS: usize = 512;

/// The number of chunks that are decoded at once.
const RUN_CHUNKS: u64 = 16;

/// The length limit of an entry in a transfer: ten million extents.
const ENTRY_LEN_MAX: u64 = 128 << 20;

/// The size of the receiver's buffer.
const BUFFER_LEN: usize = 256 << 10;

impl Snapshot {
    /// Writes the content of a regular file.
    pub fn read_file(&self, path: &Path, sink: &mut dyn Write) -> Result<(), Error> {
        let Body::File(extents) = self.entry(path)?.body else { return Err(Error::NotAFile(path.to_owned())) };
        let mut chunks = InOrder::new(&self.packs, extents.iter().copied());
        io::copy(&mut Content::new(&extents, &mut chunks), sink).map(drop).map_err(Error::of_stream)
    }

    /// Writes a tar archive of a file or directory. Its names start with the last component of `path`.
    pub fn write_tar(&self, path: &Path, sink: &mut dyn Write) -> Result<(), Error> {
        let top = self.entry(path)?;
        let base = top.path().parent().unwrap_or(top.path());
        // Each entry comes with the name of its first link, if it is a further link of a file.
        let entries = || {
            let mut firsts = HashMap::new();
            let inside = self.listing.entries().filter(|it| !it.path.is_empty() && it.path().starts_with(top.path()));
            inside.map(move |entry| {
                let name = entry.path().strip_prefix(base).unwrap_or(entry.path()).to_owned();
                let first = entry.is_linked.then(|| firsts.entry(entry.stamp).or_insert_with(|| name.clone()).clone());
                (first.filter(|first| *first != name), name, entry)
            })
        };
        let extents = entries().filter(|(first, ..)| first.is_none()).flat_map(|(.., entry)| entry.extents().to_vec());
        let (mut chunks, mut archive) = (InOrder::new(&self.packs, extents), tar::Builder::new(sink));
        for (first, name, entry) in entries() {
            let appended = match (&entry.body, first) {
                (_, Some(first)) => archive.append_link(&mut header(&entry, EntryType::Link), name, first),
                (Body::Link(to), _) => archive.append_link(&mut header(&entry, EntryType::Symlink), name, as_path(to)),
                (Body::Folder, _) => archive.append_data(&mut header(&entry, EntryType::Directory), name, io::empty()),
                (Body::Fifo, _) => archive.append_data(&mut header(&entry, EntryType::Fifo), name, io::empty()),
                (Body::File(extents), _) => {
                    let content = Content::new(extents, &mut chunks);
                    archive.append_data(&mut header(&entry, EntryType::Regular), name, content)
                }
            };
            appended.map_err(Error::of_stream)?;
        }
        archive.finish().map_err(Error::Stream)
    }

    /// Writes a transfer of some paths, or of all if there are none.
    pub fn send(&self, paths: &[PathBuf], sink: &mut dyn Write) -> Result<(), Error> {
        let selection = self.select(paths)?;
        let mut chunks = InOrder::new(&self.packs, selection.entries().flat_map(|entry| entry.extents().to_vec()));
        let send = |entry: Entry| {
            let bytes = minicbor::to_vec(&entry).expect("writing to a vector cannot fail");
            sink.write_all(&(bytes.len() as u32).to_be_bytes())?;
            sink.write_all(&bytes)?;
            let stored = entry.extents().iter().filter(|extent| matches!(extent, Extent::Chunks { .. }));
            chunks.write_to(stored.map(Extent::len).sum(), sink)
        };
        selection.entries().try_for_each(send).map_err(Error::of_stream)?;
        sink.write_all(&[0; 4]).map_err(Error::Stream)
    }
}

/// Creates the files of a transfer in an empty directory. No path or link in the transfer can lead out of it.
pub fn receive(source: &mut dyn Read, top: &Folder, progress: &Progress) -> Result<Totals, Error> {
    let (mut tree, mut buffer) = (Tree::new(top), vec![0; BUFFER_LEN]);
    while let Some(entry) = next_entry(source)? {
        progress.add_file()?;
        let failed = failed::<io::Error>("write", entry.path());
        let mut file = tree.create(&entry).map_err(&failed)?;
        for (offset, extent) in positioned(entry.extents()) {
            if let (Some(file), Extent::Zeros(len)) = (&file, extent) {
                write_zeros(file, offset, len).map_err(&failed)?;
            }
            let Extent::Chunks { len: mut left, .. } = extent else {
                progress.add_bytes(extent.len())?;
                continue;
            };
            file.as_mut().map(|file| file.seek(SeekFrom::Start(offset))).transpose().map_err(&failed)?;
            while left > 0 {
                let bytes = &mut buffer[..left.min(BUFFER_LEN as u64) as usize];
                source.read_exact(bytes).map_err(Error::Stream)?;
                file.as_mut().map(|file| file.write_all(bytes)).transpose().map_err(&failed)?;
                left -= bytes.len() as u64;
                progress.add_bytes(bytes.len() as u64)?;
            }
        }
        drop(failed);
        tree.complete(entry)?;
    }
    tree.finish()
}

fn next_entry(source: &mut dyn Read) -> Result<Option<Entry>, Error> {
    let (mut len, mut bytes) = ([0; 4], Vec::new());
    source.read_exact(&mut len).map_err(Error::Stream)?;
    let len = u64::from(u32::from_be_bytes(len));
    if len > ENTRY_LEN_MAX {
        return Err(Error::Format);
    }
    if (source.take(len).read_to_end(&mut bytes).map_err(Error::Stream)? as u64) < len {
        return Err(Error::Stream(io::ErrorKind::UnexpectedEof.into()));
    }
    (len > 0).then(|| minicbor::decode(&bytes).map_err(|_| Error::Format)).transpose()
}

fn header(entry: &Entry, kind: EntryType) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(if kind == EntryType::Regular { entry.size() } else { 0 });
    header.set_mode(entry.mode);
    header.set_uid(entry.owner.0.into());
    header.set_gid(entry.owner.1.into());
    header.set_mtime(entry.modified.0.max(0).cast_unsigned());
    header
}

/// Reads the content of the chunks in a sequence of extents. It fetches ahead, across the ends of files.
pub(super) struct InOrder<'a> {
    packs: &'a Packs,
    extents: Box<dyn Iterator<Item = Extent> + 'a>,
    /// The rest of the current extent.
    serials: Range<u64>,
    /// The runs in `fetched` that have not been decoded.
    runs: VecDeque<ChunkRun>,
    fetched: BTreeMap<usize, Fetched<'a>>,
    decoder: Decoder,
    decoded: io::Cursor<Vec<u8>>,
}

impl<'a> InOrder<'a> {
    pub(super) fn new(packs: &'a Packs, extents: impl Iterator<Item = Extent> + 'a) -> Self {
        let (runs, fetched, decoded) = Default::default();
        Self { packs, extents: Box::new(extents), serials: 0..0, runs, fetched, decoder: Decoder::new(), decoded }
    }

    fn fetch_window(&mut self) -> Result<(), Error> {
        let (mut count, mut wanted) = (0, BTreeMap::<usize, Vec<Range<usize>>>::new());
        while count < WINDOW_CHUNKS {
            if self.serials.is_empty() {
                let Some(extent) = self.extents.next() else { break };
                self.serials = extent.serials();
                continue;
            }
            let run = self.packs.take_run(&mut self.serials, RUN_CHUNKS)?;
            count += run.chunks.len();
            wanted.entry(run.pack).or_default().push(run.chunks.clone());
            self.runs.push_back(run);
        }
        self.fetched.clear();
        let (packs, wanted) = (self.packs, Vec::from_iter(wanted));
        let fetch =
            |(pack, chunks): &(usize, Vec<Range<usize>>)| Ok((*pack, packs.fetch(*pack, chunks.iter().cloned())?));
        self.fetched.extend(parallel::map(&wanted, parallel::REQUESTS, fetch)?);
        Ok(())
    }

    /// Writes the next `len` bytes, without the copy that [`Read`] would make.
    fn write_to(&mut self, mut len: u64, sink: &mut dyn Write) -> io::Result<()> {
        while len > 0 {
            let bytes = self.refilled()?.fill_buf()?;
            let count = len.min(bytes.len() as u64) as usize;
            sink.write_all(&bytes[..count])?;
            self.decoded.consume(count);
            len -= count as u64;
        }
        Ok(())
    }

    /// The decoded bytes, of which there is at least one.
    fn refilled(&mut self) -> Result<&mut io::Cursor<Vec<u8>>, Error> {
        if self.decoded.position() == self.decoded.get_ref().len() as u64 {
            if self.runs.is_empty() {
                self.fetch_window()?;
            }
            // Callers read only what their extents promise.
            let run = self.runs.pop_front().ok_or(Error::Format)?;
            let (packs, mut is_retry) = (self.packs, false);
            self.decoded.set_position(0);
            packs.with_any_copy(run.pack, || {
                if std::mem::replace(&mut is_retry, true) {
                    let runs = self.runs.iter().chain([&run]).filter(|other| other.pack == run.pack);
                    self.fetched.insert(run.pack, packs.fetch(run.pack, runs.map(|run| run.chunks.clone()))?);
                }
                self.decoded.get_mut().clear();
                self.fetched[&run.pack].decode(run.chunks.clone(), &mut self.decoder, self.decoded.get_mut())
            })?;
        }
        Ok(&mut self.decoded)
    }
}

impl Read for InOrder<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.refilled()?.read(bytes)
    }
}

/// Reads one file, with zeros for its holes.
pub(super) struct Content<'a, 'b> {
    extents: std::slice::Iter<'a, Extent>,
    chunks: &'a mut InOrder<'b>,
    /// The rest of the current extent, and whether it is in chunks.
    left: (u64, bool),
}

impl<'a, 'b> Content<'a, 'b> {
    pub(super) fn new(extents: &'a [Extent], chunks: &'a mut InOrder<'b>) -> Self {
        Self { extents: extents.iter(), chunks, left: (0, false) }
    }
}

impl Read for Content<'_, '_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.left.0 == 0 {
            let Some(extent) = self.extents.next() else { return Ok(0) };
            self.left = (extent.len(), matches!(extent, Extent::Chunks { .. }));
        }
        let len = self.left.0.min(bytes.len() as u64) as usize;
        let read =
            if self.left.1 { self.chunks.read(&mut bytes[..len]) } else { io::repeat(0).read(&mut bytes[..len]) }?;
        self.left.0 -= read as u64;
        Ok(read)
    }
}
