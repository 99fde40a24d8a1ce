//! Attaches to a program on any node: prints its output and forwards local input to it. Shell.

use std::cell::RefCell;
use std::io::{self, IsTerminal, Write};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use narun_client::sessions::{Come, FromProgram, Line, ToProgram};
use narun_client::wire::jobs::Job;
use narun_client::wire::sessions::{JobEvent, Told};
use narun_client::wire::states::JobState;
use narun_core::terminal::Size;

use super::escape::LogFilter;
use super::failure::Failure;
use super::output::{note, plain};
use super::own_terminal::{self, Leaving, Raw};
use super::screen_state::ScreenState;
use super::words;
use crate::jobs::run::EXIT_NARUN_FAILED;

/// A shell reports a command that was killed by a signal as this value plus the signal number.
const SIGNAL_BASE: i32 = 128;

/// The byte that Ctrl-C produces in raw mode.
const CTRL_C: u8 = 0x03;

/// How long after the end of a pipe the signal that has caused it may arrive.
const INTERRUPT_WITHIN: std::time::Duration = std::time::Duration::from_millis(50);

/// Capacity of the queue of control messages for the program's node. Keyboard input does not use this queue.
const TOLD_MAX: usize = 4;

/// Options for attaching to a program.
#[derive(Clone, Copy, Default)]
pub(crate) struct AttachOptions {
    /// The program has a terminal, and so does this command.
    pub(crate) has_terminal: bool,
    /// Forward this command's input to the program.
    pub(crate) takes_input: bool,
    /// The input is a pipe that exists only once the program has started.
    pub(crate) awaits_start: bool,
    /// The program stands for a local one: the session fails if its output is incomplete or has no reader.
    pub(crate) is_like_local: bool,
    /// The program keeps running without this command, so the user may detach.
    pub(crate) may_leave: bool,
    /// Print the program's standard output to standard error, for example to keep JSON output clean.
    pub(crate) all_to_stderr: bool,
    /// The stream starts with a replay of old output.
    pub(crate) begins_old: bool,
    /// Wait for the program to exit even if the local output has no reader.
    pub(crate) awaits_end: bool,
    /// Fail at the end if some of the output could not be read.
    pub(crate) requires_output: bool,
    /// The output is a log, not a screen: escape its control codes wherever it goes to a terminal.
    pub(crate) is_log: bool,
}

impl AttachOptions {
    /// The options for printing a job's stored output.
    pub(crate) fn for_logs() -> Self {
        Self { begins_old: true, requires_output: true, is_log: true, ..Self::default() }
    }
}

/// Prepares a program's output for the local standard output and standard error.
#[derive(Default)]
pub(crate) struct Printer {
    /// The terminal's state, if control codes are passed to a terminal.
    screen: Option<ScreenState>,
    /// For each local stream that shows a log on a terminal, standard output first.
    filters: [Option<LogFilter>; 2],
}

impl Printer {
    /// `is_log` selects escaping. `has_terminal` states that the output goes to a terminal, even if through a pipe.
    pub(crate) fn new(is_log: bool, has_terminal: bool) -> Self {
        let terminals = [io::stdout().is_terminal(), io::stderr().is_terminal()];
        Self {
            screen: (!is_log && (has_terminal || terminals[0])).then(ScreenState::default),
            filters: terminals.map(|is_terminal| (is_log && is_terminal).then(LogFilter::default)),
        }
    }

    /// Prints a chunk of output. `is_old` marks replayed output.
    pub(crate) fn print(&mut self, bytes: &[u8], is_stdout: bool, is_old: bool) -> Result<(), Failure> {
        match (&mut self.filters[usize::from(!is_stdout)], &mut self.screen) {
            (Some(filter), _) => write(&filter.push(bytes), is_stdout),
            (None, Some(screen)) => write(&screen.pass(bytes, is_old), is_stdout),
            (None, None) => write(bytes, is_stdout),
        }
    }

    /// Prints what is pending, and restores the terminal.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        for (filter, is_stdout) in self.filters.iter_mut().zip([true, false]) {
            filter.as_mut().map_or(Ok(()), |filter| write(&filter.finish(), is_stdout))?;
        }
        self.screen.as_mut().map_or(Ok(()), |screen| write(&screen.undone(), true))
    }
}

/// Why the session ended.
pub(crate) enum End {
    /// The command exited, with its exit code or signal.
    Command(Option<i32>, Option<i32>),
    /// The job's state at the end of its output.
    Job(Box<Job>),
    /// The user detached.
    Left,
    /// The user pressed Ctrl-C before the program started.
    Interrupted,
}

/// State shared between the output loop and the input loop.
struct Between {
    printer: RefCell<Printer>,
    has_started: watch::Sender<bool>,
    tell: mpsc::Sender<Told>,
}

/// Stays attached until the program exits or the user detaches.
pub(crate) async fn stay_attached(line: Line, attach_options: AttachOptions) -> Result<End, Failure> {
    let Line { from, mut to } = line;
    let raw = if attach_options.has_terminal { Raw::begin() } else { None };
    let is_raw = raw.is_some();
    let (tell, told) = mpsc::channel(TOLD_MAX);
    let printer = Printer::new(attach_options.is_log, attach_options.has_terminal).into();
    let between = Between { printer, has_started: watch::Sender::new(false), tell };
    let ended = tokio::select! {
        shown = show(from, attach_options, is_raw, &between) => shown,
        left = type_in(&mut to, attach_options, told, &between) => left,
        () = told_to_end(), if is_raw => {
            Err(Failure::Ended(u8::try_from(SIGNAL_BASE + libc::SIGTERM).unwrap_or(1)))
        }
    };
    // The reader may have exited.
    let _ = between.printer.borrow_mut().finish();
    drop(raw);
    if is_raw && matches!(ended, Ok(End::Left | End::Interrupted)) {
        note("");
    }
    ended
}

/// Waits for SIGTERM or SIGHUP, so that the terminal can be restored before this command exits.
async fn told_to_end() {
    let (Ok(mut term), Ok(mut hangup)) = (signal(SignalKind::terminate()), signal(SignalKind::hangup())) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Prints the program's output and handles its events.
async fn show(
    mut from: FromProgram,
    attach_options: AttachOptions,
    is_raw: bool,
    between: &Between,
) -> Result<End, Failure> {
    let say = |text: String| match is_raw {
        // In raw mode, a line feed does not return the cursor to the first column.
        true => drop(write(format!("\r\nnarun: {}\r\n", plain(&text)).as_bytes(), false)),
        false => note(format!("narun: {text}")),
    };
    let mut is_old = attach_options.begins_old;
    let (mut has_reader, mut has_gap, mut is_missing) = ([true; 2], false, false);
    let mut last = None;
    loop {
        let come = match from.next().await {
            Ok(Some(come)) => come,
            Ok(None) => break,
            // The final event was already received.
            Err(_) if last.is_some() => break,
            Err(broken) => return Err(broken.into()),
        };
        match come {
            Come::Output(3, text) => say(String::from_utf8_lossy(&text).trim_end().to_owned()),
            Come::Output(stream, bytes) => {
                between.has_started.send_replace(true);
                let reader = &mut has_reader[usize::from(stream == 2)];
                if !*reader {
                    continue;
                }
                let is_stdout = stream == 1 && !attach_options.all_to_stderr;
                match between.printer.borrow_mut().print(&bytes, is_stdout, is_old) {
                    Err(Failure::NoReader) if attach_options.awaits_end && !attach_options.is_like_local => {
                        *reader = false;
                        // The output stream reports the program's exit.
                        let _ = between.tell.try_send(Told::NoReader { stream });
                    }
                    written => written?,
                }
            }
            Come::Event(event) => match *event {
                JobEvent::End { exit_code, signal, .. } => last = Some(End::Command(exit_code, signal)),
                JobEvent::Job { job } if has_gap && attach_options.awaits_end && job.state == JobState::Succeeded => {
                    return Err(Failure::Said {
                        code: EXIT_NARUN_FAILED,
                        message: "the job succeeded, but the output shown is incomplete: it was not read fast enough"
                            .to_owned(),
                        hint: Some(
                            "write large output to a file, or use `narun exec`, which blocks until the output is read"
                                .to_owned(),
                        ),
                    });
                }
                JobEvent::Job { job }
                    if is_missing && attach_options.is_like_local && job.state == JobState::Succeeded =>
                {
                    return Err(Failure::Said {
                        code: EXIT_NARUN_FAILED,
                        message: "the job succeeded, but some of its output could not be read".to_owned(),
                        hint: Some(format!("try `narun job logs {}` later", words::short(&job.job_id))),
                    });
                }
                JobEvent::Job { job } if is_missing && attach_options.requires_output => {
                    let id = words::short(&job.job_id);
                    return Err(Failure::failed(format!("cannot read all output of job {id}")));
                }
                JobEvent::Job { job } => return Ok(End::Job(job)),
                JobEvent::Live => {
                    is_old = false;
                    if let Some(size) =
                        own_terminal::size().filter(|_| attach_options.begins_old && attach_options.has_terminal)
                    {
                        // Full-screen programs redraw when the terminal size changes.
                        for rows in [size.rows.saturating_sub(1).max(1), size.rows] {
                            let _ = between.tell.try_send(Told::Resize { columns: size.columns, rows });
                        }
                    }
                }
                JobEvent::Notice { message, output_missing } => {
                    is_missing |= output_missing;
                    say(message);
                }
                JobEvent::Missed { events, .. } => {
                    has_gap = true;
                    say(format!("some output was lost ({events} events): the log was full"));
                }
                JobEvent::Refused { message, hint } => {
                    return Err(Failure::Said { code: 1, message, hint });
                }
                JobEvent::Start { .. } => drop(between.has_started.send_replace(true)),
                JobEvent::Resize { .. } | JobEvent::Output { .. } | JobEvent::Screen { .. } => {}
            },
        }
    }
    last.ok_or_else(|| Failure::failed("lost the connection to the node"))
}

fn write(bytes: &[u8], is_stdout: bool) -> Result<(), Failure> {
    let written = match is_stdout {
        true => {
            let mut stdout = io::stdout().lock();
            stdout.write_all(bytes).and_then(|()| stdout.flush())
        }
        false => io::stderr().lock().write_all(bytes),
    };
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::NoReader,
        _ => Failure::failed(format!("cannot write the output: {error}")),
    })
}

/// Forwards input to the program until the user detaches.
async fn type_in(
    to: &mut ToProgram,
    attach_options: AttachOptions,
    mut told: mpsc::Receiver<Told>,
    between: &Between,
) -> Result<End, Failure> {
    let mut resized = signal(SignalKind::window_change()).ok().filter(|_| attach_options.has_terminal);
    if attach_options.has_terminal {
        // The program may have been started with a different size.
        resize(to, own_terminal::size()).await;
    }
    let mut interrupt = attach_options.awaits_start.then(|| signal(SignalKind::interrupt()).ok()).flatten();
    if attach_options.awaits_start {
        drop(between.has_started.subscribe().wait_for(|has_started| *has_started).await);
    }
    let mut keys = attach_options.takes_input.then(own_terminal::input);
    let mut leaving = Leaving::default();
    loop {
        let next_key = async {
            match &mut keys {
                Some(keys) => keys.recv().await,
                None => std::future::pending().await,
            }
        };
        let next_size = async {
            match &mut resized {
                Some(resized) => drop(resized.recv().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            typed = next_key => match typed {
                Some(typed) => {
                    if attach_options.may_leave && leaving.is_asked(&typed, std::time::Instant::now()) {
                        return Ok(End::Left);
                    }
                    if attach_options.has_terminal && attach_options.awaits_end && !*between.has_started.borrow() && typed.contains(&CTRL_C) {
                        return Ok(End::Interrupted);
                    }
                    // The output stream reports the program's exit.
                    if to.write(typed).await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
                None => {
                    keys = None;
                    // Ctrl-C also ends the writer of a pipeline, whose output is then incomplete.
                    if let Some(interrupt) = &mut interrupt
                        && tokio::time::timeout(INTERRUPT_WITHIN, interrupt.recv()).await.is_ok()
                    {
                        continue;
                    }
                    let _ = to.tell(&Told::Eof).await;
                }
            },
            Some(told) = told.recv() => drop(to.tell(&told).await),
            () = next_size => resize(to, own_terminal::size()).await,
        }
    }
}

async fn resize(to: &mut ToProgram, size: Option<Size>) {
    if let Some(Size { columns, rows }) = size {
        // The output stream reports the program's exit.
        let _ = to.tell(&Told::Resize { columns, rows }).await;
    }
}

/// The exit code of a program, by shell convention.
pub(crate) fn exit_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    let code = signal.map_or(code.unwrap_or(1), |signal| SIGNAL_BASE + signal);
    u8::try_from(code).unwrap_or(u8::MAX)
}
