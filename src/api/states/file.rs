//! Reads the outline of a state file, and converts the file to and from its blob. Shell.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use serde::Deserialize;

use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_crdt::state::{KEY_AREA, STATE_LEN_MAX};
use narun_secrets::vault::{Vault, seal};

/// The longest lineage, lock ID or operation, in bytes. The tools use UUIDs and short words.
const WORD_LEN_MAX: usize = 128;

/// The fields of a state file that narun reads. OpenTofu's own encryption leaves the first two readable.
#[derive(Deserialize)]
pub(super) struct Outline {
    pub(super) serial: u64,
    pub(super) lineage: String,
    resources: Option<Vec<Resource>>,
}

#[derive(Deserialize)]
struct Resource {
    #[serde(default)]
    mode: String,
    #[serde(default)]
    instances: Vec<serde::de::IgnoredAny>,
}

impl Outline {
    /// The error quotes nothing from the file, which holds secrets.
    pub(super) fn of(file: &[u8]) -> Result<Self, Refusal> {
        let outline = serde_json::from_slice::<Self>(file).map_err(|error| match error.is_data() {
            true => Refusal::invalid("expected a JSON object with `serial` and `lineage`"),
            false => Refusal::invalid(format!("invalid JSON at line {}, column {}", error.line(), error.column())),
        })?;
        check_word("`lineage`", &outline.lineage).map(|()| outline)
    }

    /// The number of managed resources.
    pub(super) fn resources(&self) -> Option<u64> {
        let managed = self.resources.as_ref()?.iter().filter(|resource| resource.mode != "data");
        Some(managed.map(|resource| resource.instances.len() as u64).sum())
    }
}

/// Checks a text that is stored on every node, and shown in tables and errors.
pub(super) fn check_word(what: &str, word: &str) -> Result<(), Refusal> {
    match word.len() <= WORD_LEN_MAX && word.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
        true => Ok(()),
        false => Err(Refusal::invalid(format!("{what} must be at most {WORD_LEN_MAX} printable ASCII characters"))),
    }
}

/// Compresses and encrypts a file.
pub(super) fn to_blob(file: &[u8], key: &Vault) -> Result<Vec<u8>, Refusal> {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
    let compressed = encoder.write_all(file).and_then(|()| encoder.finish()).map_err(Refusal::invalid)?;
    seal(KEY_AREA, 1, &SecretValue::new(compressed), [key.recipient()]).map_err(Refusal::invalid)
}

pub(super) fn of_blob(blob: &[u8], key: &Vault) -> Result<Vec<u8>, Refusal> {
    let (compressed, mut file) = (key.open(KEY_AREA, 1, blob).map_err(Refusal::invalid)?, Vec::new());
    let read = DeflateDecoder::new(compressed.expose()).take(STATE_LEN_MAX as u64).read_to_end(&mut file);
    read.map(|_| file).map_err(Refusal::invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_hides_its_file_and_needs_its_key() {
        let (file, key) = (br#"{"password": "hunter2"}"#, Vault::generate());
        let blob = to_blob(file, &key).unwrap();
        assert!(!blob.windows(7).any(|window| window == b"hunter2"));
        assert_eq!(of_blob(&blob, &Vault::of_key(&key.to_key()).unwrap()).unwrap(), file);
        assert!(of_blob(&blob, &Vault::generate()).is_err());
    }

    #[test]
    fn an_outline_counts_managed_instances_and_its_errors_quote_nothing() {
        let resources = r#"[{"mode": "managed", "instances": [{}, {}]}, {"mode": "data", "instances": [{}]}]"#;
        let of = |text: &str| Outline::of(text.as_bytes()).map(|outline| outline.resources());
        assert_eq!(of(&format!(r#"{{"serial": 1, "lineage": "a", "resources": {resources}}}"#)), Ok(Some(2)));
        assert_eq!(of(r#"{"serial": 1, "lineage": "a", "encrypted_data": "AA=="}"#), Ok(None));
        for wrong in [r#"{"serial": "hunter2", "lineage": "a"}"#, "hunter2", r#"{"serial": 1, "lineage": "hunter2\n"}"#]
        {
            assert!(!of(wrong).unwrap_err().to_string().contains("hunter2"), "{wrong}");
        }
    }
}
