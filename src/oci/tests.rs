//! Archives and documents, with a store in memory.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use narun_core::ids::BlobHash;
use narun_core::oci::{Digest, ExposedPort};
use narun_core::platform::Platform;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::release::Blob;

use crate::archive::{Loaded, load};
use crate::documents::{Described, Selection};
use crate::layer::digest_of;
use crate::{Content, Limits, Store};

#[derive(Default)]
struct Memory(Mutex<Vec<Vec<u8>>>);

impl Store for Memory {
    fn import(&self, content: Content) -> BoxFuture<'_, Result<Blob, Refusal>> {
        Box::pin(async move {
            let bytes: Vec<u8> = content.map_ok(Vec::from).try_concat().await.map_err(Refusal::invalid)?;
            let blob = Blob { hash: BlobHash::of(&bytes), size: bytes.len() as u64 };
            self.0.lock().unwrap().push(bytes);
            Ok(blob)
        })
    }

    fn find(&self, _: Digest) -> BoxFuture<'_, Option<(Blob, Content)>> {
        Box::pin(async { None })
    }
}

fn amd64() -> BTreeSet<Platform> {
    [Platform::new("linux", "amd64")].into()
}

fn tar_of(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, &content[..]).unwrap();
    }
    builder.into_inner().unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn config_of(arch: &str, layer: &[u8], config: Value) -> Vec<u8> {
    let rootfs = json!({ "diff_ids": [digest_of(layer).to_string()] });
    json!({ "os": "linux", "architecture": arch, "config": config, "rootfs": rootfs }).to_string().into()
}

/// An archive as Docker 25 saves it: a named index whose manifest for another platform is absent.
fn archive(arch: &str, layer: &[u8]) -> Vec<u8> {
    let name = |blob: &[u8]| digest_of(blob).to_string();
    let (config, packed) = (config_of(arch, layer, Value::Null), gzip(layer));
    let manifest = json!({ "config": { "digest": name(&config) }, "layers": [{ "digest": name(&packed) }] });
    let manifest = manifest.to_string().into_bytes();
    let entry =
        |blob: &[u8], arch| json!({ "digest": name(blob), "platform": { "os": "linux", "architecture": arch } });
    let platforms =
        json!({ "manifests": [entry(b"absent", "s390x"), entry(&manifest, arch)] }).to_string().into_bytes();
    let annotations =
        json!({ "io.containerd.image.name": "docker.io/library/app:1", "org.opencontainers.image.ref.name": "1" });
    let index = json!({ "manifests": [{ "digest": name(&platforms), "annotations": annotations }] });
    let blobs =
        [packed, config, manifest, platforms].map(|blob| (format!("blobs/{}", name(&blob).replace(':', "/")), blob));
    tar_of(&[&blobs[..], &[("index.json".to_owned(), index.to_string().into())]].concat())
}

async fn loaded(archive: &[u8], store: &Arc<Memory>) -> Result<Vec<Loaded>, Refusal> {
    let content = futures::stream::iter([Ok(archive.to_vec().into())]).boxed();
    load(content, amd64(), store.clone(), Limits { layer_len_max: 1 << 20, total_len_max: 2 << 20 }).await
}

fn layer() -> Vec<u8> {
    tar_of(&[("[".to_owned(), b"a file whose name looks like JSON".to_vec())])
}

#[tokio::test]
async fn layers_are_stored_uncompressed() {
    let plain = archive("amd64", &layer());
    for archive in [gzip(&plain), zstd::encode_all(&plain[..], 1).unwrap(), plain] {
        let store = Arc::default();
        let images = loaded(&archive, &store).await.unwrap();
        assert_eq!(images.iter().map(|image| image.name.as_ref().unwrap().to_string()).collect::<Vec<_>>(), ["app:1"]);
        assert_eq!(*store.0.lock().unwrap(), [layer()]);
    }
}

#[tokio::test]
async fn a_damaged_archive_is_refused_or_yields_the_same_image() {
    let whole = archive("amd64", &layer());
    let expected = loaded(&whole, &Arc::default()).await.unwrap().remove(0).platforms;
    for at in (0..whole.len()).step_by(37) {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for damaged in [&whole[..at], &flipped] {
            assert!(loaded(damaged, &Arc::default()).await.iter().flatten().all(|it| it.platforms == expected), "{at}");
        }
    }
    assert!(loaded(&whole[..600], &Arc::default()).await.unwrap_err().message.contains("truncated"));
}

#[tokio::test]
async fn unusable_archives_are_refused_with_the_reason() {
    for (archive, reason) in [
        (archive("arm64", &layer()), "the image is for linux/arm64, but the nodes are linux/amd64"),
        (layer(), "neither `index.json` nor `manifest.json`"),
        (b"FROM scratch".to_vec(), "not a tar archive"),
        (Vec::new(), "the input is empty"),
        (b"\xfd7zXZ\0".to_vec(), "compressed with xz"),
    ] {
        let refusal = loaded(&archive, &Arc::default()).await.unwrap_err();
        assert!(refusal.message.contains(reason), "{refusal:?}");
    }
}

#[tokio::test]
async fn a_layer_over_the_limit_leaves_nothing() {
    let store = Arc::default();
    let refusal = loaded(&archive("amd64", &vec![0; 2 << 20]), &store).await.unwrap_err();
    assert_eq!(
        (refusal.code, &*refusal.message),
        (RefusalCode::Limit, "a layer unpacks to more than the limit of 1 MiB")
    );
    assert!(store.0.lock().unwrap().is_empty());
}

#[test]
fn zstd_may_have_several_frames_and_skippable_ones() {
    let frame = |text: &str| zstd::encode_all(text.as_bytes(), 1).unwrap();
    let stream = [frame("one "), b"\x50\x2a\x4d\x18\x02\0\0\0ab".to_vec(), frame("two")].concat();
    let mut text = String::new();
    crate::compression::decompressed(&stream[..]).unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(text, "one two");
}

#[test]
fn the_most_common_variant_is_selected_and_attestations_are_not() {
    let entry = |size: u64, os: &str, arch: &str, variant: &str| {
        let platform = json!({ "os": os, "architecture": arch, "variant": variant });
        json!({ "size": size, "platform": platform })
    };
    let entries = json!([
        entry(1, "linux", "amd64", "v3"),
        entry(2, "linux", "amd64", ""),
        entry(3, "unknown", "unknown", ""),
        entry(4, "linux", "arm", "v5"),
        entry(5, "linux", "arm", "v7"),
        entry(6, "linux", "arm64", "v8"),
        entry(7, "windows", "amd64", ""),
    ]);
    let wanted = ["amd64", "arm", "arm64"].map(|arch| Platform::new("linux", arch)).into();
    let selected = Selection::new(&wanted).entries(serde_json::from_value(entries).unwrap());
    assert_eq!(selected.iter().map(|entry| entry.size).collect::<Vec<_>>(), [2, 5, 6]);
}

#[test]
fn a_configuration_is_read_as_docker_reads_it() {
    let read = |config| Described::parse(&config_of("amd64", b"", config)).unwrap().config;
    let config = read(json!({
        "Entrypoint": null, "Env": ["A=b=c", "B"], "User": "", "StopSignal": "SIGQUIT", "Volumes": { "/data": {} },
        "ExposedPorts": { "53/udp": {}, "80": {}, "80/tcp": {}, "9/sctp": {} }, "Shell": ["/bin/bash", "-c"],
        "Healthcheck": { "Test": ["CMD-SHELL", "a || b"], "Interval": 1_500_000_000_u64 },
    }));
    assert_eq!(
        (config.env, config.user, config.volumes),
        (vec![("A".into(), "b=c".into())], None, vec!["/data".into()])
    );
    assert_eq!(config.exposed_ports, [ExposedPort { port: 53, is_udp: true }, ExposedPort { port: 80, is_udp: false }]);
    let check = config.healthcheck.unwrap();
    assert_eq!(check.command, ["/bin/bash", "-c", "a || b"]);
    assert_eq!((check.interval_ms, check.timeout_ms, check.retries), (1_500, 30_000, 3));
    assert_eq!(read(json!({ "Healthcheck": { "Test": ["NONE"] } })).healthcheck, None);
}
