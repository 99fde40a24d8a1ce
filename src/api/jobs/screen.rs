//! Server-side terminal emulation for clients that cannot interpret escape sequences, such as browsers. Wiring around
//! `avt`.
//!
//! Output is fed to the emulator as it arrives, and sent as frames: the changed rows, the rows that scrolled off the
//! top, and the cursor. The frame rate is bounded, however much a program writes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use avt::{Cell, Color, Observation, Observer, Row, Terminal};
use tokio::time::{Instant, sleep_until};

use narun_client::wire::sessions::{JobEvent, Screen, Span};
use narun_core::terminal::Size;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::happened::Happened;

/// Minimum time between two frames, about one display refresh.
const PAUSE: Duration = Duration::from_millis(16);

/// Maximum number of scrolled-off rows per frame. Older rows are dropped.
const LEFT_MAX: usize = 2_000;

/// Maximum number of columns and of rows. Each cell takes memory, and no screen is larger.
const SIDE_MAX: u16 = 1_000;

/// Maximum length of a UTF-8 character, which bounds the incomplete tail of a chunk.
const CHARACTER_LEN_MAX: usize = 4;

/// The emulated screen of one client.
pub(crate) struct Drawn {
    /// `None` if the client interprets the output itself.
    picture: Option<Picture>,
    /// When the next frame is due; `None` if nothing has changed.
    due: Option<Instant>,
    last: Instant,
}

impl Drawn {
    pub(crate) fn new(is_wanted: bool) -> Self {
        Self { picture: is_wanted.then(Picture::new), due: None, last: Instant::now() }
    }

    /// Feeds an event to the emulator. Returns true if a later frame will show it.
    pub(crate) fn takes(&mut self, event: &LogEvent) -> bool {
        let Some(picture) = &mut self.picture else { return false };
        match &event.what {
            What::Output(_, bytes) => picture.write(bytes),
            What::Happened(Happened::Resized(size)) => picture.resize(*size),
            _ => return false,
        }
        self.due.get_or_insert((self.last + PAUSE).max(Instant::now()));
        true
    }

    pub(crate) fn resize(&mut self, size: Size) {
        if let Some(picture) = &mut self.picture {
            picture.resize(size);
            self.due.get_or_insert((self.last + PAUSE).max(Instant::now()));
        }
    }

    /// Waits for the next frame.
    pub(crate) async fn next(&mut self) -> JobEvent {
        loop {
            match self.due {
                Some(due) => sleep_until(due).await,
                None => std::future::pending().await,
            }
            if let Some(event) = self.rest() {
                return event;
            }
        }
    }

    /// Returns the pending frame immediately, so that it precedes another event.
    pub(crate) fn rest(&mut self) -> Option<JobEvent> {
        self.due.take()?;
        self.last = Instant::now();
        self.picture.as_mut().map(|picture| JobEvent::Screen { screen: Box::new(picture.take()) })
    }
}

struct Picture {
    terminal: Terminal,
    changes: Changes,
    /// The bytes of an incomplete character.
    rest: Vec<u8>,
}

/// Changes since the last frame.
#[derive(Default)]
struct Changes {
    rows: Vec<bool>,
    left: VecDeque<Vec<Span>>,
}

impl Observer for &mut Changes {
    type Output = ();

    fn resized(&mut self, _: usize, rows: usize) {
        self.rows = vec![true; rows];
    }

    fn dirty(&mut self, rows: std::ops::Range<usize>) {
        self.rows[rows].fill(true);
    }

    fn evicted(&mut self, _: &mut Observation<'_>, row: &Row) {
        if self.left.len() >= LEFT_MAX {
            self.left.pop_front();
        }
        self.left.push_back(spans(row));
    }

    fn end(&mut self, _: &mut Observation<'_>) {}
}

impl Picture {
    fn new() -> Self {
        let Size { columns, rows } = Size::default();
        let terminal = Terminal::new(columns.into(), rows.into()).expect("the usual size is a size");
        Self { terminal, changes: Changes { rows: vec![true; rows.into()], left: VecDeque::new() }, rest: Vec::new() }
    }

    fn write(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
        // A character may be split across chunks.
        let whole = match std::str::from_utf8(&self.rest) {
            Err(error) if error.error_len().is_none() && self.rest.len() - error.valid_up_to() < CHARACTER_LEN_MAX => {
                error.valid_up_to()
            }
            _ => self.rest.len(),
        };
        let text = String::from_utf8_lossy(&self.rest[..whole]);
        self.terminal.feed_with(&*text, &mut self.changes);
        self.rest.drain(..whole);
    }

    fn resize(&mut self, Size { columns, rows }: Size) {
        let (columns, rows) = (columns.min(SIDE_MAX), rows.min(SIDE_MAX));
        self.terminal.resize_with(columns.into(), rows.into(), &mut self.changes);
    }

    fn take(&mut self) -> Screen {
        let short = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
        let (columns, rows) = self.terminal.size();
        let screen = self.terminal.screen();
        let changed = self.changes.rows.iter().enumerate().filter(|(_, is_changed)| **is_changed);
        let changed: BTreeMap<u16, Vec<Span>> =
            changed.filter_map(|(row, _)| Some((short(row), spans(screen.row(row)?)))).collect();
        self.changes.rows.fill(false);
        Screen {
            columns: short(columns),
            rows: short(rows),
            changed,
            left: std::mem::take(&mut self.changes.left).into(),
            cursor: self.terminal.cursor().position().map(|(column, row)| [short(column), short(row)]),
            application_keys: self.terminal.cursor_key_app_mode(),
            bracketed_paste: self.terminal.bracketed_paste_mode(),
        }
    }
}

/// Splits a row into spans of equal style.
fn spans(row: &Row) -> Vec<Span> {
    let differ = |one: &Cell, other: &Cell| one.pen() != other.pen() || one.width() != other.width();
    let mut spans: Vec<Span> = row.chunks(differ).map(|cells| span(&cells)).collect();
    if let Some(last) = spans.last_mut().filter(|last| last.background.is_none() && last.style.is_none()) {
        last.text.truncate(last.text.trim_end_matches(' ').len());
        if last.text.is_empty() {
            spans.pop();
        }
    }
    spans
}

fn span(cells: &[Cell]) -> Span {
    let text = cells.iter().map(Cell::char).collect();
    let Some(first) = cells.first() else { return Span { text, ..Span::default() } };
    let pen = first.pen();
    let words = [
        ("bold", pen.is_bold()),
        ("faint", pen.is_faint()),
        ("italic", pen.is_italic()),
        ("underline", pen.is_underline()),
        ("strike", pen.is_strikethrough()),
        ("inverse", pen.is_inverse()),
        ("wide", first.width() == 2),
    ];
    let words: Vec<&str> = words.into_iter().filter(|(_, is_so)| *is_so).map(|(word, _)| word).collect();
    Span {
        text,
        color: pen.foreground().map(color),
        background: pen.background().map(color),
        style: (!words.is_empty()).then(|| words.join(" ")),
    }
}

fn color(color: Color) -> String {
    match color {
        Color::Indexed(number) => number.to_string(),
        Color::RGB(rgb) => format!("#{:02x}{:02x}{:02x}", rgb.r, rgb.g, rgb.b),
    }
}

#[cfg(test)]
mod tests {
    use narun_exec::logs::Stream;

    use super::*;

    fn output(bytes: &[u8]) -> LogEvent {
        LogEvent { number: 1, at_ns: 1, what: What::Output(Stream::Stdout, bytes.to_vec()) }
    }

    fn screen(drawn: &mut Drawn) -> Screen {
        match drawn.rest() {
            Some(JobEvent::Screen { screen }) => *screen,
            other => panic!("no picture: {other:?}"),
        }
    }

    fn text(spans: &[Span]) -> String {
        spans.iter().map(|span| span.text.as_str()).collect()
    }

    #[test]
    fn pictures_tell_what_has_changed() {
        let mut drawn = Drawn::new(true);
        assert!(drawn.takes(&output("10 %\r20 % \u{1b}[1;31mgr\u{fc}".as_bytes())));
        assert!(
            drawn.takes(&output(&"\u{df}e\u{1b}[0m".as_bytes()[..1]))
                && drawn.takes(&output(&"\u{df}e".as_bytes()[1..]))
        );
        let first = screen(&mut drawn);
        assert_eq!((first.columns, first.rows, first.changed.len()), (80, 24, 24));
        assert_eq!(text(&first.changed[&0]), "20 % gr\u{fc}\u{df}e");
        let red = &first.changed[&0][1];
        assert_eq!((red.color.as_deref(), red.style.as_deref()), (Some("1"), Some("bold")));
        assert!(drawn.rest().is_none(), "nothing has changed");
        drawn.takes(&output(b"\r\nnext"));
        let second = screen(&mut drawn);
        assert_eq!(second.changed.keys().copied().collect::<Vec<_>>(), [1]);
        assert_eq!(second.cursor, Some([4, 1]));
    }

    #[test]
    fn scrolled_rows_are_sent_up_to_a_limit() {
        let mut drawn = Drawn::new(true);
        let lines: String = (0..LEFT_MAX + 100).map(|number| format!("line {number}\r\n")).collect();
        drawn.takes(&output(lines.as_bytes()));
        let told = screen(&mut drawn);
        assert_eq!(told.left.len(), LEFT_MAX);
        assert_eq!(text(told.left.last().unwrap()), format!("line {}", LEFT_MAX + 100 - 24));
        assert_eq!(text(&told.changed[&22]), format!("line {}", LEFT_MAX + 99));
    }

    #[test]
    fn a_screen_has_the_size_of_its_terminal() {
        let mut drawn = Drawn::new(true);
        let what = What::Happened(Happened::Resized(Size { columns: 20, rows: 5 }));
        drawn.takes(&LogEvent { number: 1, at_ns: 1, what });
        let told = screen(&mut drawn);
        assert_eq!((told.columns, told.rows, told.changed.len()), (20, 5, 5));
        assert!(!Drawn::new(false).takes(&output(b"a")), "a client that interprets the output gets it unchanged");
    }
}
