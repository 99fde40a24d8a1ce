//! The session server, on the node where the program runs. A shell.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use narun_core::ids::{InstanceId, RunId};
use narun_core::layout::Layout;
use narun_core::plan::Ended;
use narun_core::shell_error::ShellError;
use narun_engine::input::{Exec, Forward};
use narun_exec::ends::End;
use narun_exec::keeper::client::{Beside, KeeperClient};
use narun_exec::logs::Stream as Output;
use narun_exec::logs::events::{LogEvent, What, events};
use narun_exec::logs::growth::Growth;
use narun_exec::logs::happened::Happened;
use narun_exec::terminal;
use narun_sys::clock::now_ns;

use super::input::JobInput;
use super::present::Present;
use super::{Answer, Question, Typed, forward};
use crate::handle::NodeHandle;
use crate::logs::serve::{StreamError, read_frame};
use crate::logs::wire::encode;

/// How long a client may take to send its request.
const QUESTION_WITHIN: Duration = Duration::from_secs(5);

/// The maximum number of concurrent sessions. Each has a task and a few small buffers.
const SESSIONS_MAX: usize = 1_024;

/// How often a silent session sends a keepalive, to detect a client that has vanished.
const ALIVE_EVERY: Duration = Duration::from_secs(15);

/// How long to wait for a command's output after it exits. Its processes are gone by then, but a pipe may have been
/// passed to another process.
const LAST_OUTPUT_WITHIN: Duration = Duration::from_secs(1);

/// How much of a command's output is read at once: the default pipe capacity.
pub(super) const CHUNK_LEN: usize = 64 * 1024;

/// Serves sessions.
pub struct SessionServer {
    node: NodeHandle,
    keeper: KeeperClient,
    layout: Layout,
    growth: Growth,
    space: Semaphore,
    present: Mutex<Present>,
}

impl SessionServer {
    pub fn new(node: NodeHandle, keeper: KeeperClient, layout: Layout, growth: Growth) -> Self {
        Self { node, keeper, layout, growth, space: Semaphore::new(SESSIONS_MAX), present: Mutex::default() }
    }

    /// Serves one session until it ends or the client disconnects.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin) -> Result<(), StreamError> {
        let (mut reading, mut writing) = tokio::io::split(stream);
        let question = timeout(QUESTION_WITHIN, read_frame(&mut reading));
        let question: Question = question.await.map_err(|_| StreamError::Silent(QUESTION_WITHIN))??;
        let last = match self.space.try_acquire() {
            Err(_) => Answer::Refused(format!("too many sessions on this node: the limit is {SESSIONS_MAX}"), None),
            Ok(_place) => match question {
                Question::Attempt { instance, from, follow } => {
                    let log = self.layout.log_dir(&instance);
                    let events = events(log, from, follow.then(|| self.growth.clone()));
                    let keys = self.take_keys(reading, instance);
                    tokio::select! {
                        last = send_all(events, &mut writing) => last?,
                        gone = keys => return gone,
                    }
                }
                Question::Exec { instance, job, command, env, terminal, grant, user } => {
                    let exec = Exec { instance, job, command, env, terminal, grant, user };
                    self.exec(exec, reading, &mut writing).await?
                }
                Question::Forward { instance, port, grant } => {
                    match self.node.find_port(Forward { instance, port, grant }).await {
                        Ok(listener) => forward::carry(listener, reading, &mut writing).await?,
                        Err(refusal) => Answer::Refused(refusal.message, refusal.hint),
                    }
                }
                Question::Restart { instance } => match self.node.restart_instance(instance).await {
                    Ok(()) => Answer::End,
                    Err(refusal) => Answer::Refused(refusal.message, refusal.hint),
                },
            },
        };
        writing.write_all(&encode(&last)).await?;
        writing.shutdown().await?;
        Ok(())
    }

    /// Forwards input to a job's terminal or pipe, if it has one, until the client disconnects.
    async fn take_keys(
        &self,
        mut reading: impl AsyncRead + Send + Unpin,
        instance: InstanceId,
    ) -> Result<(), StreamError> {
        let person = AtTerminal::come(self, &instance);
        let mut input = JobInput::new(&self.keeper, &instance);
        loop {
            match read_frame(&mut reading).await {
                Ok(Typed::Input(bytes)) => {
                    if input.is_pipe().await || self.present().may_type(&instance, person.number, &bytes) {
                        input.write(&bytes).await;
                    }
                }
                // A terminal has no end of input: Ctrl-D is a key.
                Ok(Typed::InputEnd) => {
                    if input.is_pipe().await {
                        input.close(true);
                    }
                }
                Ok(Typed::InputLost) => self.keeper.end_input(instance.clone(), false),
                // A job keeps running without readers.
                Ok(Typed::NoReader(_)) => {}
                Ok(Typed::Resize(size)) => {
                    self.present().resize(&instance, person.number, size);
                    self.keeper.resize(instance.clone(), size);
                }
                Err(StreamError::Broken(_)) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn present(&self) -> MutexGuard<'_, Present> {
        self.present.lock()
    }

    async fn exec(
        &self,
        exec: Exec,
        reading: impl AsyncRead + Send + Unpin,
        writing: &mut (impl AsyncWrite + Unpin),
    ) -> Result<Answer, StreamError> {
        let plan = match self.node.plan_exec(exec).await {
            Ok(plan) => Box::new(plan),
            Err(refusal) => return Ok(Answer::Refused(refusal.message, refusal.hint)),
        };
        let run = plan.run;
        let Beside { ends, ended } = match self.keeper.run_beside(plan).await {
            Ok(beside) => beside,
            Err(error) => return Ok(Answer::Refused(error.to_string(), None)),
        };
        let mut running = Running { keeper: &self.keeper, run, is_over: false };
        let ends = ends.into_iter().map(|end| End::new(end).map(Arc::new)).collect::<io::Result<Vec<_>>>()?;
        let (input, outputs) = match &ends[..] {
            [terminal] => (Input::Terminal(terminal.clone()), vec![(terminal.clone(), Output::Stdout)]),
            [stdin, stdout, stderr] => {
                let outputs = vec![(stdout.clone(), Output::Stdout), (stderr.clone(), Output::Stderr)];
                (Input::Pipe(Some(stdin.clone())), outputs)
            }
            _ => {
                return Ok(Answer::Refused(
                    "the keeper did not return the command's input and output".to_owned(),
                    None,
                ));
            }
        };
        // The input is closed only once all references to it are dropped.
        drop(ends);
        let readers = Readers::default();
        let outputs = outputs.into_iter().map(|(end, stream)| {
            let is_gone = readers.of(stream).clone().cancelled_owned();
            chunks(end, stream).take_until(is_gone).boxed()
        });
        let outputs = stream::select_all(outputs);
        tokio::select! {
            outcome = show(outputs, ended, writing) => {
                running.is_over = true;
                outcome
            }
            gone = feed(reading, input, &readers) => gone.map(|()| Answer::End),
        }
    }
}

/// Keeps a client attached to a job's terminal until dropped.
struct AtTerminal<'a> {
    server: &'a SessionServer,
    instance: &'a InstanceId,
    number: u64,
}

impl<'a> AtTerminal<'a> {
    fn come(server: &'a SessionServer, instance: &'a InstanceId) -> Self {
        Self { server, instance, number: server.present().come() }
    }
}

impl Drop for AtTerminal<'_> {
    fn drop(&mut self) {
        let size = self.server.present().leave(self.instance, self.number);
        if let Some(size) = size {
            self.server.keeper.resize(self.instance.clone(), size);
        }
    }
}

/// Cancelled when the client stops reading one of a command's output streams, which is then closed.
#[derive(Default)]
struct Readers {
    stdout: CancellationToken,
    stderr: CancellationToken,
}

impl Readers {
    fn of(&self, stream: Output) -> &CancellationToken {
        if stream == Output::Stderr { &self.stderr } else { &self.stdout }
    }
}

/// Stops a running command when dropped, because its client may disconnect at any time.
struct Running<'a> {
    keeper: &'a KeeperClient,
    run: RunId,
    is_over: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.keeper.end_beside(self.run);
        }
    }
}

/// Where a command's input goes.
enum Input {
    Terminal(Arc<End>),
    /// `None` once the pipe is closed.
    Pipe(Option<Arc<End>>),
}

/// Forwards the client's input to a command until the client disconnects.
async fn feed(
    mut reading: impl AsyncRead + Send + Unpin,
    mut input: Input,
    readers: &Readers,
) -> Result<(), StreamError> {
    loop {
        match (read_frame(&mut reading).await, &mut input) {
            // Ignore write errors: the output side reports the command's exit.
            (Ok(Typed::Input(bytes)), Input::Terminal(end)) => drop(end.write(&bytes).await),
            (Ok(Typed::Input(bytes)), Input::Pipe(end)) => {
                if let Some(open) = end
                    && open.write(&bytes).await.is_err()
                {
                    *end = None;
                }
            }
            (Ok(Typed::InputEnd), Input::Pipe(end)) => *end = None,
            (Ok(Typed::Resize(size)), Input::Terminal(end)) => {
                if let Err(error) = terminal::resize(&**end, size) {
                    tracing::debug!(%error, "cannot change the size of a terminal");
                }
            }
            (Ok(Typed::NoReader(stream)), Input::Pipe(_)) => readers.of(stream).cancel(),
            (Ok(Typed::InputEnd | Typed::NoReader(_)), Input::Terminal(_))
            | (Ok(Typed::Resize(_)), Input::Pipe(_))
            | (Ok(Typed::InputLost), _) => {}
            (Err(StreamError::Broken(_)), _) => return Ok(()),
            (Err(error), _) => return Err(error),
        }
    }
}

/// Sends a command's output and exit status.
async fn show(
    mut outputs: impl Stream<Item = What> + Unpin,
    mut ended: oneshot::Receiver<Result<Ended, ShellError>>,
    writing: &mut (impl AsyncWrite + Unpin),
) -> Result<Answer, StreamError> {
    let (mut number, mut alive) = (0, alive());
    let mut event = |what| {
        number += 1;
        encode(&Answer::Event(LogEvent { number, at_ns: now_ns(), what }))
    };
    let (mut outcome, mut last_by) = (None, Instant::now());
    loop {
        tokio::select! {
            biased;
            what = outputs.next() => match what {
                Some(what) => writing.write_all(&event(what)).await?,
                None => break,
            },
            done = &mut ended, if outcome.is_none() => {
                (outcome, last_by) = (Some(done), Instant::now() + LAST_OUTPUT_WITHIN);
            }
            () = sleep_until(last_by), if outcome.is_some() => break,
            _ = alive.tick() => writing.write_all(&encode(&Answer::Alive)).await?,
        }
        writing.flush().await?;
    }
    let outcome = match outcome {
        Some(outcome) => outcome,
        None => ended.await,
    };
    match outcome {
        Ok(Ok(ended)) => {
            writing.write_all(&event(What::Happened(Happened::Ended(ended.code, ended.signal)))).await?;
            Ok(Answer::End)
        }
        Ok(Err(error)) => Ok(Answer::Refused(error.to_string(), None)),
        Err(_) => {
            let text = "this node's keeper exited, and the command with it";
            Ok(Answer::Refused(text.to_owned(), None))
        }
    }
}

/// The output read from a pipe or terminal.
fn chunks(end: Arc<End>, stream: Output) -> BoxStream<'static, What> {
    stream::unfold(end, move |end| async move {
        let mut buffer = vec![0; CHUNK_LEN];
        // At the end, a terminal returns an error and a pipe returns zero bytes.
        let len = end.read(&mut buffer).await.ok().filter(|len| *len > 0)?;
        buffer.truncate(len);
        Some((What::Output(stream, buffer), end))
    })
    .boxed()
}

/// Sends the events of a log.
async fn send_all(
    events: impl Stream<Item = io::Result<LogEvent>>,
    writing: &mut (impl AsyncWrite + Unpin),
) -> Result<Answer, StreamError> {
    let (mut events, mut alive) = (pin!(events), alive());
    loop {
        let answer = tokio::select! {
            event = events.next() => match event {
                Some(Ok(event)) => Answer::Event(event),
                Some(Err(error)) => return Ok(Answer::Refused(format!("cannot read its output: {error}"), None)),
                None => return Ok(Answer::End),
            },
            _ = alive.tick() => Answer::Alive,
        };
        writing.write_all(&encode(&answer)).await?;
        writing.flush().await?;
    }
}

pub(super) fn alive() -> Interval {
    let mut alive = interval_at(Instant::now() + ALIVE_EVERY, ALIVE_EVERY);
    alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    alive
}
