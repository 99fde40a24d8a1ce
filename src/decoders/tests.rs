//! Generates and replays the fuzz corpus, which is stored in `fuzz/corpus`.
//!
//! `NARUN_WRITE_CORPUS=1 cargo test -p narun-decoders` regenerates it. Add inputs found by fuzzing by hand, with a
//! descriptive file name.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::prelude::*;

use narun_core::ids::{BlobHash, ClusterId, InstanceId, NodeName, RunId, ServiceName};
use narun_core::terminal::Size;
use narun_core::time::Wall;
use narun_crdt::admission::{ADMISSION_DOMAIN, Admission, Founding, Peer, REMOVAL_DOMAIN, Removal, Role};
use narun_crdt::catalog::{DocKey, DocState};
use narun_crdt::document::{Actor, RevisionId};
use narun_crdt::roster::{Stamp, Subject};
use narun_exec::logs::Stream;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::frame::{Kind, Open};
use narun_exec::usage::{Pressure, Usage};
use narun_gossip::message::{UpdateId, Which};
use narun_ledger::command::{Claim, CronKey, Decide, LeaseKey, SessionId};
use narun_ledger::question::{Answer, Question};
use narun_ledger::run::{Fence, Gap, GapReason, OnNodeLoss, Overlap, RunEnd, RunStatus, Trigger};
use narun_ledger::time::{LedgerTime, Slot};
use narun_node::logs::LogQuery;
use narun_node::usage::past::Sample;
use narun_node::usage::{InstanceUsage, wire as usage_wire};

use crate::*;

fn bytes<T: minicbor::Encode<()>>(value: &T) -> Vec<u8> {
    minicbor::to_vec(value).unwrap()
}

/// Valid input for each decoder, with its file name in the corpus.
fn samples() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let actor = Actor { key: NodeKey([2; 32]), boot: 1 };
    let key = DocKey::service(&ServiceName::new("web").unwrap());
    let mut catalog = Catalog::default();
    let (_, first) = catalog.put_revision(&key, actor, |_| b"a revision".to_vec());
    let deleted = catalog.delete(&key, actor, Wall(5)).unwrap();
    let whole = catalog.since(&DocState::nothing(key.clone())).unwrap();
    let mut roster = Roster::default();
    let stamp = Stamp { boot: 1, version: 1 };
    let record = roster.write(&Gullible, Subject::facts(), stamp, Some(&7_u32)).unwrap();

    let founding =
        Founding { founder: NodeKey([1; 32]), name: NodeName::new("n1").unwrap(), at: Wall(1), nonce: [3; 16] };
    let admission = Admission {
        cluster: founding.cluster(),
        key: NodeKey([2; 32]),
        name: NodeName::new("n2").unwrap(),
        by: founding.founder,
        ticket: "abc".to_owned(),
        at: Wall(2),
        addresses: vec!["10.0.0.1:7".to_owned()],
        role: Role::MEMBER,
    };
    let removal = Removal {
        cluster: founding.cluster(),
        key: NodeKey([3; 32]),
        name: NodeName::new("n3").unwrap(),
        by: founding.founder,
        by_name: founding.name.clone(),
        at: Wall(3),
        admissions: vec![admission.clone()],
    };
    let welcome = Welcome {
        name: admission.name.clone(),
        admissions: vec![Signed::new(&Gullible, ADMISSION_DOMAIN, &admission)],
        removals: vec![Signed::new(&Gullible, REMOVAL_DOMAIN, &removal)],
        members: vec![Peer { key: founding.founder, addresses: vec!["10.0.0.2:7".to_owned()] }],
        founding,
    };
    let ticket = Ticket {
        cluster: ClusterId([1; 32]),
        maker: NodeKey([2; 32]),
        addresses: vec!["127.0.0.1:7000".to_owned()],
        secret: [3; 32],
        expires: Wall(1_000),
        uses: 1,
    };
    let query = LogQuery { service: Some(ServiceName::new("web").unwrap()), tail: Some(9), ..LogQuery::default() };
    let position =
        wire::Position { instance: InstanceId { service: ServiceName::new("web").unwrap(), index: 1 }, seq: 4 };
    let question =
        wire::Question { query, positions: vec![position], had_history: true, takes_pieces: true, copies: None };
    let mut segment = Vec::new();
    for (line, kind) in [(1, Kind::Chunk(Stream::Stdout)), (2, Kind::Chunk(Stream::Stderr)), (2, Kind::Break)] {
        let bytes: &[u8] = if kind == Kind::Break { b"" } else { b"hello\nwor" };
        Frame { at_ns: 5, line, open: Open::default(), kind, run: RunId([4; 16]), bytes }.encode(&mut segment);
    }
    // A request for a whole blob in iroh's format: request kind, hash, ranges.
    let blob = [&[0][..], &[9; 32], &[2, 0, 1, 0, 1, 0]].concat();

    let usage_question = usage_wire::Question {
        service: ServiceName::new("web").unwrap(),
        is_for_routes: true,
        host: Some(usage_wire::HostQuestion { with_past: true }),
    };
    let usage =
        Usage { memory: Some(1 << 30), pids: Some(3), cpu_pressure: Some(Pressure::default()), ..Usage::default() };
    let one = InstanceUsage { index: 1, run: RunId([7; 16]), usage: Some(usage), disk: None };
    let usage_answer = usage_wire::Answer {
        host: Some(Default::default()),
        routes: vec![Default::default()],
        requests: vec![Default::default()],
        instances: vec![one],
        volumes: Vec::new(),
        past: vec![Sample { minute: 1, memory: 2, cpu_us: 3 }],
    };
    let exec = sessions::Question::Exec {
        user: None,
        grant: Some(narun_crdt::access::Grant::of(narun_crdt::access::Right::Operate).into()),
        instance: InstanceId { service: ServiceName::new("web").unwrap(), index: 0 },
        job: None,
        command: vec!["sh".into()],
        env: vec![("TERM".into(), "xterm".into())],
        terminal: Some(Size::default()),
    };
    let event = LogEvent { number: 2, at_ns: 3, what: What::Output(Stream::Stdout, b"bin\r\n".to_vec()) };
    // A query for the SRV records of `web.narun`, with EDNS.
    let dns_query = b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x03web\x05narun\0\0\x21\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0";
    let mut samples = vec![
        ("message", "heard", Message::Heard(vec![UpdateId([1; 16])]).encode()),
        ("message", "roots", Message::Roots { catalog: [1; 32], roster: [2; 32] }.encode()),
        ("message", "buckets", Message::Buckets { which: Which::Roster, hashes: vec![7; 64] }.encode()),
        ("message", "want", Message::Want { documents: vec![catalog.state(&key)], records: Vec::new() }.encode()),
        (
            "message",
            "repair",
            Message::Repair { documents: vec![first.clone()], records: vec![record.clone()], more: true }.encode(),
        ),
        ("message", "later", bytes(&(1000_u32, "later"))),
        ("document", "revision", first.changes.clone()),
        ("document", "whole", whole.changes.clone()),
        ("document", "deleted", deleted.changes.clone()),
        ("news", "revision", Update::Document(first).encode()),
        ("news", "whole", Update::Document(whole).encode()),
        ("news", "deleted", Update::Document(deleted).encode()),
        ("news", "record", Update::Record(record.clone()).encode()),
        ("record", "facts", bytes(&record)),
        ("welcome", "two", bytes(&welcome)),
        ("ticket", "one", ticket.to_string().into_bytes()),
        ("token", "one", Bearer { cluster: ClusterId([1; 32]), secret: [3; 32] }.to_string().into_bytes()),
        ("logs", "question", bytes(&question)),
        ("logs", "end", bytes(&wire::Frame::End)),
        ("usage", "question", bytes(&usage_question)),
        ("usage", "answer", bytes(&usage_answer)),
        ("sessions", "question", bytes(&exec)),
        ("sessions", "typed", bytes(&sessions::Typed::Input(b"ls\r".to_vec()))),
        ("sessions", "answer", bytes(&sessions::Answer::Event(event))),
        ("blobs", "whole", blob),
        ("pieces", "manifest", Manifest::of(&narun_sys::testing::noise(70_000, 1)[..]).unwrap().encode()),
        (
            "pieces",
            "get",
            bytes(&swarm::Request::Get {
                portion: swarm::Portion { piece: 0, ranges: vec![0..9, 20..30] },
                insists: true,
            }),
        ),
        ("pieces", "offer", bytes(&swarm::Reply::Offer((3..20).collect()))),
        ("pieces", "store", bytes(&StoreReport::default())),
        ("segment", "three", segment),
        ("dns", "query", dns_query.to_vec()),
    ];
    samples.extend(ledger_samples());
    samples.extend(raft::wire::samples().into_iter().map(|(word, bytes)| ("raft", word, bytes)));
    samples.extend(swim_samples().into_iter().map(|bytes| ("swim", "announce", bytes)));
    samples.extend(join::samples(&welcome).into_iter().map(|(word, bytes)| ("join", word, bytes)));
    samples.extend(transport::greeting_samples().into_iter().map(|(word, bytes)| ("greeting", word, bytes)));
    samples.extend(narun_exec::keeper::samples().into_iter().map(|(word, bytes)| ("keeper", word, bytes)));
    samples.extend(file_samples());
    samples.extend(compat_samples().map(|(word, bytes)| ("compat", word, bytes.to_vec())));
    samples
}

/// Messages of tunnels, parts of snapshots, a layer and a Compose project.
fn file_samples() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    use minicbor::bytes::ByteVec;
    let instance = InstanceId { service: ServiceName::new("web").unwrap(), index: 0 };
    let serving = BTreeMap::from([(RunId([1; 16]), [instance])]);
    let (extents, time) = ([(0, (0, 2, 100))], (1, 2));
    let entry = (ByteVec::from(b"a".to_vec()), (1, (extents,)), 0o644, (0, 0), time, [0; 0], (7, time), true, false);
    let pack = ((BlobHash::of(b"pack"), 1_000), ByteVec::from(vec![0; 16]), 0, 2, 2);
    let root = [vec![0xa2, 0], bytes(&[pack]), vec![1], bytes(&extents)].concat();
    let mut layer = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    layer.append_pax_extensions([("SCHILY.xattr.user.a", &b"b"[..]), ("uid", b"70000")]).unwrap();
    header.set_size(0);
    layer.append_data(&mut header, "long/".repeat(30) + ".wh.a", &[][..]).unwrap();
    header.set_entry_type(tar::EntryType::Symlink);
    layer.append_link(&mut header, "link", "../target").unwrap();
    let compose = "x-base: &base {restart: always, environment: [A=b]}
services:
  web:
    <<: *base
    image: a:${TAG:-1}
    command: sh -c 'echo \"$$A\"'
    ports: ['127.0.0.1:80-81:80-81/tcp']
    volumes: [data:/data, './folder:/etc/a:ro', {type: tmpfs, target: /run, tmpfs: {size: 1m}}]
    healthcheck: {test: [CMD, a], interval: 1m30s}
    depends_on: {job: {condition: service_completed_successfully}}
    deploy: {resources: {limits: {cpus: '0.5', memory: 1g}}}
    secrets: [key]
  job: {image: b, env_file: job.env, user: '1:2', networks: [back]}
  more: {extends: {service: job}}
volumes: {data: {}}
networks: {back: {internal: true}}
secrets: {key: {file: key}}
\0TAG='2'
export B=\"${TAG}\\n\" # c
";
    vec![
        ("tunnel", "link", bytes(&(0, [0; 0]))),
        ("tunnel", "beat", bytes(&BTreeMap::from([(0, serving)]))),
        ("packs", "listing", bytes(&entry)),
        ("packs", "root", root),
        ("layer", "entries", layer.into_inner().unwrap()),
        ("compose", "project", compose.into()),
    ]
}

fn compat_samples() -> [(&'static str, &'static [u8]); 4] {
    [
        ("airunner-json", br#"{"queue": "q", "jobParams": {"command": "a", "args": ["b"], "timeoutSeconds": "5"}}"#),
        ("airunner-grpc", b"\0\0\0\0\x03\x0a\x01q"),
        ("k1s-job", br#"{"id": "My Job", "type": "periodic", "executable": "/bin/true", "periodInSeconds": 30}"#),
        ("k1s-config", b"[server]\nport = 4567\n"),
    ]
}

/// A short log, its snapshot, and related requests and responses.
fn ledger_samples() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let (node, session) = (NodeKey([1; 32]), SessionId(1));
    let cron_job = CronKey { is_workflow: false, name: ServiceName::new("backup").unwrap(), node: None };
    let gap = Gap { first: Slot(101), last: Slot(109), count: 9, reason: GapReason::Missed };
    let claim = Claim {
        run: RunId([4; 16]),
        trigger: Trigger::Slot(Slot(110)),
        scheduled: Slot(110).wall(),
        revision: RevisionId { number: 1, hash: [1; 4] },
        overlap: Overlap::Skip,
        attempts_max: 3,
        on_node_loss: OnNodeLoss::Rerun,
        history_limit: 20,
    };
    let (cursor, upto, fence) = (Slot(100), Slot(110), Fence(4));
    let decide = Decide {
        cron_job: cron_job.clone(),
        session,
        cursor,
        gaps: vec![gap],
        claim: Some(claim),
        upto,
        edition: None,
    };
    let grant = |lease| Command::Grant { lease, to: Some(session), begin: Slot(100) };
    let end = RunEnd {
        status: RunStatus::Failure,
        at: Wall(111_000),
        code: Some(1),
        signal: None,
        error: Some("no".to_owned()),
        started: Some(Wall(110_050)),
    };
    let commands = [
        Command::Open { node, boot_id: 7, attempts: Vec::new() },
        grant(LeaseKey::Cron(cron_job.clone())),
        grant(LeaseKey::Singleton(cron_job.name.clone())),
        Command::Decide(decide.clone()),
        Command::Started { cron_job: cron_job.clone(), run: RunId([4; 16]), fence, at: Wall(110_100) },
        Command::Ended { cron_job: cron_job.clone(), run: RunId([4; 16]), fence, end, again: true },
        Command::RequestRun { cron_job: cron_job.clone(), request: [9; 16], at: Wall(111_000) },
    ];
    let log = commands.map(|command| Stamped { at: LedgerTime(5), command, wall: Wall(110_000) });
    let mut machine = Machine::default();
    for (before, stamped) in (0..).zip(&log) {
        machine.apply(before + 1, stamped);
    }
    let renew = Question::Renew { session, known: 3, wall: Wall(111_000), offer: None };
    vec![
        ("commands", "run", bytes(&log)),
        ("snapshot", "run", machine.freeze().encode()),
        ("ledger", "propose", bytes(&Question::Propose(Command::Decide(decide)))),
        ("ledger", "renew", bytes(&renew)),
        ("ledger", "renewed", bytes(&Answer::Renewed(Box::new(machine.update_for(&node, 0))))),
        ("ledger", "history", bytes(&Answer::History(machine.account(&cron_job)))),
        ("ledger", "happened", bytes(&Answer::Happened(machine.happened(0)))),
    ]
}

/// The first SWIM packet that a node sends to a newly connected node.
fn swim_samples() -> Option<Vec<u8>> {
    let (mut now, other) = (Mono::default(), NodeKey([1; 32]));
    let mut membership = Membership::new(NodeKey([2; 32]), 1, 1);
    membership.set_members(now, [other].into());
    membership.connect(now, other);
    membership.receive_hello(now, other, 1, 0, None);
    for _ in 0..100 {
        membership.tick(now);
        let swim = membership.take_outbox().into_iter().find_map(|(_, message)| match message {
            Message::Swim(bytes) => Some(bytes),
            _ => None,
        });
        if swim.is_some() {
            return swim;
        }
        now = now + Duration::from_millis(100);
    }
    None
}

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus")
}

fn names() -> Vec<&'static str> {
    ALL.iter().chain([&KEEPER]).map(|(name, _)| *name).collect()
}

#[test]
fn every_sample_makes_sense_to_its_decoder() {
    let samples = samples();
    for (name, word, bytes) in &samples {
        assert!(understands(name, bytes), "{name}/{word}");
        if std::env::var_os("NARUN_WRITE_CORPUS").is_some() {
            fs::create_dir_all(corpus().join(name)).unwrap();
            fs::write(corpus().join(name).join(word), bytes).unwrap();
        }
    }
    for name in names() {
        assert!(samples.iter().any(|(of, ..)| *of == name), "no sample for `{name}`");
    }
}

#[test]
fn the_corpus_is_replayed() {
    for name in names() {
        let files = fs::read_dir(corpus().join(name)).unwrap_or_else(|error| panic!("no corpus for `{name}`: {error}"));
        let read = files.map(|file| fs::read(file.unwrap().path()).unwrap());
        let made_sense = read.filter(|bytes| understands(name, bytes)).count();
        assert!(made_sense > 0, "nothing in the corpus of `{name}` is valid; regenerate it");
    }
}

#[test]
fn every_decoder_has_a_fuzz_target() {
    let targets = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/fuzz_targets");
    let mut found: Vec<String> = fs::read_dir(targets)
        .unwrap()
        .map(|file| file.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned())
        .collect();
    found.sort();
    let mut wanted = names();
    wanted.sort_unstable();
    assert_eq!(found, wanted);
}

proptest! {
    #[test]
    fn no_bytes_make_a_decoder_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        for name in names() {
            understands(name, &bytes);
        }
    }

    #[test]
    fn no_damage_makes_a_decoder_panic(
        which in any::<proptest::sample::Index>(),
        damage in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..6),
        cut in any::<proptest::sample::Index>(),
    ) {
        let samples = samples();
        let (name, _, mut bytes) = which.get(&samples).clone();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        understands(name, &bytes);
        bytes.truncate(cut.index(bytes.len()));
        understands(name, &bytes);
    }
}
