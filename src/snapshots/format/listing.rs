//! The listing: every file of a snapshot with its attributes and the location of its content. Pure.

use std::ffi::{CStr, OsStr};
use std::iter::Peekable;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Decoder, Encode};

/// Seconds and nanoseconds since 1970.
pub(crate) type Time = (i64, i64);

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Entry {
    /// Relative to the volume, whose own entry has the empty path.
    #[n(0)]
    pub(crate) path: ByteVec,
    #[n(1)]
    pub(crate) body: Body,
    #[n(2)]
    pub(crate) mode: u32,
    #[n(3)]
    pub(crate) owner: (u32, u32),
    #[n(4)]
    pub(crate) modified: Time,
    /// Extended attributes: names and values.
    #[n(5)]
    pub(crate) extended: Vec<(ByteVec, ByteVec)>,
    /// The inode number and the time of the last change. It identifies one version of a file.
    #[n(6)]
    pub(crate) stamp: (u64, Time),
    /// Whether any later write is certain to change the stamp.
    #[n(7)]
    pub(crate) is_settled: bool,
    /// Whether the file has several names. Their entries have the same stamp, and each has the content.
    #[n(8)]
    pub(crate) is_linked: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum Body {
    #[n(0)]
    Folder,
    #[n(1)]
    File(#[n(0)] Vec<Extent>),
    /// A symbolic link, with its target.
    #[n(2)]
    Link(#[n(0)] ByteVec),
    #[n(3)]
    Fifo,
}

/// A part of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum Extent {
    /// Chunks with consecutive serials.
    #[n(0)]
    Chunks {
        #[n(0)]
        first: u64,
        #[n(1)]
        count: u64,
        #[n(2)]
        len: u64,
    },
    #[n(1)]
    Hole(#[n(0)] u64),
    /// Zeros that occupy disk space.
    #[n(2)]
    Zeros(#[n(0)] u64),
    /// Bytes that a writer has yet to cut into chunks, at a position in the file or in the spool. Never stored.
    #[n(3)]
    Uncut {
        #[n(0)]
        at: u64,
        #[n(1)]
        len: u64,
    },
}

/// Encoded entries. A directory comes before its content, in the order of [`Path`].
#[derive(Clone, Default)]
pub(crate) struct Listing(Vec<u8>);

/// Finds the entries of ascending paths in one pass over a listing.
pub(crate) struct Cursor<'a>(Peekable<Box<dyn Iterator<Item = Entry> + 'a>>);

/// Returns whether snapshots keep an extended attribute. The others belong to the host's security modules.
pub(crate) fn is_kept(name: &CStr) -> bool {
    ["user.", "trusted.", "system.posix_acl_", "security.capability"]
        .iter()
        .any(|prefix| name.to_bytes().starts_with(prefix.as_bytes()))
}

pub(crate) fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

impl Entry {
    pub(crate) fn path(&self) -> &Path {
        as_path(&self.path)
    }

    pub(crate) fn extents(&self) -> &[Extent] {
        match &self.body {
            Body::File(extents) => extents,
            Body::Folder | Body::Link(_) | Body::Fifo => &[],
        }
    }

    pub(crate) fn size(&self) -> u64 {
        self.extents().iter().fold(0, |size, extent| size.saturating_add(extent.len()))
    }
}

impl Extent {
    pub(crate) fn len(&self) -> u64 {
        match *self {
            Self::Chunks { len, .. } | Self::Hole(len) | Self::Zeros(len) | Self::Uncut { len, .. } => len,
        }
    }

    pub(crate) fn serials(&self) -> Range<u64> {
        match *self {
            Self::Chunks { first, count, .. } => first..first.saturating_add(count),
            Self::Hole(_) | Self::Zeros(_) | Self::Uncut { .. } => 0..0,
        }
    }

    /// Appends this extent, or extends the last one if this one continues it.
    pub(crate) fn append_to(self, extents: &mut Vec<Self>) {
        match (extents.last_mut(), self) {
            (_, extent) if extent.len() == 0 => {}
            (Some(Self::Chunks { first, count, len }), Self::Chunks { first: next, count: more, len: longer })
                if *first + *count == next =>
            {
                *count += more;
                *len += longer;
            }
            (Some(Self::Uncut { at, len }), Self::Uncut { at: next, len: longer }) if *at + *len == next => {
                *len += longer;
            }
            (Some(Self::Hole(len)), Self::Hole(longer)) | (Some(Self::Zeros(len)), Self::Zeros(longer)) => {
                *len += longer;
            }
            (_, extent) => extents.push(extent),
        }
    }
}

/// Each extent with its position in the file.
pub(crate) fn positioned(extents: &[Extent]) -> impl Iterator<Item = (u64, Extent)> {
    extents.iter().scan(0_u64, |end, extent| Some((std::mem::replace(end, end.saturating_add(extent.len())), *extent)))
}

impl Listing {
    /// Returns `None` unless the bytes are a sequence of entries.
    pub(crate) fn parse(bytes: Vec<u8>) -> Option<Self> {
        let mut decoder = Decoder::new(&bytes);
        while decoder.position() < bytes.len() {
            decoder.decode::<Entry>().ok()?;
        }
        Some(Self(bytes))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn push(&mut self, entry: &Entry) {
        minicbor::encode(entry, &mut self.0).expect("writing to a vector cannot fail");
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry> {
        let mut decoder = Decoder::new(&self.0);
        std::iter::from_fn(move || decoder.decode().ok())
    }

    pub(crate) fn cursor(&self) -> Cursor<'_> {
        let entries: Box<dyn Iterator<Item = Entry>> = Box::new(self.entries());
        Cursor(entries.peekable())
    }
}

impl Cursor<'_> {
    pub(crate) fn find(&mut self, path: &Path) -> Option<Entry> {
        while self.0.next_if(|entry| entry.path() < path).is_some() {}
        self.0.next_if(|entry| entry.path() == path)
    }
}
