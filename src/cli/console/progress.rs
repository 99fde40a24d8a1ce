//! A progress bar for transfers that take longer than a second, shown only on a terminal. Shell.

use std::io::{self, IsTerminal, Read};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Faster transfers show no bar.
const SHOW_AFTER: Duration = Duration::from_secs(1);

/// How often the bar is drawn.
const DRAWS_PER_SECOND: u8 = 10;

/// The progress of one upload.
#[derive(Clone)]
pub(crate) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// Tracks an upload of `len` bytes, labelled `name`.
    pub(crate) fn new(name: &str, len: u64) -> Self {
        let form = "{msg} [{wide_bar}] {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec}, {eta} left";
        Self::with_form(name, Some(len), form)
    }

    /// Tracks an upload whose length is not known.
    pub(crate) fn open_ended(name: &str) -> Self {
        Self::with_form(name, None, "{msg} {binary_bytes} {binary_bytes_per_sec}")
    }

    fn with_form(name: &str, len: Option<u64>, form: &str) -> Self {
        let bar = ProgressBar::with_draw_target(len, ProgressDrawTarget::hidden());
        if let Ok(style) = ProgressStyle::with_template(form) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_message(super::output::plain(name).into_owned());
        Self { bar }
    }

    /// Advances the bar by `bytes`.
    pub(crate) fn sent(&self, bytes: usize) {
        if self.bar.is_hidden() && self.bar.elapsed() > SHOW_AFTER && io::stderr().is_terminal() {
            self.bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SECOND));
        }
        self.bar.inc(bytes as u64);
    }

    /// A reader that advances the bar.
    pub(crate) fn reading(&self, reader: impl Read) -> impl Read {
        Counted(reader, self)
    }

    /// Returns once no bytes have been sent for `span`.
    pub(crate) async fn stalls_for(&self, span: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_secs(1);
        let (mut seen, mut still) = (self.bar.position(), Duration::ZERO);
        while still < span {
            tokio::time::sleep(POLL_INTERVAL).await;
            // Redraw: the rate and the remaining time change even while nothing is sent.
            self.sent(0);
            self.bar.tick();
            let before = std::mem::replace(&mut seen, self.bar.position());
            still = if seen == before { still + POLL_INTERVAL } else { Duration::ZERO };
        }
    }

    /// Clears the bar.
    pub(crate) fn done(&self) {
        self.bar.finish_and_clear();
    }
}

struct Counted<'a, R>(R, &'a Progress);

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).inspect(|len| self.1.sent(*len))
    }
}
