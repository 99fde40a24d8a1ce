//! Uploads, pruning and checks, in a bucket in memory. `tests/real/buckets.rs` uses real servers.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::memory::InMemory;
use tokio::runtime::Runtime;

use super::*;
use crate::tests::{KEY, Volume, described, noise, restored};
use crate::{Store, Written};

fn bucket(runtime: &Runtime) -> Bucket {
    let _inside = runtime.enter();
    let location = Location::parse("s3://bucket/some/prefix", None, None).unwrap();
    let bucket = Bucket {
        client: Client::of(Arc::new(InMemory::new()), &location, "id".to_owned().into()),
        key: Key::generate(),
    };
    // A real key file takes a second to make.
    bucket.client.put(&bucket.key_path(), "key".into()).unwrap();
    bucket
}

pub(super) fn upload(series: &Series, id: &str, source: &dyn Store, written: &Written) {
    let upload = series.begin(id).unwrap();
    upload.copy_from(source, &written.objects(), &Progress::default()).unwrap();
    upload.commit(&KEY, written, Wall(0), Vec::new()).unwrap();
}

fn damage(bucket: &Bucket) -> Vec<(String, bool)> {
    bucket.check(&Progress::default()).unwrap().into_iter().map(|it| (it.id, it.damage.is_some())).collect()
}

#[test]
fn pruning_waits_for_an_upload_and_then_frees_what_no_snapshot_uses() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let bucket = bucket(&runtime);
    let series = bucket.series("db-0/data");
    fs::write(volume.at("db"), noise(1, 200_000)).unwrap();
    let (first, _) = volume.snapshot();
    upload(&series, "1", &*volume.store, &first);
    fs::write(volume.at("log"), "more").unwrap();
    let ((second, _), running) = (volume.snapshot(), series.begin("2").unwrap());
    running.copy_from(&*volume.store, &second.objects(), &Progress::default()).unwrap();

    series.forget("1").unwrap();
    assert_eq!(bucket.prune(BTreeMap::new).unwrap(), Pruned { bytes: 0, deferred: 1 });
    running.commit(&KEY, &second, Wall(0), Vec::new()).unwrap();
    assert_eq!(bucket.prune(BTreeMap::new).unwrap(), Pruned { bytes: first.root.size, deferred: 0 });
    assert_eq!(described(restored(&series.open("2").unwrap()).unwrap().path()), described(volume.dir.path()));

    series.forget_own("2", &Key::generate().into()).unwrap();
    assert_eq!(series.ids().unwrap(), ["2"], "another cluster has written it");
    series.forget_own("2", &KEY.clone().into()).unwrap();
    bucket.prune(BTreeMap::new).unwrap();
    assert_eq!(bucket.client.list("").unwrap().len(), 1, "only the key is left");
}

#[test]
fn an_object_whose_reads_fail_in_a_readable_bucket_is_marked_as_damaged() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let bucket = bucket(&runtime);
    let series = bucket.series("db-0/data");
    fs::write(volume.at("db"), noise(1, 1_000)).unwrap();
    let (written, _) = volume.snapshot();
    upload(&series, "1", &*volume.store, &written);
    // Every range of an empty object is an error.
    for found in bucket.client.list("packs").unwrap() {
        bucket.client.put(&format!("packs/{}", found.name), Vec::new().into()).unwrap();
    }
    assert!(matches!(series.open("1"), Err(Error::Damaged(_))));
    assert!(bucket.client.list("packs").unwrap().iter().any(|found| found.name.ends_with(".damaged")));
}

#[test]
fn constant_pruning_harms_no_snapshot() {
    let (runtime, mut volume, is_done) = (Runtime::new().unwrap(), Volume::new(), AtomicBool::new(false));
    let series = bucket(&runtime).series("db-0/data");
    fs::write(volume.at("constant"), noise(1, 100_000)).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..6 {
                fs::write(volume.at("changing"), noise(2 + round, 20_000)).unwrap();
                let (written, _) = volume.snapshot();
                // The packs that this upload would skip are unused at the moment.
                series.forget("only").unwrap();
                upload(&series, "only", &*volume.store, &written);
                series.open("only").unwrap().check(&Progress::default()).unwrap();
            }
        });
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                series.prune(BTreeSet::new).unwrap();
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let result = writer.join();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
fn a_damaged_pack_is_reported_avoided_and_repaired_by_the_next_copy() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let bucket = bucket(&runtime);
    let series = bucket.series("db-0/data");
    fs::write(volume.at("db"), noise(1, 200_000)).unwrap();
    let (written, _) = volume.snapshot();
    upload(&series, "1", &*volume.store, &written);
    corrupt(&bucket, &volume, written.packs[0]);
    assert_eq!(damage(&bucket), [("1".to_owned(), true)]);
    assert!(!series.begin("2").unwrap().is_sound("1").unwrap());
    upload(&series, "2", &*volume.store, &written);
    assert_eq!(damage(&bucket), [("1".to_owned(), false), ("2".to_owned(), false)]);
}

#[test]
fn nothing_is_committed_without_its_packs_or_pruned_beside_a_damaged_label() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let bucket = bucket(&runtime);
    let (series, (written, _)) = (bucket.series("db-0/data"), volume.snapshot());
    let early = series.begin("1").unwrap();
    assert!(matches!(early.commit(&KEY, &written, Wall(0), Vec::new()), Err(Error::Missing(_))));
    early.copy_from(&*volume.store, &written.objects(), &Progress::default()).unwrap();
    early.commit(&KEY, &written, Wall(0), Vec::new()).unwrap();

    bucket.client.put(&format!("snapshots/{}/1", bucket.key.hide("db-0/data")), "noise".into()).unwrap();
    assert!(
        matches!(series.prune(BTreeSet::new), Err(Error::NotPruned { .. })) && bucket.snapshots().unwrap().is_empty()
    );
    assert_eq!(damage(&bucket), [("1".to_owned(), true)]);
    bucket.client.delete(&bucket.key_path()).unwrap();
    assert!(matches!(series.begin("2"), Err(Error::KeyReplaced(_))));
    assert!(matches!(read_key(&bucket.client, "passphrase"), Err(Error::KeyLost(_))));
}

/// Flips a bit in the bucket's copy of an object.
fn corrupt(bucket: &Bucket, volume: &Volume, object: crate::Object) {
    let mut bytes = volume.store.get(object, 0..object.size).unwrap().to_vec();
    bytes[9] ^= 1;
    bucket.client.put(&format!("packs/{}/{}", bucket.key.hide("db-0/data"), object.hash), bytes.into()).unwrap();
}

#[test]
fn a_restore_and_a_repair_continue_in_another_copy() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let [first, second] = [(); 2].map(|()| bucket(&runtime));
    let [damaged, intact] = [&first, &second].map(|bucket| bucket.series("db-0/data"));
    fs::write(volume.at("db"), noise(1, 200_000)).unwrap();
    let (written, _) = volume.snapshot();
    [&damaged, &intact].into_iter().for_each(|series| upload(series, "1", &*volume.store, &written));
    corrupt(&first, &volume, written.packs[0]);
    let ids = ["1".to_owned()];
    assert!(damaged.verify(&ids, |_| false).unwrap().is_empty(), "the size is right");
    assert_eq!(damaged.verify(&ids, |_| true).unwrap().len(), 1);
    assert_eq!(damaged.verify(&ids, |_| false).unwrap().len(), 1, "the mark stays");

    assert!(restored(&damaged.open("1").unwrap()).is_err());
    let both = damaged.open("1").unwrap().with_copies(vec![intact.store()]);
    assert_eq!(described(restored(&both).unwrap().path()), described(volume.dir.path()));

    damaged.forget("1").unwrap();
    let expected = [("db-0/data".to_owned(), "1".to_owned())];
    assert_eq!(first.absent(&expected).unwrap().len(), 1);
    damaged.repair("1", &intact.open("1").unwrap(), (Wall(0), written.bytes), Vec::new()).unwrap();
    assert!(first.absent(&expected).unwrap().is_empty() && damaged.verify(&ids, |_| true).unwrap().is_empty());
}

#[test]
fn an_upload_waits_for_pruning_only_if_it_would_reuse_an_unused_object() {
    let (runtime, mut volume) = (Runtime::new().unwrap(), Volume::new());
    let bucket = bucket(&runtime);
    let series = bucket.series("db-0/data");
    fs::write(volume.at("db"), noise(1, 200_000)).unwrap();
    let (first, _) = volume.snapshot();
    upload(&series, "1", &*volume.store, &first);
    fs::write(volume.at("log"), "more").unwrap();
    let (second, _) = volume.snapshot();
    // The pruning has selected the unused objects, and could as well have died with its lock.
    let meanwhile = || {
        upload(&series, "2", &*volume.store, &second);
        BTreeSet::new()
    };
    series.prune(meanwhile).unwrap();
    assert_eq!(damage(&bucket), [("1".to_owned(), false), ("2".to_owned(), false)]);

    assert!(!series.has_unused(&second.objects()).unwrap());
    series.forget("2").unwrap();
    assert!(series.has_unused(&second.objects()).unwrap() && !series.has_unused(&first.objects()).unwrap());
}
