//! Inspects the binaries of a deploy before they are uploaded. Shell.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use narun_blobs_core::manifest::Manifest;
use narun_core::ids::BlobHash;
use narun_core::permanent;
use narun_core::platform::Platform;
use narun_core::shell_error::ShellError;
use narun_spec::platform::{HEAD_LEN, PlatformError, detect};

use super::send::check_size;
use super::upload::Content;
use crate::console::failure::Failure;
use crate::console::progress::Progress;

/// An inspected binary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Binary {
    pub(crate) path: PathBuf,
    /// The file name without its directory.
    pub(crate) file_name: String,
    /// The platforms that the binary runs on. A fat Mach-O file has several.
    pub(crate) platforms: Vec<Platform>,
    pub(crate) hash: BlobHash,
    pub(crate) size: u64,
    /// The first line of a script.
    pub(crate) first_line: Option<String>,
    pub(crate) manifest: Option<Arc<Manifest>>,
}

impl Binary {
    /// Describes the binary for upload.
    pub(crate) fn content(&self) -> Content {
        Content {
            modes: narun_folders::archive::Modes::Executable,
            mode: None,
            manifest: self.manifest.clone(),
            path: self.path.clone(),
            file_name: self.file_name.clone(),
            is_folder: false,
            is_executable: true,
            hash: self.hash,
            size: self.size,
            has_links: false,
            private: Vec::new(),
            left_out: Default::default(),
        }
    }
}

/// Checks that every file is a program and that no two files target the same platform. Reads each file completely, so
/// that an unreadable file is found before the first upload. Reports all errors at once. With `has_interpreter`, any
/// file is accepted.
pub(crate) fn look_at(paths: &[PathBuf], has_interpreter: bool) -> Result<Vec<Binary>, Failure> {
    let mut binaries: Vec<Binary> = Vec::new();
    let mut wrong = Vec::new();
    for path in paths {
        match look(path, has_interpreter) {
            Ok(binary) => {
                wrong.extend(clash(&binaries, &binary));
                binaries.push(binary);
            }
            Err(reason) => wrong.push(format!("cannot deploy {}: {reason}", path.display())),
        }
    }
    match wrong.as_slice() {
        [] => Ok(binaries),
        [one] => Err(Failure::failed(one)),
        several => Err(Failure::failed(format!("the binaries cannot be deployed:\n  {}", several.join("\n  ")))),
    }
}

fn clash(others: &[Binary], binary: &Binary) -> Option<String> {
    let other =
        others.iter().find(|other| other.platforms.iter().any(|platform| binary.platforms.contains(platform)))?;
    let platform = other.platforms.iter().find(|platform| binary.platforms.contains(platform))?;
    let (first, second) = (other.path.display(), binary.path.display());
    Some(format!("{first} and {second} are both for {platform}: only one binary per platform is allowed"))
}

fn look(path: &Path, has_interpreter: bool) -> Result<Binary, ShellError> {
    let told = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => "no such file".to_owned(),
        _ => error.to_string(),
    };
    let found = std::fs::metadata(path).map_err(told)?;
    if found.is_dir() {
        return Err(permanent!("it is a directory; specify the program's file"));
    }
    if !found.is_file() {
        return Err(permanent!("it is not a regular file"));
    }
    check_size(found.len())?;
    let mut file = File::open(path).map_err(told)?;
    let mut head = Vec::with_capacity(HEAD_LEN);
    (&mut file).take(HEAD_LEN as u64).read_to_end(&mut head).map_err(told)?;
    let platforms = match detect(&head) {
        Err(PlatformError::NoExecutable(_)) if has_interpreter => vec![Platform::any()],
        detected => detected.map_err(ShellError::permanent)?.platforms,
    };
    let line = head.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"));
    let first_line = line.and_then(|line| Some(std::str::from_utf8(line).ok()?.trim_end().to_owned()));
    let file_name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let progress = Progress::new(&format!("reading {file_name}"), found.len());
    let manifest = Manifest::of(progress.reading(head.as_slice().chain(file)));
    progress.done();
    let manifest = Arc::new(manifest.map_err(told)?);
    let (hash, size) = (manifest.hash(), manifest.size());
    Ok(Binary { path: path.to_owned(), file_name, platforms, hash, size, first_line, manifest: Some(manifest) })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn file(dir: &Path, name: &str, content: &[u8]) -> PathBuf {
        let path = dir.join(name);
        fs::write(&path, content).unwrap();
        path
    }

    /// A minimal thin Mach-O header for the given CPU type.
    fn mach_o(cpu: u32) -> Vec<u8> {
        let words = [0xfeed_facf_u32, cpu, 0, 2, 0, 0, 0, 0];
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    fn told(paths: &[PathBuf]) -> String {
        look_at(paths, false).unwrap_err().text()
    }

    #[test]
    fn a_program_is_known_by_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let content = [b"#!/bin/sh\n".to_vec(), vec![b'#'; 3 * HEAD_LEN]].concat();
        let script = file(dir.path(), "run.sh", &content);
        let me = PathBuf::from("/proc/self/exe");
        let found = look_at(&[script, me], false).unwrap();
        assert_eq!((found[0].platforms.as_slice(), found[0].size), (&[Platform::any()][..], content.len() as u64));
        assert_eq!((found[0].hash, found[0].file_name.as_str()), (BlobHash::of(&content), "run.sh"));
        assert_eq!(found[1].platforms[0].os, "linux");
        assert_eq!((found[0].first_line.as_deref(), &found[1].first_line), (Some("#!/bin/sh"), &None));
    }

    #[test]
    fn a_file_that_is_not_a_program_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let empty = file(dir.path(), "empty", b"");
        let text = file(dir.path(), "notes.txt", b"hello");
        assert!(told(&[dir.path().into()]).contains("it is a directory"));
        assert!(told(std::slice::from_ref(&empty)).contains("it is empty"));
        assert!(told(&[dir.path().join("nothing")]).contains("no such file"));
        assert!(told(&["/dev/null".into()]).contains("not a regular file"));
        let all = told(&[empty, text]);
        assert!(all.contains("/empty: it is empty") && all.contains("/notes.txt: it is"), "{all}");
    }

    #[test]
    fn two_files_for_one_platform_are_both_named() {
        let dir = tempfile::tempdir().unwrap();
        let first = file(dir.path(), "first", &mach_o(0x0100_0007));
        let second = file(dir.path(), "second", &mach_o(0x0100_0007));
        let arm = file(dir.path(), "arm", &mach_o(0x0100_000c));
        let text = told(&[first.clone(), second]);
        assert!(text.contains("/first and ") && text.contains("/second are both for darwin/amd64"), "{text}");
        assert_eq!(look_at(&[first, arm], false).unwrap().len(), 2);
    }

    #[test]
    fn an_oversized_binary_is_refused_without_being_read() {
        let dir = tempfile::tempdir().unwrap();
        let huge = file(dir.path(), "huge", b"#!/bin/sh\n");
        File::options().write(true).open(&huge).unwrap().set_len(9 << 30).unwrap();
        assert!(told(&[huge]).contains("/huge: its size is 9"));
    }
}
