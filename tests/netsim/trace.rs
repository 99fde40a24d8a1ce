//! The trace of a world: a hash of all events, the last lines for debugging, and the results of the checks.
//!
//! Every interaction between a node and its world is recorded with its virtual time. Two runs of one seed must have the
//! same hash; otherwise the engine or the world is nondeterministic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

use crate::invariants::Check;

/// The number of lines that a failure prints: a few seconds of a small world.
const TAIL_LEN: usize = 400;

/// If set, every line is printed immediately.
const PRINT_VARIABLE: &str = "NARUN_SIM_TRACE";

/// The trace of one world; cheap to clone.
#[derive(Clone)]
pub(crate) struct Trace(Arc<Mutex<Inner>>);

struct Inner {
    start: Instant,
    hasher: blake3::Hasher,
    events: u64,
    tail: VecDeque<String>,
    print: bool,
    violations: Vec<Violation>,
    timeline: Vec<String>,
    counts: Counts,
}

/// How often each request has succeeded, each fault has struck, and each check had something to check, by name.
pub(crate) type Counts = BTreeMap<&'static str, u64>;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Violation {
    pub(crate) invariant: &'static str,
    pub(crate) what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

impl Trace {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Inner {
            start: Instant::now(),
            hasher: blake3::Hasher::new(),
            events: 0,
            tail: VecDeque::new(),
            print: std::env::var_os(PRINT_VARIABLE).is_some(),
            violations: Vec::new(),
            timeline: Vec::new(),
            counts: Counts::new(),
        })))
    }

    /// Records an event on `host`. `bytes` are hashed, and the line shows only their length.
    pub(crate) fn record(&self, host: &str, what: &str, bytes: &[u8]) {
        let mut inner = self.lock();
        let at = inner.start.elapsed().as_millis() as u64;
        inner.events += 1;
        inner.hasher.update(&at.to_le_bytes());
        for part in [host.as_bytes(), what.as_bytes(), bytes] {
            inner.hasher.update(&(part.len() as u64).to_le_bytes());
            inner.hasher.update(part);
        }
        let size = if bytes.is_empty() { String::new() } else { format!(" ({} B)", bytes.len()) };
        inner.line(format!("{:>4}.{:03} {host:<4} {what}{size}", at / 1000, at % 1000));
    }

    /// Records an invariant violation. The world fails at its next step.
    pub(crate) fn violated(&self, invariant: &'static str, what: &str) {
        let violation = Violation { invariant, what: what.to_owned() };
        self.note(&format!("VIOLATED {violation}"));
        self.lock().violations.push(violation);
    }

    /// Records the result of a check that had something to check.
    pub(crate) fn verdict(&self, check: Check, result: Result<(), String>) {
        self.count(check.text());
        if let Err(what) = result {
            self.violated(check.text(), &what);
        }
    }

    pub(crate) fn check(&self, check: Check, holds: bool, what: impl FnOnce() -> String) {
        self.verdict(check, if holds { Ok(()) } else { Err(what()) });
    }

    pub(crate) fn count(&self, name: &'static str) {
        *self.lock().counts.entry(name).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts.clone()
    }

    /// Records an event that also belongs to the timeline: an operation, a fault or a violation.
    pub(crate) fn note(&self, what: &str) {
        self.record("", what, &[]);
        let mut inner = self.lock();
        let line = format!("{:>8.3} {what}", inner.start.elapsed().as_secs_f64());
        inner.timeline.push(line);
    }

    pub(crate) fn timeline(&self) -> Vec<String> {
        self.lock().timeline.clone()
    }

    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    /// The hash of all events so far, and their number.
    pub(crate) fn digest(&self) -> (blake3::Hash, u64) {
        let inner = self.lock();
        (inner.hasher.finalize(), inner.events)
    }

    /// The last lines.
    pub(crate) fn tail(&self) -> String {
        let lines: Vec<String> = self.lock().tail.iter().cloned().collect();
        lines.join("\n")
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // There is only one thread, so poisoning means that a check panicked while recording. Its trace is still
        // needed.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Inner {
    fn line(&mut self, line: String) {
        if self.print {
            eprintln!("{line}");
        }
        if self.tail.len() == TAIL_LEN {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }
}
