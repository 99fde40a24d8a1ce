//! Tests with real stores, real transports and misbehaving members.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use narun_core::layout::Layout;
use narun_crdt::admission::Peer;
use narun_gossip::event::NetworkEvent;
use narun_gossip::transport::{Protocol, Stream, Transport, TransportConfig};
use narun_identity::Identity;
use narun_sys::testing::noise;

use super::*;
use crate::event::BlobEvent;
use crate::limits::{Limit, Limits};
use crate::plan::Sweep;
use crate::provide;
use crate::shell::{BlobShell, Blobs};
use crate::store::{BlobStore, MANIFESTS, PARTS, WHOLE};

const PATIENCE: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;

struct Node {
    folder: TempDir,
    key: NodeKey,
    exchange: Arc<Exchange>,
    /// How many times the node has misbehaved.
    tricks: Arc<AtomicUsize>,
    inputs: mpsc::Receiver<BlobEvent>,
}

/// How a member misbehaves.
#[derive(Clone, Copy)]
enum Trick {
    None,
    /// Speaks only the 0.4.0 protocol.
    Older,
    /// Closes each stream after this many bytes.
    Cut(usize),
    /// Corrupts the byte at this offset of each stream.
    Flip(usize),
    /// Stops sending after this many bytes.
    Stall(usize),
}

async fn members<const N: usize>(tricks: [Trick; N]) -> [Node; N] {
    let nodes = futures::future::join_all(tricks.map(Node::start)).await;
    let peer =
        |node: &Node| Peer { key: node.key, addresses: vec![node.exchange.transport.listen_address().to_string()] };
    let peers: Vec<Peer> = nodes.iter().map(peer).collect();
    nodes.iter().for_each(|node| node.exchange.transport.set_members(peers.clone()));
    nodes.try_into().ok().unwrap()
}

impl Node {
    async fn start(trick: Trick) -> Self {
        let (folder, identity) = (tempfile::tempdir().unwrap(), Identity::generate());
        let (sender, inputs) = mpsc::channel(256);
        let config = TransportConfig { identity: identity.clone(), listen: "127.0.0.1:0".parse().unwrap() };
        let (network, mut network_events) = mpsc::channel::<NetworkEvent>(256);
        tokio::spawn(async move { while network_events.recv().await.is_some() {} });
        let transport = Transport::start(config, network).await.unwrap();
        let store = BlobStore::open(&Layout::new(folder.path())).await.unwrap();
        // Slow enough that a repair would exceed the test's timeout.
        let limits = Limits { repair: Some(Limit::At(64 << 10)), ..Limits::default() };
        let (exchange, tricks) = (Exchange::new(transport, store, limits, sender), Arc::<AtomicUsize>::default());
        let protocol = if matches!(trick, Trick::Older) { Protocol::Blobs } else { Protocol::Pieces };
        let (mut incoming, serving, counted) = (exchange.transport.accept(protocol), exchange.clone(), tricks.clone());
        tokio::spawn(async move {
            while let Some((from, stream)) = incoming.next().await {
                match trick {
                    Trick::None => tokio::spawn(provide::answer(serving.clone(), from, stream)),
                    Trick::Older => tokio::spawn(streaming::answer(serving.clone(), stream)),
                    _ => tokio::spawn(play(trick, counted.clone(), serving.clone(), from, stream)),
                };
            }
        });
        Self { folder, key: identity.key(), exchange, tricks, inputs }
    }

    fn store(&self) -> &BlobStore {
        self.exchange.store()
    }

    async fn holds(&self, bytes: &[u8]) -> BlobHash {
        self.store().import_reader(bytes, u64::MAX).await.unwrap().0
    }

    /// Returns the number of bytes received over the network, or the faults of the sources.
    async fn fetches(&self, bytes: &[u8], from: &[&Node]) -> Result<usize, Vec<(NodeKey, Fault)>> {
        let (hash, before) = (BlobHash::of(bytes), self.exchange.traffic().received);
        let fetch =
            self.exchange.fetch(hash, bytes.len() as u64, from.iter().map(|node| node.key).collect(), Urgency::Awaited);
        if let Err(error) = timeout(PATIENCE, fetch).await.expect("a fetch has an end") {
            let FetchError::NoSource { faults, .. } = &*error else { panic!("{error}") };
            assert!(faults.iter().all(|(node, _)| error.to_string().contains(&node.short())), "{error}");
            assert!(!self.store().has(&hash));
            return Err(faults.clone());
        }
        assert!(fs::read(self.path(WHOLE, bytes)).unwrap() == bytes, "other bytes");
        Ok((self.exchange.traffic().received - before) as usize)
    }

    fn path(&self, folder: &str, bytes: &[u8]) -> std::path::PathBuf {
        self.store().path(folder, &BlobHash::of(bytes), bytes.len() as u64)
    }

    fn damage(&self, folder: &str, bytes: &[u8], at: usize, len: usize) {
        File::options()
            .write(true)
            .open(self.path(folder, bytes))
            .unwrap()
            .write_all_at(&vec![7; len], at as u64)
            .unwrap();
    }

    async fn event(&mut self) -> BlobEvent {
        timeout(PATIENCE, self.inputs.recv()).await.expect("an event in time").unwrap()
    }

    /// Discards all state except the disk.
    async fn restart(&mut self) {
        let store = BlobStore::open(&Layout::new(self.folder.path())).await.unwrap();
        self.exchange =
            Exchange::new(self.exchange.transport.clone(), store, Limits::default(), mpsc::channel::<BlobEvent>(1).0);
    }
}

#[tokio::test]
async fn a_fetch_for_a_program_writes_its_executable_from_fetched_and_reused_pieces() {
    let [holder, taker] = members([Trick::None, Trick::None]).await;
    let earlier = noise(2 * MIB, 1);
    let bytes = [&earlier[..], &noise(MIB + 7, 2)].concat();
    taker.holds(&earlier).await;
    let hash = holder.holds(&bytes).await;
    taker.exchange.fetch(hash, bytes.len() as u64, vec![holder.key], Urgency::ToRun).await.unwrap();
    let copy = taker.store().early_copies()[&hash].to_path_buf();
    assert!(fs::read(&copy).unwrap() == bytes, "other bytes");
    assert!(!taker.store().layout().executable(&hash).exists());

    let executable = taker.store().make_executable(&hash).await.unwrap();
    assert!(fs::read(executable).unwrap() == bytes && !copy.exists());
    let verified = taker.store().verify_executables().await.unwrap();
    assert_eq!((verified.sound, verified.remade), (vec![hash], vec![]));
}

#[tokio::test]
async fn an_early_copy_is_made_only_for_a_program_and_is_removed_with_its_blob() {
    let [holder, taker] = members([Trick::None, Trick::None]).await;
    let bytes = noise(2 * MIB, 1);
    let hash = holder.holds(&bytes).await;
    for (urgency, copies) in [(Urgency::Awaited, 0), (Urgency::ToRun, 1)] {
        taker.exchange.fetch(hash, bytes.len() as u64, vec![holder.key], urgency).await.unwrap();
        let temporary_files = || fs::read_dir(taker.store().folder("temp")).unwrap().count();
        assert_eq!(temporary_files(), copies);
        taker.store().remove(hash).await.unwrap();
        assert_eq!(temporary_files(), 0);
    }
}

/// Proxies the stream of a correct provider and injects the fault.
async fn play(
    trick: Trick,
    count: Arc<AtomicUsize>,
    exchange: Arc<Exchange>,
    from: NodeKey,
    stream: Stream,
) -> std::io::Result<()> {
    let (near, far) = tokio::io::duplex(64 << 10);
    let ((mut replies, mut requests), (mut reader, mut writer)) = (tokio::io::split(near), stream.split());
    tokio::spawn(provide::answer(exchange, from, far));
    tokio::spawn(async move { tokio::io::copy(&mut reader, &mut requests).await.and(requests.shutdown().await) });
    let (Trick::Cut(place) | Trick::Flip(place) | Trick::Stall(place)) = trick else { unreachable!() };
    tokio::io::copy(&mut (&mut replies).take(place as u64), &mut writer).await?;
    if let Ok(byte) = replies.read_u8().await {
        count.fetch_add(1, Ordering::SeqCst);
        match trick {
            Trick::Flip(_) => drop(tokio::io::copy(&mut [byte ^ 1].chain(replies), &mut writer).await?),
            Trick::Stall(_) => std::future::pending().await,
            _ => {}
        }
    }
    writer.shutdown().await
}

#[tokio::test]
async fn blobs_of_every_size_pass_from_store_to_store_in_both_protocols() {
    let [one, two, three] = members([Trick::Older, Trick::None, Trick::None]).await;
    for (seed, size) in (0..).zip([0, 1, (16 << 10) + 1, 64 << 10, (64 << 10) + 1, 9 * MIB + 12_345]) {
        let bytes = noise(size, seed);
        one.holds(&bytes).await;
        assert_eq!(two.fetches(&bytes, &[&one]).await, Ok(size));
        let moved = three.fetches(&bytes, &[&one, &two]).await.unwrap();
        assert!((size..size + size / 100 + 1_000).contains(&moved), "{moved} for {size}");
        assert_eq!(three.fetches(&bytes, &[&one]).await, Ok(0));
    }
}

#[tokio::test]
async fn only_what_changed_is_moved() {
    let [one, two] = members([Trick::None; 2]).await;
    let (first, other) = (noise(8 * MIB, 1), noise(2 * MIB, 2));
    let lines = |changed| (0..100_000).map(|n| format!("key{n} = {}\n", n == changed)).collect::<String>().into_bytes();
    for base in [&first, &other, &lines(-1)] {
        two.holds(base).await;
    }
    let inserted = [&first[..MIB], b"a few more bytes", &first[MIB..]].concat();
    for bytes in [inserted, [&other[..], &first[3 * MIB..]].concat(), lines(50_000)] {
        one.holds(&bytes).await;
        let moved = two.fetches(&bytes, &[&one]).await.unwrap();
        assert!(moved < 150_000, "{moved} of {}", bytes.len());
    }
}

#[tokio::test]
async fn a_damaged_base_or_manifest_costs_bytes_and_blames_nobody() {
    let [one, mut two] = members([Trick::None; 2]).await;
    let first = noise(4 * MIB, 1);
    let second = [b"new", &first[..]].concat();
    two.holds(&first).await;
    one.holds(&second).await;
    two.damage(WHOLE, &first, 0, MIB);
    one.damage(MANIFESTS, &second, 100, 10);
    let moved = two.fetches(&second, &[&one]).await.unwrap();
    assert!((MIB..2 * MIB).contains(&moved), "{moved}");
    two.exchange.check_suspects().await;
    assert!(matches!(two.event().await, BlobEvent::Stored(..)));
    assert!(matches!(two.event().await, BlobEvent::Lost(lost) if lost == BlobHash::of(&first)));
}

#[tokio::test]
async fn an_interrupted_transfer_keeps_its_valid_pieces() {
    let [cutter, honest, mut one] = members([Trick::Cut(6 * MIB), Trick::None, Trick::None]).await;
    let bytes = noise(8 * MIB, 1);
    cutter.holds(&bytes).await;
    honest.holds(&bytes).await;
    assert!(matches!(one.fetches(&bytes, &[&cutter]).await.unwrap_err()[..], [(_, Fault::Broken(_))]));
    assert_eq!(one.store().list(), [], "a part is not listed");
    // Damage more than is missing, so that some verified pieces are hit.
    one.damage(PARTS, &bytes, 0, 3 * MIB);
    one.restart().await;
    let moved = one.fetches(&bytes, &[&honest]).await.unwrap();
    assert!((3 * MIB..6 * MIB).contains(&moved), "{moved}");
    assert_eq!(one.store().parts_len().await, (0, 0));
}

#[tokio::test]
async fn a_transfer_from_an_older_node_continues_where_it_stopped() {
    let [older, one] = members([Trick::Older, Trick::None]).await;
    let bytes = noise(3 * MIB, 1);
    older.holds(&bytes).await;
    fs::write(one.path(PARTS, &bytes).with_added_extension("stream"), &bytes[..2 * MIB + 5]).unwrap();
    assert_eq!(one.fetches(&bytes, &[&older]).await, Ok(MIB));
}

#[tokio::test]
async fn a_repair_from_an_older_node_shows_progress_keeps_to_its_limit_and_can_be_cancelled() {
    let [older, one] = members([Trick::Older, Trick::None]).await;
    let (hash, began) = (older.holds(&noise(8 * MIB, 1)).await, Instant::now());
    let fetch = one.exchange.fetch(hash, 8 << 20, vec![older.key], Urgency::Repair);
    while one.exchange.traffic().received < 128 << 10 {
        assert!(began.elapsed() < PATIENCE);
        sleep(TICK).await;
    }
    assert!(began.elapsed() > Duration::from_secs(1), "faster than its limit allows");
    assert!((1..100).contains(&one.exchange.fetching()[&hash]));
    one.exchange.cancel(&hash);
    assert!(matches!(*fetch.await.unwrap_err(), FetchError::Stopped));
}

#[tokio::test]
async fn a_member_that_sends_wrong_bytes_or_a_wrong_manifest_is_not_asked_again() {
    for place in [200, 40_000] {
        let [liar, honest, one] = members([Trick::Flip(place), Trick::None, Trick::None]).await;
        let bytes = noise(8 * MIB, 1);
        let hash = liar.holds(&bytes).await;
        assert!(matches!(one.fetches(&bytes, &[&liar]).await.unwrap_err()[..], [(_, Fault::Wrong(_))]));
        assert_eq!(liar.tricks.load(Ordering::SeqCst), 1);
        assert!(liar.store().has(&hash), "a complaint costs no sound copy");
        honest.holds(&bytes).await;
        one.fetches(&bytes, &[&liar, &honest]).await.unwrap();
    }
}

#[tokio::test]
async fn a_holder_detects_and_repairs_a_damaged_copy() {
    let [mut rotten, honest, one] = members([Trick::None; 3]).await;
    let bytes = noise(4 * MIB, 1);
    let hash = rotten.holds(&bytes).await;
    honest.holds(&bytes).await;
    rotten.damage(WHOLE, &bytes, MIB, 10);
    one.fetches(&bytes, &[&rotten]).await.unwrap_err();
    assert!(matches!(rotten.event().await, BlobEvent::Lost(lost) if lost == hash));
    assert!(rotten.fetches(&bytes, &[&honest]).await.unwrap() < 100_000);
}

#[tokio::test]
async fn members_that_die_or_stall_are_replaced() {
    let nodes = members([Trick::Cut(100_000), Trick::Stall(100_000), Trick::Stall(0), Trick::None, Trick::None]).await;
    let (bytes, sources) = (noise(8 * MIB, 1), nodes[..4].iter().collect::<Vec<_>>());
    futures::future::join_all(sources.iter().map(|source| source.holds(&bytes))).await;
    assert!(nodes[4].fetches(&bytes, &sources).await.unwrap() < 9 * MIB);
}

#[tokio::test]
async fn what_nobody_has_fails_at_once_and_says_who_was_asked() {
    let [one, two, older, gone] = members([Trick::None, Trick::None, Trick::Older, Trick::None]).await;
    gone.exchange.transport.stop().await;
    for bytes in [noise(10, 1), noise(MIB, 1)] {
        let faults = BTreeMap::from_iter(one.fetches(&bytes, &[&two, &older, &gone]).await.unwrap_err());
        assert_eq!((&faults[&two.key], &faults[&older.key]), (&Fault::Lacks, &Fault::Lacks));
        assert!(matches!(faults[&gone.key], Fault::Broken(_)));
        assert_eq!(one.fetches(&bytes, &[]).await, Err(Vec::new()));
    }
}

#[tokio::test]
async fn the_shell_reports_what_has_become_of_each_request() {
    let [staller, honest, mut one] = members([Trick::Stall(0), Trick::None, Trick::None]).await;
    let (bytes, size) = (noise(8 * MIB, 1), 8 * MIB as u64);
    let hash = honest.holds(&bytes).await;
    let mut shell = BlobShell::new(one.exchange.clone());
    shell.report_holding().await.unwrap();
    assert!(matches!(one.event().await, BlobEvent::Holding(held) if held.is_empty()));
    shell.make_executable(hash);
    assert!(matches!(one.event().await, BlobEvent::Lost(of) if of == hash));

    // The second call adds a source and lifts the limit; the fetch is reported once.
    shell.fetch(hash, size, vec![staller.key], Urgency::Repair);
    shell.fetch(hash, size, vec![staller.key, honest.key], Urgency::Awaited);
    assert!(matches!(one.event().await, BlobEvent::Stored(of, len) if (of, len) == (hash, size)));
    let executable = Layout::new(one.folder.path()).executable(&hash);
    for _ in 0..2 {
        shell.sweep(hash, Sweep::Executable);
        shell.make_executable(hash);
        assert!(matches!(one.event().await, BlobEvent::Executable(of) if of == hash) && executable.exists());
    }
    shell.sweep(hash, Sweep::Blob);
    shell.fetch(hash, size, Vec::new(), Urgency::Awaited);
    assert!(matches!(one.event().await, BlobEvent::Lost(of) if of == hash));
    assert!(
        matches!(one.event().await, BlobEvent::FetchFailed(of, why) if of == hash && why.contains("no node is known"))
    );
    assert!(!executable.exists());
}

/// Stores these pieces of `bytes` in a part, as an upload does.
async fn upload(part: &Arc<Part>, bytes: &[u8], pieces: std::ops::Range<u32>) {
    for portion in pieces.map(|piece| part.wanted(piece)) {
        let content = bytes[portion.ranges[0].start as usize..portion.ranges[0].end as usize].to_vec();
        part.accept(portion, content).await.unwrap();
    }
}

async fn until_percent(node: &Node, hash: BlobHash, percent: u32) {
    let reached = async {
        while node.exchange.fetching().get(&hash) != Some(&percent) {
            sleep(TICK).await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap();
}

#[tokio::test]
async fn members_share_an_upload_while_it_arrives() {
    let [holder, one, other] = members([Trick::None; 3]).await;
    let bytes = noise(4 * MIB, 1);
    let part = holder.store().open_part(Manifest::of(&bytes[..]).unwrap()).await.unwrap();
    holder.exchange.share_upload(&part).await;
    let uploading = async {
        until_percent(&one, BlobHash::of(&bytes), 0).await;
        upload(&part, &bytes, 0..32).await;
        for node in [&one, &other] {
            until_percent(node, BlobHash::of(&bytes), 50).await;
        }
        upload(&part, &bytes, 32..64).await;
        assert!(part.finish().await.unwrap());
    };
    let from = [&holder];
    let (first, second, ()) = tokio::join!(one.fetches(&bytes, &from), other.fetches(&bytes, &from), uploading);
    assert!(first.is_ok() && second.is_ok());
    assert!(one.exchange.traffic().sent + other.exchange.traffic().sent >= 64 << 10, "they have traded pieces");
}

#[tokio::test]
async fn the_fetch_of_an_abandoned_upload_fails_and_keeps_its_pieces() {
    let [holder, taker] = members([Trick::None; 2]).await;
    let bytes = noise(4 * MIB, 1);
    let part = holder.store().open_part(Manifest::of(&bytes[..]).unwrap()).await.unwrap();
    holder.exchange.share_upload(&part).await;
    upload(&part, &bytes, 0..48).await;
    let abandoning = async {
        until_percent(&taker, BlobHash::of(&bytes), 75).await;
        drop(part);
    };
    let from = [&holder];
    let (fetched, ()) = tokio::join!(taker.fetches(&bytes, &from), abandoning);
    assert!(matches!(fetched.unwrap_err()[..], [(_, Fault::Broken(_))]));
    holder.holds(&bytes).await;
    assert!(taker.fetches(&bytes, &from).await.unwrap() < 2 * MIB);
}
