//! Tests of copies on a real disk: what is stored reads like the original, also after cuts and crashes.

use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;

use narun_core::ids::{InstanceId, NodeKey, RunId};
use narun_exec::logs::blocks::Block;
use narun_exec::logs::events::{EventReader, From, LogEvent, What};
use narun_exec::logs::happened::Happened;
use narun_exec::logs::writer::LogWriter;
use narun_exec::logs::{LogReader, Stream, UNREDACTED_NAME, segment_name, segments};

use super::rules::Budget;
use super::send::{Next, next_block};
use super::store::{Group, Store, dir_of};
use super::wire::Append;
use crate::logs::parse_instance;

const RUN: RunId = RunId([1; 16]);
const SOURCE: NodeKey = NodeKey([2; 32]);

/// One log and its copy.
struct Pair {
    dir: tempfile::TempDir,
    writer: LogWriter,
    store: Store,
}

fn instance() -> InstanceId {
    parse_instance("web-0").unwrap()
}

fn events_in(dir: PathBuf) -> Vec<LogEvent> {
    let mut reader = EventReader::open(&dir, From::default());
    std::iter::from_fn(|| Some(reader.next_events().unwrap()).filter(|events| !events.is_empty())).flatten().collect()
}

impl Pair {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (writer, store) =
            (LogWriter::open(&dir.path().join("log")).unwrap(), Store::open(&dir.path().join("copies")));
        Self { dir, writer, store }
    }

    fn original(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    fn copy(&self) -> PathBuf {
        dir_of(&self.dir.path().join("copies"), SOURCE).join(instance().to_string())
    }

    fn restart(&mut self) {
        self.store = Store::open(&self.dir.path().join("copies"));
    }

    /// Copies what is new, and returns the number of blocks.
    fn send(&mut self, own: u64) -> usize {
        std::iter::from_fn(|| {
            let after = self.store.end(SOURCE, instance());
            let block = Block::of_log(&self.original(), after).unwrap()?;
            let budget = Some(Budget { own, jobs: None });
            self.store.append(SOURCE, Append { instance: instance(), after, block, budget }).unwrap();
            self.store.trim(&Group::Service(instance().service), own).ok()
        })
        .count()
    }

    fn len_of_copy(&self) -> u64 {
        fs::read_dir(self.copy()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_copy_reads_like_its_original_whenever_the_holder_crashes(
        writes in prop::collection::vec(("[ab\n]{1,40}", any::<bool>(), 0..4, 1..60u64), 1..30),
    ) {
        let mut pair = Pair::new();
        pair.writer.note(RUN, &Happened::Started(7));
        for (text, is_stderr, then, torn) in writes {
            pair.writer.append(RUN, if is_stderr { Stream::Stderr } else { Stream::Stdout }, text.as_bytes());
            if then > 0 {
                pair.send(1 << 20);
            }
            if then == 3 {
                let newest = pair.copy().join(segment_name(*segments(&pair.copy()).unwrap().last().unwrap()));
                let file = fs::File::options().write(true).open(newest).unwrap();
                file.set_len(file.metadata().unwrap().len().saturating_sub(torn)).unwrap();
                pair.restart();
            }
        }
        pair.writer.note(RUN, &Happened::Ended(Some(0), None));
        pair.send(1 << 20);
        let lines = |dir: PathBuf| LogReader::open(&dir).read_all().unwrap();
        prop_assert_eq!(lines(pair.copy()), lines(pair.original()));
        prop_assert_eq!(events_in(pair.copy()), events_in(pair.original()));
        prop_assert!(pair.store.end(SOURCE, instance()).unwrap().has_ended);
    }
}

#[test]
fn a_copy_keeps_its_newest_lines_within_the_budget_and_marks_the_others() {
    let (mut pair, budget) = (Pair::new(), 128 << 10);
    for number in 0..10_000u32 {
        pair.writer.append(RUN, Stream::Stdout, format!("{}\n", blake3::hash(&number.to_le_bytes())).as_bytes());
        if number % 100 == 99 {
            pair.send(budget);
        }
    }
    assert!((budget / 2..=budget).contains(&pair.len_of_copy()), "{}", pair.len_of_copy());
    let lines = LogReader::open(&pair.copy()).read_all().unwrap();
    assert!(LogReader::open(&pair.original()).read_all().unwrap().ends_with(&lines));
    assert_eq!(events_in(pair.copy())[0].what, What::Missed(lines[0].seq - 1));
}

#[test]
fn a_copy_that_was_displaced_is_not_sent_again() {
    let mut pair = Pair::new();
    pair.writer.append(RUN, Stream::Stdout, b"old\n");
    assert_eq!(pair.send(0), 1);

    pair.restart();

    assert_eq!(pair.send(0), 0);
    assert_eq!(events_in(pair.copy()).pop().unwrap().what, What::Missed(1));
    pair.writer.append(RUN, Stream::Stdout, b"new\n");
    pair.send(1 << 20);
    let [line] = LogReader::open(&pair.copy()).read_all().unwrap().try_into().unwrap();
    assert_eq!((line.seq, line.bytes), (2, b"new".to_vec()));
}

#[test]
fn a_block_is_stored_only_at_the_end_that_its_sender_knew() {
    let mut pair = Pair::new();
    pair.writer.append(RUN, Stream::Stdout, b"once\n");
    let block = Block::of_log(&pair.original(), None).unwrap().unwrap();
    let append = Append { instance: instance(), after: None, block, budget: None };
    pair.store.append(SOURCE, append.clone()).unwrap();
    assert!(pair.store.append(SOURCE, append).is_err());
    assert_eq!(LogReader::open(&pair.copy()).read_all().unwrap().len(), 1);
}

#[test]
fn an_unredacted_log_is_copied_only_on_request_even_if_it_has_a_copy() {
    let mut pair = Pair::new();
    pair.writer.append(RUN, Stream::Stdout, b"redacted\n");
    assert!(matches!(next_block(&pair.original(), None, false), Ok(Next::Block(_))));
    pair.send(1 << 20);

    fs::write(pair.original().join(UNREDACTED_NAME), "").unwrap();
    pair.writer.append(RUN, Stream::Stdout, b"secret\n");

    for end in [None, pair.store.end(SOURCE, instance())] {
        assert!(matches!(next_block(&pair.original(), end, false), Ok(Next::Withheld)));
        assert!(matches!(next_block(&pair.original(), end, true), Ok(Next::Block(_))));
    }
}
