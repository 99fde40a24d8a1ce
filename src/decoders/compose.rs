//! Converts a Compose file, and parses the resulting app. Pure.

use narun_spec::app::App;
use narun_spec::app::compose::{Entry, Host, NAMES, Options, convert};

/// A project whose Compose file is followed by a zero byte and the content of every other file, such as `.env`.
struct Project<'a>(&'a [u8]);

impl Host for Project<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        let mut files = self.0.splitn(2, |byte| *byte == 0);
        files.nth(usize::from(path != NAMES[0])).map(<[u8]>::to_vec).ok_or_else(|| "no such file".to_owned())
    }

    fn entry(&self, path: &str) -> Entry {
        match self.read(path) {
            _ if path.ends_with("folder") => Entry::Folder,
            Ok(_) => Entry::File,
            Err(_) => Entry::Missing,
        }
    }

    fn variable(&self, _: &str) -> Option<String> {
        None
    }
}

pub(crate) fn understands(bytes: &[u8]) -> bool {
    let options = Options { files: vec![NAMES[0].to_owned()], folder: "shop".to_owned(), ..Options::default() };
    convert(&options, &Project(bytes)).is_ok_and(|converted| App::parse(&converted.yaml).is_ok())
}
