//! The trace of a world: a hash of all events, the last lines for debugging, and the invariant violations.
//!
//! Every interaction between a node and its world is recorded with its virtual time. Two runs of one seed must have the
//! same hash; otherwise the engine or the world is nondeterministic.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;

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
    violations: Vec<String>,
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
    pub(crate) fn violated(&self, invariant: &str, what: &str) {
        let text = format!("{invariant}: {what}");
        self.record("", &format!("VIOLATED {text}"), &[]);
        self.lock().violations.push(text);
    }

    pub(crate) fn violations(&self) -> Vec<String> {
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
