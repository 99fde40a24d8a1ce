//! Keys, and encryption with AES-256-GCM. Shell, because it uses randomness.
//!
//! A [`Key`] never encrypts anything itself. Each writer derives its own [`Cipher`] from the key and a random salt, so
//! nonces can be counters. A chunk's nonce is its serial, so a chunk cannot be moved unnoticed.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use zeroize::Zeroizing;

/// The length of an authentication tag.
pub(crate) const TAG_LEN: usize = 16;

/// The first byte of an envelope: the version of the format.
const VERSION: u8 = 1;

pub(crate) type Salt = [u8; 16];

/// The keyed hash of a chunk's content.
pub(crate) type ChunkId = [u8; 16];

type KeyId = [u8; 8];

/// A secret key.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(Zeroizing<[u8; 32]>);

/// A cluster's keys. There are several if nodes created the first key at the same time.
#[derive(Clone, Debug)]
pub struct Keys(Vec<Key>);

/// What is encrypted. It is part of the nonce, so one kind cannot be substituted for another.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Chunk = 0,
    Table = 1,
    Root = 2,
    Label = 3,
}

pub(crate) struct Cipher(LessSafeKey);

/// Computes the IDs of chunks.
pub(crate) struct ChunkHasher(Zeroizing<[u8; 32]>);

impl Key {
    pub fn generate() -> Self {
        Self(Zeroizing::new(random()))
    }

    /// Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    pub fn expose(&self) -> &[u8] {
        &*self.0
    }

    /// A public name of the key.
    pub fn name(&self) -> String {
        data_encoding::HEXLOWER.encode(&self.id())
    }

    fn id(&self) -> KeyId {
        prefix(&self.derive("narun snapshots 1: key ID", &[]))
    }

    /// A name that does not reveal `text`.
    pub(crate) fn hide(&self, text: &str) -> String {
        data_encoding::HEXLOWER.encode(&self.derive("narun snapshots 1: name", text.as_bytes())[..12])
    }

    pub(crate) fn chunk_hasher(&self) -> ChunkHasher {
        ChunkHasher(self.derive("narun snapshots 1: chunk ID", &[]))
    }

    pub(crate) fn cipher(&self, salt: &Salt) -> Cipher {
        let key = self.derive("narun snapshots 1: encryption", salt);
        Cipher(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &*key).expect("the key has 32 bytes")))
    }

    /// Encrypts a small document into an envelope: the version, the key's ID, a salt and the ciphertext.
    pub(crate) fn seal(&self, purpose: Purpose, plain: &[u8]) -> Vec<u8> {
        let salt: Salt = random();
        let mut envelope = [&[VERSION][..], &self.id(), &salt].concat();
        let start = envelope.len();
        envelope.extend_from_slice(plain);
        self.cipher(&salt).seal(purpose, 0, &mut envelope, start);
        envelope
    }

    /// Decrypts an envelope. Returns `None` if it is damaged or for another key.
    pub(crate) fn open(&self, purpose: Purpose, envelope: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (salt, sealed) = envelope.strip_prefix(&[VERSION])?.strip_prefix(&self.id())?.split_first_chunk()?;
        let mut bytes = Zeroizing::new(sealed.to_vec());
        let len = self.cipher(salt).open(purpose, 0, &mut bytes)?.len();
        bytes.truncate(len);
        Some(bytes)
    }

    fn derive(&self, context: &str, input: &[u8]) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::Hasher::new_derive_key(context).update(&*self.0).update(input).finalize().into())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.name())
    }
}

impl Keys {
    /// The first key is for new snapshots. Returns `None` if there is no key.
    pub fn new(keys: Vec<Key>) -> Option<Self> {
        (!keys.is_empty()).then_some(Self(keys))
    }

    pub fn current(&self) -> &Key {
        &self.0[0]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Key> {
        self.0.iter()
    }
}

impl From<Key> for Keys {
    fn from(key: Key) -> Self {
        Self(vec![key])
    }
}

impl Cipher {
    /// Encrypts `bytes[start..]` in place and appends the tag. A purpose and number must not be used twice.
    pub(crate) fn seal(&self, purpose: Purpose, number: u64, bytes: &mut Vec<u8>, start: usize) {
        let tag = self.0.seal_in_place_separate_tag(nonce(purpose, number), Aad::empty(), &mut bytes[start..]);
        bytes.extend_from_slice(tag.expect("the limit of AES-GCM is 64 GiB").as_ref());
    }

    /// Decrypts in place. Returns `None` if the bytes are not authentic.
    pub(crate) fn open<'a>(&self, purpose: Purpose, number: u64, bytes: &'a mut [u8]) -> Option<&'a [u8]> {
        self.0.open_in_place(nonce(purpose, number), Aad::empty(), bytes).ok().map(|plain| &*plain)
    }
}

impl ChunkHasher {
    pub(crate) fn id(&self, chunk: &[u8]) -> ChunkId {
        prefix(blake3::keyed_hash(&self.0, chunk).as_bytes())
    }
}

fn nonce(purpose: Purpose, number: u64) -> Nonce {
    let mut nonce = [purpose as u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn prefix<const N: usize>(hash: &[u8; 32]) -> [u8; N] {
    std::array::from_fn(|index| hash[index])
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    ring::rand::SecureRandom::fill(&SystemRandom::new(), &mut bytes).expect("the kernel provides random bytes");
    bytes
}
