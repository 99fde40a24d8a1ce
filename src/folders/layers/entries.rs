//! Reads the entries of a layer's tar archive. Shell.
//!
//! The `tar` crate decodes the headers. Its iterator is not used, because it reads extension headers of any size into
//! memory and splits PAX records at newlines, which binary attributes such as file capabilities may contain.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use nix::sys::time::TimeSpec;
use tar::{EntryType, Header};

use super::attributes::Attributes;

const BLOCK_LEN: u64 = 512;

/// The size limit of an entry's extension headers in bytes, as in the Go library that writes most layers.
const EXTENSIONS_LEN_MAX: u64 = 1 << 20;

/// An entry of an archive.
pub(super) struct Item {
    /// As written in the archive.
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
}

pub(super) enum Kind {
    Folder,
    /// The position of the content in the archive.
    File {
        offset: u64,
        len: u64,
    },
    Link(PathBuf),
    HardLink(PathBuf),
    Pipe,
    Device,
}

/// A position in an archive.
pub(super) struct Entries<'a> {
    archive: &'a File,
    offset: u64,
    len: u64,
}

/// The keys and values of PAX records. The last record with a key applies.
type Records = Vec<(Vec<u8>, Vec<u8>)>;

pub(super) fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

impl<'a> Entries<'a> {
    pub(super) fn of(archive: &'a File) -> io::Result<Self> {
        Ok(Self { archive, offset: 0, len: archive.metadata()?.len() })
    }

    /// Returns the next entry, or `None` at the end of the archive.
    pub(super) fn read(&mut self) -> io::Result<Option<Item>> {
        let (mut records, start) = (Records::new(), self.offset);
        while let Some((header, offset, len)) = self.header()? {
            let key: Option<&[u8]> = match header.entry_type() {
                EntryType::GNULongName => Some(b"path"),
                EntryType::GNULongLink => Some(b"linkpath"),
                EntryType::XHeader | EntryType::XGlobalHeader => None,
                _ => return item(&header, records, offset, len).map(Some),
            };
            if self.offset - start > EXTENSIONS_LEN_MAX {
                return Err(invalid(format!("the headers of an entry exceed {} MiB", EXTENSIONS_LEN_MAX >> 20)));
            }
            let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
            self.archive.read_exact_at(&mut bytes, offset)?;
            match key {
                Some(key) => records.push((key.to_vec(), bytes.into_iter().take_while(|byte| *byte != 0).collect())),
                None if header.entry_type() == EntryType::XGlobalHeader => {}
                None => records.extend(pax_records(&bytes).ok_or_else(|| invalid("a PAX header is malformed"))?),
            }
        }
        Ok(None)
    }

    /// Reads a header, and returns it with the position and length of its data. Some tools omit the final padding.
    fn header(&mut self) -> io::Result<Option<(Header, u64, u64)>> {
        let truncated = || invalid("the archive is truncated");
        if self.offset >= self.len {
            return Ok(None);
        }
        let (mut header, offset) = (Header::new_old(), self.offset + BLOCK_LEN);
        if offset > self.len {
            return Err(truncated());
        }
        self.archive.read_exact_at(header.as_mut_bytes(), self.offset)?;
        if header.as_bytes().iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let written = header.cksum().ok();
        header.set_cksum();
        if written != header.cksum().ok() {
            return Err(invalid(format!("there is no tar header at byte {}", self.offset)));
        }
        // These types have no data, whatever size their header states.
        let without_data = [EntryType::Directory, EntryType::Link, EntryType::Symlink];
        let len = if without_data.contains(&header.entry_type()) { 0 } else { header.entry_size()? };
        if len > self.len - offset {
            return Err(truncated());
        }
        self.offset = offset + len.next_multiple_of(BLOCK_LEN);
        Ok(Some((header, offset, len)))
    }
}

/// Parses records of the form `LENGTH KEY=VALUE\n`, where the length covers the whole record.
fn pax_records(mut bytes: &[u8]) -> Option<Records> {
    let mut records = Records::new();
    while !bytes.is_empty() {
        let space = bytes.iter().position(|byte| *byte == b' ')?;
        let (record, rest) = bytes.split_at_checked(str::from_utf8(&bytes[..space]).ok()?.parse().ok()?)?;
        let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        records.push((record[..equals].to_vec(), record[equals + 1..].to_vec()));
        bytes = rest;
    }
    Some(records)
}

fn item(header: &Header, records: Records, offset: u64, len: u64) -> io::Result<Item> {
    let record = |key: &str| records.iter().rfind(|(own, _)| own == key.as_bytes()).map(|(_, value)| value.clone());
    let number = |key: &str| String::from_utf8(record(key)?).ok()?.split('.').next()?.parse::<u64>().ok();
    let to_path = |bytes: Vec<u8>| PathBuf::from(OsString::from_vec(bytes));
    let name = record("path").unwrap_or_else(|| header.path_bytes().into_owned());
    let (has_slash, path) = (name.ends_with(b"/"), to_path(name));
    let refused = |what: &str| invalid(format!("`{}` {what}", path.to_string_lossy().escape_debug()));
    let target = || {
        let target = record("linkpath").or_else(|| Some(header.link_name_bytes()?.into_owned()));
        target.map(to_path).ok_or_else(|| refused("is a link without a target"))
    };
    // A sparse file could unpack to any size. Image builders write none.
    if header.entry_type().is_gnu_sparse() || records.iter().any(|(key, _)| key.starts_with(b"GNU.sparse.")) {
        return Err(refused("is a sparse file, which is not supported"));
    }
    if number("size").is_some_and(|size| size != len) {
        return Err(refused("has two different sizes"));
    }
    let kind = match header.entry_type() {
        EntryType::Directory => Kind::Folder,
        EntryType::Regular if has_slash => Kind::Folder,
        EntryType::Regular | EntryType::Continuous => Kind::File { offset, len },
        EntryType::Symlink => Kind::Link(target()?),
        EntryType::Link => Kind::HardLink(target()?),
        EntryType::Fifo => Kind::Pipe,
        EntryType::Char | EntryType::Block => Kind::Device,
        _ => return Err(refused("has an unknown type")),
    };
    // Some tools leave unused numeric fields empty.
    let id = |key: &str, field: io::Result<u64>| {
        let id = u32::try_from(number(key).or(field.ok()).unwrap_or(0)).ok();
        id.filter(|id| *id != u32::MAX).ok_or_else(|| refused("has an invalid owner"))
    };
    let seconds = number("mtime").or(header.mtime().ok()).and_then(|seconds| seconds.try_into().ok());
    let extended = records.iter().filter_map(|(key, value)| {
        Some((std::ffi::CString::new(key.strip_prefix(b"SCHILY.xattr.")?).ok()?, value.clone()))
    });
    let attributes = Attributes {
        owner: (id("uid", header.uid())?, id("gid", header.gid())?),
        mode: header.mode().unwrap_or(0) & 0o7777,
        modified: TimeSpec::new(seconds.unwrap_or(0), 0),
        extended: extended.collect(),
    };
    Ok(Item { path, kind, attributes })
}

/// Whether a file is the archive of a layer, for the fuzzer.
pub fn understands(archive: &File) -> bool {
    Entries::of(archive).is_ok_and(|mut entries| std::iter::from_fn(|| entries.read().transpose()).all(|it| it.is_ok()))
}
