//! The file that `narun setup` installs on a host. Shell.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use narun_core::platform::Platform;
use narun_spec::platform::{HEAD_LEN, detect};

use super::facts::arch_name;
use super::shell::Shell;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::progress::Progress;
use crate::local::home;

/// The checksums that a release has beside its files.
const SUMS: &str = "SHA256SUMS";

const CHUNK_LEN: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Binary,
    Archive,
    Debian,
}

pub(super) struct Package {
    path: PathBuf,
    kind: Kind,
    /// `None` if the name of a package does not state it.
    arch: Option<String>,
    pub(super) size: u64,
    sha256: String,
}

impl Package {
    /// Reads a file that the user has named, and compares it with its published checksum.
    pub(super) fn named(path: &Path) -> Result<Self, Failure> {
        let package = Self::read(home::expanded(path.to_owned()))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let sums = fs::read_to_string(package.path.with_file_name(SUMS)).unwrap_or_default();
        let mut entries = sums.trim_start_matches('\u{feff}').lines().filter_map(|line| line.split_once(' '));
        match entries.find(|(_, file)| file.trim().trim_start_matches('*').trim_start_matches("./") == name) {
            Some((sum, _)) if sum.eq_ignore_ascii_case(&package.sha256) => {}
            Some(_) => {
                let text = format!("`{}` does not match its checksum in `{SUMS}`", path.display());
                return Err(Failure::failed(text).hint("download it again"));
            }
            None => note(format!("warning: no `{SUMS}` beside `{name}` lists it; its SHA-256 is {}", package.sha256)),
        }
        Ok(package)
    }

    /// This program, if it can run a node on that architecture.
    pub(super) fn own(arch: &str) -> Result<Option<Self>, Failure> {
        if !cfg!(node) || arch != arch_name(std::env::consts::ARCH) {
            return Ok(None);
        }
        Self::read(std::env::current_exe().map_err(Failure::failed)?).map(Some)
    }

    fn read(path: PathBuf) -> Result<Self, Failure> {
        let unreadable = |error: io::Error| Failure::failed(format!("cannot read `{}`: {error}", path.display()));
        let (mut file, mut head) = (File::open(&path).map_err(unreadable)?, Vec::new());
        (&mut file).take(HEAD_LEN as u64).read_to_end(&mut head).map_err(unreadable)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let named = ["amd64", "arm64"].into_iter().find(|arch| name.contains(arch)).map(str::to_owned);
        let (kind, arch) = match detect(&head).map(|it| it.platforms).as_deref() {
            Ok([Platform { os, arch }]) if os == "linux" => (Kind::Binary, Some(arch.clone())),
            _ if head.starts_with(b"!<arch>") => (Kind::Debian, named),
            _ if head.starts_with(&[0x1f, 0x8b]) => (Kind::Archive, named),
            _ => {
                let text = format!("`{}` is not a `.deb`, a `.tar.gz` or a binary for Linux", path.display());
                return Err(Failure::usage(text));
            }
        };
        let (mut digest, mut size, mut chunk) = (Context::new(&SHA256), 0, head);
        while !chunk.is_empty() {
            digest.update(&chunk);
            size += chunk.len() as u64;
            chunk = next_chunk(&mut file).map_err(unreadable)?;
        }
        Ok(Self { kind, arch, size, sha256: HEXLOWER.encode(digest.finish().as_ref()), path })
    }

    pub(super) fn fits(&self, arch: &str) -> bool {
        self.arch.as_ref().is_none_or(|own| own == arch)
    }

    /// Copies the file, and installs it once its checksum matches and its program runs there.
    pub(super) async fn install(&self, shell: &mut Shell, progress: &Progress) -> Result<(), Failure> {
        let Self { size, sha256, .. } = self;
        let (unpack, program, install) = match self.kind {
            Kind::Binary => ("chmod 755 package", "./package", "sync package; mv -f package /usr/local/bin/narun"),
            Kind::Archive => ("tar -xzf package --strip-components=1", "bin/narun", "./install.sh"),
            Kind::Debian => ("dpkg-deb -x package .", "usr/bin/narun", "dpkg -i package"),
        };
        // `/tmp` may be small, or forbid programs.
        let script = format!(
            r#"work=/usr/local/.narun-setup
            rm -rf $work
            mkdir -p /usr/local/bin $work
            trap 'rm -rf $work' EXIT
            cd $work
            echo send
            head -c {size} <&3 >package
            echo '{sha256}  package' | sha256sum -c >/dev/null
            {unpack}
            {program} --version || {{ echo 'it does not run on this host; name another with --package'; exit 1; }}
            {program} probe >/dev/null 2>&1 || {{ echo 'it is only a client, or older than 0.14'; exit 1; }}
            {install}"#
        );
        let unreadable = |error: io::Error| Failure::failed(format!("cannot read `{}`: {error}", self.path.display()));
        let mut file = File::open(&self.path).map_err(unreadable)?.take(*size);
        shell.start("install narun", &script).await?;
        shell.expect("send").await?;
        while file.limit() > 0 {
            let chunk = next_chunk(&mut file).map_err(unreadable)?;
            if chunk.is_empty() {
                return Err(unreadable(io::ErrorKind::UnexpectedEof.into()));
            }
            shell.send(&chunk).await?;
            progress.sent(chunk.len());
        }
        shell.finish().await.map(drop)
    }
}

fn next_chunk(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_LEN);
    file.take(CHUNK_LEN as u64).read_to_end(&mut chunk).map(|_| chunk)
}
