//! Keeps the node's last messages in a file in memory, for the proxy that the keeper starts after a crash. Shell.
//!
//! The file is sparse. Its first bytes select one of two slots for each kind of message, and a new message goes to the
//! other slot first, so a crash during a write loses only that message. A slot starts with a 32-bit length.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use narun_core::secret_value::SecretValue;
use narun_core::traffic::MESSAGE_LEN_MAX;

const SLOT_LEN: u64 = 2 * MESSAGE_LEN_MAX as u64;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Keys,
    Table,
}

pub(crate) struct Memory(pub(crate) File);

impl Memory {
    pub(crate) fn save(&self, kind: Kind, message: &[u8]) -> io::Result<()> {
        let slot = u8::from(self.slot(kind) == 0);
        let len = u32::try_from(message.len()).map_err(io::Error::other)?;
        self.0.write_all_at(&len.to_be_bytes(), offset(kind, slot))?;
        self.0.write_all_at(message, offset(kind, slot) + 4)?;
        self.0.write_all_at(&[slot], kind as u64)
    }

    pub(crate) fn load(&self, kind: Kind) -> Option<SecretValue> {
        let (start, mut len) = (offset(kind, self.slot(kind)), [0; 4]);
        self.0.read_exact_at(&mut len, start).ok()?;
        let mut message =
            vec![0; Some(u32::from_be_bytes(len) as usize).filter(|len| (1..=MESSAGE_LEN_MAX).contains(len))?];
        self.0.read_exact_at(&mut message, start + 4).ok()?;
        Some(SecretValue::new(message))
    }

    fn slot(&self, kind: Kind) -> u8 {
        let mut slot = [0];
        let _ = self.0.read_exact_at(&mut slot, kind as u64);
        slot[0]
    }
}

fn offset(kind: Kind, slot: u8) -> u64 {
    (1 + 2 * kind as u64 + u64::from(slot)) * SLOT_LEN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_of_each_kind_is_kept() {
        let memory = Memory(tempfile::tempfile().unwrap());
        let load = |kind| memory.load(kind).map(|message| message.expose().to_vec());
        for table in ["a long first table", "second", "3"] {
            memory.save(Kind::Table, table.as_bytes()).unwrap();
            assert_eq!((load(Kind::Table), load(Kind::Keys)), (Some(table.into()), None));
        }
        memory.save(Kind::Keys, b"keys").unwrap();
        assert_eq!((load(Kind::Table), load(Kind::Keys)), (Some("3".into()), Some("keys".into())));
    }
}
