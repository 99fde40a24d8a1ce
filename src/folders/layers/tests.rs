use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tar::{EntryType, Header};
use tempfile::TempDir;

use narun_core::ids::BlobHash;

use super::stack::{Found, Merged};
use super::*;
use crate::beneath::Folder;

/// Builds an archive from words: `dir/`, `file=content`, `link>target`, `hard~target` and `device!`. The names are not
/// validated.
fn archive(words: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in words.split_whitespace() {
        let (name, rest) = word.split_at(word.find(['=', '>', '~', '!']).unwrap_or(word.len()));
        let (sign, value) = rest.split_at(rest.len().min(1));
        let kind = match sign {
            "" if name.ends_with('/') => EntryType::Directory,
            ">" => EntryType::Symlink,
            "~" => EntryType::Link,
            "!" => EntryType::Block,
            _ => EntryType::Regular,
        };
        bytes.extend(extension(&[("path", name.as_bytes()), ("linkpath", value.as_bytes())]));
        bytes.extend(entry(kind, if sign == "=" { value.as_bytes() } else { &[] }));
    }
    bytes
}

fn entry(kind: EntryType, content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(0o750);
    header.set_mtime(1_000);
    header.set_size(content.len() as u64);
    header.set_cksum();
    [&header.as_bytes()[..], content, &vec![0; content.len().next_multiple_of(512) - content.len()][..]].concat()
}

fn extension(records: &[(&str, &[u8])]) -> Vec<u8> {
    let record = |(key, value): &(&str, &[u8])| {
        [format!("{:08} {key}=", key.len() + value.len() + 11).as_bytes(), value, b"\n"].concat()
    };
    entry(EntryType::XHeader, &records.iter().flat_map(record).collect::<Vec<_>>())
}

fn file_of(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file
}

struct Store {
    dir: TempDir,
    /// The number of layers that were unpacked.
    unpacked: Cell<usize>,
}

impl Store {
    fn new() -> Self {
        Self { dir: TempDir::new().unwrap(), unpacked: Cell::new(0) }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn pool(&self) -> Pool {
        Pool::of(&self.at("bin"))
    }

    fn unpack(&self, name: &str, layers: &[Vec<u8>]) -> io::Result<Stack> {
        let hashes: Vec<BlobHash> = layers.iter().map(|layer| BlobHash::of(layer)).collect();
        let open = |hash: &BlobHash| {
            self.unpacked.set(self.unpacked.get() + 1);
            Ok(file_of(&layers[hashes.iter().position(|one| one == hash).unwrap()]))
        };
        let image = self.at("bin").join(name);
        self.pool().unpack(&image, &hashes, &open).and_then(|_| Stack::open(&image))
    }
}

/// The merged tree of these layers, in the words of [`archive`].
fn merged(layers: &[&str]) -> Result<String, String> {
    fn list(stack: &Stack, folder: &Merged, words: &mut Vec<String>) {
        for name in stack.names(folder).unwrap() {
            let path = folder.path.join(&name).to_str().unwrap()[2..].to_owned();
            match stack.find(folder, &name).unwrap() {
                Found::Nothing => {}
                Found::Folder(inner) => {
                    words.push(format!("{path}/"));
                    list(stack, &inner, words);
                }
                Found::Other(_, entry) => words.push(match entry.link_target() {
                    Ok(target) => format!("{path}>{}", target.display()),
                    Err(_) => format!("{path}={}", io::read_to_string(entry.read().unwrap()).unwrap()),
                }),
            }
        }
    }
    let (store, mut words) = (Store::new(), Vec::new());
    let layers: Vec<_> = layers.iter().map(|layer| archive(layer)).collect();
    let stack = store.unpack("image", &layers).map_err(|error| error.to_string())?;
    list(&stack, &stack.root(), &mut words);
    Ok(words.join(" "))
}

#[test]
fn layers_add_replace_and_delete() {
    for (layers, expected) in [
        (&["./ ./a/ /a/f=1 b/c/d=2", "a/f=3"][..], "a/ a/f=3 b/ b/c/ b/c/d=2"),
        (&["a/f=1 g=2", ".wh.a .wh.none none/.wh.x"], "g=2"),
        (&["a/f=1", "a/f=2 a/.wh.f"], "a/ a/f=2"),
        (&["a/b/old=1 a/x=1", "a/b/new=2 a/.wh..wh..opq"], "a/ a/b/ a/b/new=2"),
        (&["a/old=1", ".wh.a a/ a/new=2"], "a/ a/new=2"),
        (&["a/old=1", ".wh.a", "a/new=2"], "a/ a/new=2"),
        (&["a/old=1 f=1", ".wh..wh..opq g=2"], "g=2"),
        (&["a/old=1 f=1", "a=2 f/ f/x=3", "a/ a/new=4"], "a/ a/new=4 f/ f/x=3"),
        (&["a/old=1", "a=2 a/ a/new=3"], "a/ a/new=3"),
        (&["f=1 disk=1", "g~f disk! other!", ".wh.f"], "g=1"),
        (&["usr/lib/a=1 lib>usr/lib", "lib/b=2 c~lib/a"], "c=1 lib>usr/lib usr/ usr/lib/ usr/lib/a=1 usr/lib/b=2"),
        (&["usr/a=1 lib>usr", "lib/ lib/.wh..wh..opq lib/b=2"], "lib/ lib/b=2 usr/ usr/a=1"),
        (&["f=1 f~f", "f=1 f~f", ".wh..wh.plnk/ .wh..wh.plnk/1=x"], "f=1"),
    ] {
        assert_eq!(merged(layers).as_deref(), Ok(expected), "{layers:?}");
    }
}

#[test]
fn invalid_layers_are_refused_with_the_entry() {
    let deep = format!("{}f=1", "d/".repeat(300));
    for (layer, told) in [
        ("../f=1", "`../f`: the path leaves"),
        ("a/../../f=1", "the path leaves"),
        ("f~../x", "the path leaves"),
        ("f~none", "its target `none` is not a file"),
        ("a/ f~a", "is not a file"),
        (".wh...", "invalid whiteout"),
        ("f=1 f/x=2", "Not a directory"),
        ("a>b b>a a/f=1", "symbolic links"),
        (&deep, "levels deep"),
    ] {
        let error = merged(&["base=1", layer]).unwrap_err();
        assert!(error.starts_with("layer 2 of 2: ") && error.contains(told), "{layer}: {error}");
    }
    let whole = archive("f=content");
    for (bytes, told) in [
        (whole[..whole.len() - 510].to_vec(), "truncated"),
        (whole[..100].to_vec(), "truncated"),
        (vec![b'x'; 1_024], "no tar header"),
        (entry(EntryType::XHeader, b"99 path=a\n"), "malformed"),
        (entry(EntryType::GNULongName, &vec![b'x'; 2 << 20]), "exceed 1 MiB"),
        ([extension(&[("GNU.sparse.realsize", b"99999999999")]), whole.clone()].concat(), "sparse"),
        ([extension(&[("uid", b"4294967295")]), whole.clone()].concat(), "invalid owner"),
    ] {
        let error = Store::new().unpack("image", &[bytes]).unwrap_err().to_string();
        assert!(error.contains(told), "{told}: {error}");
    }
    for layer in ["a=1 b=2 c=3 d=4", "a/b/c/d=1"] {
        let dir = TempDir::new().unwrap();
        let stack = Stack { layers: vec![Folder::open(dir.path()).unwrap()] };
        let error = unpack::unpack(&file_of(&archive(layer)), &stack, 3).unwrap_err().to_string();
        assert!(error.contains("the limit of 3 files"), "{error}");
    }
}

#[test]
fn no_layer_changes_or_links_a_file_outside_its_root() {
    for seed in 0..150_u32 {
        let store = Store::new();
        fs::create_dir(store.at("outside")).unwrap();
        fs::write(store.at("outside/f"), "host").unwrap();
        let state = || {
            let of = |path| fs::metadata(store.at(path)).map(|it| (it.ctime(), it.ctime_nsec(), it.nlink(), it.mode()));
            (of("outside").unwrap(), of("outside/f").unwrap(), fs::read_dir(store.dir.path()).unwrap().count())
        };
        fs::create_dir(store.at("bin")).unwrap();
        let (before, outside) = (state(), store.at("outside").display().to_string());
        let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut pick = |options: &[&str]| {
            let mut byte = [0];
            random.fill(&mut byte);
            options[usize::from(byte[0]) % options.len()].replace("OUT", &outside)
        };
        let mut layer = || {
            let word = |_| {
                let place =
                    pick(&["", "", "", "a/", "b/", "a/../", "OUT/"]) + &pick(&["a", "b", "f", ".wh.f", ".wh..wh..opq"]);
                place + &pick(&["/", "=x", ">OUT", ">OUT", ">OUT/f", ">../../../../outside", ">..", "~a/f"])
            };
            archive(&(0..4).map(word).collect::<Vec<_>>().join(" "))
        };
        let read = store.unpack("image", &[layer(), layer()]).and_then(|stack| stack.read(Path::new("a/f"), 9));
        assert_ne!(read.ok().flatten(), Some(b"host".to_vec()), "seed {seed}");
        assert_eq!(state(), before, "seed {seed}");
    }
}

#[test]
fn attributes_survive_later_layers_and_copies() {
    let records = [
        ("uid", &b"70"[..]),
        ("SCHILY.xattr.user.note", b"a\nb"),
        ("SCHILY.xattr.user.overlay.opaque", b"y"),
        ("SCHILY.xattr.trusted.overlay.redirect", b"/"),
    ];
    let store = Store::new();
    let layers = [[extension(&records), archive("data/")].concat(), archive("data/f=1 data/g~data/f data/l>f")];
    let stack = store.unpack("image", &layers).unwrap();
    fs::create_dir(store.at("copy")).unwrap();
    let (data, copy) = (stack.layers[0].folder("data").unwrap(), Folder::open(&store.at("copy")).unwrap());
    assert_eq!(copy_tree(&data, &copy).unwrap(), 3);
    for folder in [data, copy] {
        let found = attributes::Attributes::of(&folder.as_entry().unwrap()).unwrap();
        let own = nix::unistd::geteuid();
        assert_eq!((found.mode, found.modified.tv_sec()), (0o750, 1_000));
        assert_eq!(found.owner.0, if own.is_root() { 70 } else { own.as_raw() });
        // Not every file system has extended attributes.
        assert!(found.extended.iter().all(|(name, value)| name.as_c_str() == c"user.note" && value == b"a\nb"));
        assert_eq!(folder.entry("f").unwrap().id(), folder.entry("g").unwrap().id());
        assert_eq!(folder.metadata("l").unwrap().mtime(), 1_000);
    }
}

#[test]
fn a_layer_is_unpacked_once_and_removed_with_its_last_image() {
    let store = Store::new();
    let [base, one, two] = ["base=0", "app=1", "app=2"].map(archive);
    let layers = || fs::read_dir(store.at("bin/.layers")).unwrap().count();
    store.unpack("one", &[base.clone(), one.clone()]).unwrap();
    store.pool().sync(&[BlobHash::of(&base)]).unwrap();
    store.unpack("two", &[base.clone(), two.clone()]).unwrap();
    store.unpack("one", &[base.clone(), one]).unwrap();
    assert_eq!((store.unpacked.get(), layers()), (3, 3));
    assert_eq!(fs::metadata(store.at("bin/.layers")).unwrap().mode() & 0o777, 0o700);

    // After a reboot, only the durable layer is trusted.
    let top = fs::canonicalize(store.at("bin/two/1/..")).unwrap();
    let mark = fs::read_dir(&top).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.is_file()).unwrap();
    fs::rename(mark, top.join("boot-earlier")).unwrap();
    fs::write(top.join("files/app"), "").unwrap();
    let stack = store.unpack("two", &[base, two]).unwrap();
    assert_eq!((stack.read(Path::new("/app"), 9).unwrap(), store.unpacked.get()), (Some(b"2".to_vec()), 4));

    for (image, left) in [("bin/one", 2), ("bin/two", 0)] {
        fs::remove_dir_all(store.at(image)).unwrap();
        store.pool().forget_unused().unwrap();
        assert_eq!(layers(), left);
    }
}
