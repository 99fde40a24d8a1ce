//! Encrypts the plan of a step for the step that applies it. Shell.
//!
//! A small plan travels in the ledger. A large plan is encrypted with a key of its own and travels as a blob, and the
//! ledger carries the key in its place.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use data_encoding::BASE64;

use narun_core::secret_value::SecretValue;
use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
use narun_secrets::vault::{self, Vault};
use narun_spec::workflow::recipe::{
    LARGE_PLAN_LEN_MAX, PLAN_LEN_MAX, PLAN_PREFIX, PLAN_TEXT_LEN_MAX, Plan, PlanFile, places,
};

use crate::{Step, middle_left_out};

impl Step {
    /// Reads the files of the step's `plan`, and adds the plan to the report.
    pub(crate) fn report_plan_files(&mut self, PlanFile { file, text, .. }: &PlanFile) -> Result<(), ShellError> {
        let text = match text.as_str() {
            "" => String::new(),
            path => String::from_utf8_lossy(&read(Path::new(path))?).into_owned(),
        };
        self.report_plan(read(Path::new(file))?, text)
    }

    pub(crate) fn report_plan(&mut self, bytes: Vec<u8>, mut text: String) -> Result<(), ShellError> {
        if let Some(secrets) = self.secrets() {
            text = secrets.redact_text(&text);
        }
        let (hash, text) = (blake3::hash(&bytes).to_hex().to_string(), middle_left_out(text, PLAN_TEXT_LEN_MAX));
        let name = format!("{PLAN_PREFIX}{}-{}", self.context.run, self.recipe.step);
        // In a local run, the file is already where the next step expects it.
        let sealed = if self.readers.is_empty() { String::new() } else { self.sealed(&name, bytes)? };
        self.report.plan = Some(Plan { hash, text, sealed, name });
        Ok(())
    }

    fn sealed(&mut self, name: &str, bytes: Vec<u8>) -> Result<String, ShellError> {
        let failed = |error| permanent!("cannot encrypt its plan: {error}");
        let (len, mut content) = (bytes.len(), SecretValue::new(bytes));
        if len > PLAN_LEN_MAX {
            if !self.recipe.plan.as_ref().is_some_and(|plan| plan.may_be_large) {
                return Err(permanent!(
                    "its plan has {len} bytes; the limit is {PLAN_LEN_MAX} until all nodes are upgraded"
                ));
            }
            let key = Vault::generate();
            let sealed = vault::seal(PLAN_PREFIX, 1, &content, [key.recipient()]).map_err(failed)?;
            let written = fs::write(self.root.join(places::LARGE_PLAN), sealed);
            written.map_err(|error| permanent!("cannot store its plan: {error}"))?;
            (self.report.has_large_plan, content) = (true, key.to_key());
        }
        let sealed = vault::seal(name, 1, &content, self.readers.iter().map(String::as_str)).map_err(failed)?;
        Ok(BASE64.encode(&sealed))
    }

    /// Decrypts the plan that the step applies, if it is large. The keeper has provided any other plan.
    pub(crate) fn open_large_plan(&self) -> Result<(), ShellError> {
        let (Some(path), Ok(key)) = (&self.recipe.given, fs::read(self.root.join(places::GIVEN_PLAN_KEY))) else {
            return Ok(());
        };
        let failed = |error: &dyn std::fmt::Display| temporary!("cannot read the plan to apply: {error}");
        let key = Vault::of_key(&SecretValue::new(key)).ok_or_else(|| failed(&"its key is corrupt"))?;
        let sealed = fs::read(self.root.join(places::GIVEN_PLAN)).map_err(|error| failed(&error))?;
        let plan = key.open(PLAN_PREFIX, 1, &sealed).map_err(|error| failed(&error))?;
        write_privately(&self.root.join(places::placed(path)), plan.expose())
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, ShellError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(LARGE_PLAN_LEN_MAX as u64 + 1).read_to_end(&mut bytes));
    match read.map_err(|error| temporary!("cannot read its plan `{}`: {error}", path.display()))? {
        0..=LARGE_PLAN_LEN_MAX => Ok(bytes),
        _ => Err(temporary!("its plan `{}` is too large: the limit is {LARGE_PLAN_LEN_MAX} bytes", path.display())),
    }
}

/// Replaces a file with one that only the step's user can read.
pub(crate) fn write_privately(path: &Path, bytes: &[u8]) -> Result<(), ShellError> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Creating the file reports any problem.
        let _ = fs::remove_file(path);
        File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(bytes)
    };
    write().map_err(|error| temporary!("cannot write `{}`: {error}", path.display()))
}
