//! Follows a job across all its attempts and nodes. A shell.
//!
//! The ledger identifies the node of each attempt, and that node's log provides the events. A client thus receives
//! output as soon as it is written, and also learns that a job has ended when its node is gone.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use narun_client::wire::sessions::JobEvents;
use narun_core::ids::{InstanceId, NodeKey, job_service};
use narun_core::refusal::RefusalCode;
use narun_core::shell_error::ShellError;
use narun_engine::view::{NodeStatus, name_of};
use narun_exec::logs::events::{From, LogEvent, What};
use narun_exec::logs::happened::Happened;
use narun_ledger::job::{Job, Watched};
use narun_ledger::question::Question;
use narun_ledger::raft::AWAITED_WITHIN;
use narun_node::logs::copies::CopiedEvents;
use narun_node::sessions::{Answer, Question as Ask, Session, SessionBackend, Typed};

use crate::jobs::lookup::{find, revision_of, waits_for};
use crate::state::ApiState;

/// Maximum number of events buffered for a slow reader.
const EVENTS_MAX: usize = 16;

/// Pause before retrying a node that did not respond, or the ledger.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// How long a job may be queued before the client gets the reason. Longer than nodes take to report what they can run.
const WAITS_SILENTLY: Duration = Duration::from_secs(2);

/// Number of nodes queried concurrently for the log of an earlier attempt.
const ASKED_AT_ONCE: usize = 16;

/// An update about a followed job.
pub(crate) enum Heard {
    /// An event of an attempt.
    Event(u32, LogEvent),
    /// A notice for the user.
    Notice(String),
    /// A notice that output cannot be read.
    OutputMissing(String),
    /// The following events are live.
    Live,
    /// The job's state; the last update.
    Over(Box<Job>),
}

/// Follows a job until dropped.
pub(crate) struct Followed {
    heard: mpsc::Receiver<Heard>,
    _task: JoinSet<()>,
}

impl Followed {
    /// Starts following a job. Input from `keys` goes to the running attempt.
    pub(crate) fn begin(state: ApiState, job: Job, wanted: JobEvents, keys: mpsc::Receiver<Typed>) -> Self {
        let (tell, heard) = mpsc::channel(EVENTS_MAX);
        let is_piped = revision_of(&job.new.body).is_ok_and(|it| it.one_off.is_some_and(|it| it.takes_input));
        let mut follower = Follower { state, job, wanted, tell, keys, is_piped, resumption: None };
        let mut running = JoinSet::new();
        running.spawn(async move {
            if let Err(Stop::Forgotten) = follower.run().await {
                let text = "the job has finished, and its record is no longer kept";
                // The client may have disconnected.
                let _ = follower.tell(Heard::Notice(text.to_owned())).await;
            }
        });
        Self { heard, _task: running }
    }

    /// The next update.
    pub(crate) async fn next(&mut self) -> Option<Heard> {
        self.heard.recv().await
    }
}

struct Follower {
    state: ApiState,
    /// The last known state of the job.
    job: Job,
    wanted: JobEvents,
    tell: mpsc::Sender<Heard>,
    keys: mpsc::Receiver<Typed>,
    /// Whether the job reads a pipe.
    is_piped: bool,
    /// What the next session must be told about the input that the last one has carried.
    resumption: Option<Typed>,
}

/// Why following stopped.
enum Stop {
    /// The client has disconnected.
    NobodyListens,
    /// The ledger has dropped the job.
    Forgotten,
}

/// The result of following an attempt on its node.
enum Look {
    /// All events were delivered.
    Whole,
    /// Events after this number may be missing.
    Until(u64),
}

impl Follower {
    async fn run(&mut self) -> Result<(), Stop> {
        let first = if self.wanted.tail.is_some() { self.job.run.attempt } else { 1 };
        let mut attempt = self.wanted.attempt.or(self.wanted.first_attempt).unwrap_or(first).max(1);
        let JobEvents { after, since_ns, tail, .. } = self.wanted;
        let mut from = From { after, since_ns, tail };
        while self.has_started(attempt).await? {
            self.show(attempt, from).await?;
            if self.wanted.attempt.is_some() {
                break;
            }
            attempt += 1;
            (from.after, from.tail) = (0, None);
        }
        if self.wanted.follow {
            while self.wanted.attempt.is_none() && self.job.run.end.is_none() {
                self.await_change().await?;
            }
        }
        self.tell(Heard::Over(Box::new(self.job.clone()))).await
    }

    async fn tell(&self, heard: Heard) -> Result<(), Stop> {
        self.tell.send(heard).await.map_err(|_| Stop::NobodyListens)
    }

    /// Whether the attempt exists. When following, waits for it until the job has finished.
    async fn has_started(&mut self, attempt: u32) -> Result<bool, Stop> {
        let mut told = None;
        loop {
            if self.job.run.attempt >= attempt {
                return Ok(true);
            }
            if !self.wanted.follow || self.job.run.end.is_some() {
                return Ok(false);
            }
            let known = self.job.clone();
            let change = changed(&self.state, &known);
            // Most jobs are assigned immediately.
            let patience = tokio::time::sleep(WAITS_SILENTLY);
            self.job = tokio::select! {
                job = change => job?,
                () = patience => {
                    let why = waits_for(&self.state, &known).await;
                    if let Some(why) = why.filter(|why| told.as_ref() != Some(why)) {
                        self.tell(Heard::Notice(format!("the job is waiting for {why}"))).await?;
                        told = Some(why);
                    }
                    changed(&self.state, &known).await?
                }
                () = self.tell.closed() => return Err(Stop::NobodyListens),
            };
        }
    }

    /// Waits until the job changes in the ledger, or for a timeout.
    async fn await_change(&mut self) -> Result<(), Stop> {
        self.job = changed(&self.state, &self.job).await?;
        Ok(())
    }

    /// The node of an attempt, if the ledger still records it.
    fn node_of(&self, attempt: u32) -> Option<NodeKey> {
        self.job.run.node.filter(|_| self.job.run.attempt == attempt)
    }

    fn instance(&self, attempt: u32) -> InstanceId {
        InstanceId { service: job_service(self.job.run.id), index: attempt - 1 }
    }

    fn question(&self, attempt: u32, from: From, follow: bool) -> Ask {
        Ask::Attempt { instance: self.instance(attempt), from, follow }
    }

    /// Sends the events of an attempt; when following, until the attempt ends.
    async fn show(&mut self, attempt: u32, mut from: From) -> Result<(), Stop> {
        let mut was_reported = false;
        while let Some(node) = self.node_of(attempt).filter(|_| self.wanted.follow && self.job.run.end.is_none()) {
            match self.look(attempt, node, from).await? {
                Ok(Look::Whole) => return Ok(()),
                Ok(Look::Until(number)) => from.after = from.after.max(number),
                Err(why) => {
                    if !std::mem::replace(&mut was_reported, true) {
                        let name = name_of(&self.state.node.view(), &node);
                        self.tell(Heard::Notice(format!("cannot follow the job's output on node `{name}`: {why}")))
                            .await?;
                    }
                    tokio::time::sleep(AGAIN_AFTER).await;
                    self.await_change().await?;
                }
            }
        }
        self.show_rest(attempt, from).await
    }

    /// Follows an attempt on its node until the log ends, or the ledger reports that the attempt is over.
    async fn look(&mut self, attempt: u32, node: NodeKey, from: From) -> Result<Result<Look, ShellError>, Stop> {
        let question = self.question(attempt, from, true);
        let Session { mut answers, keys: mut way_in } = match Session::ask(&*self.state.sessions, node, &question).await
        {
            Ok(session) => session,
            Err(why) => return Ok(Err(why)),
        };
        let Self { state, job, tell, keys, is_piped, resumption, .. } = self;
        let mut last = from.after;
        // A program that does not read its input must not block its output.
        let mut typing = pin!(async {
            if let Some(typed) = resumption {
                // The output side notices a broken session.
                let _ = way_in.send(typed).await;
            }
            while let Some(typed) = keys.recv().await {
                match typed {
                    Typed::Input(_) if *is_piped => *resumption = Some(Typed::InputLost),
                    Typed::InputEnd if *is_piped => drop(resumption.get_or_insert(Typed::InputEnd)),
                    _ => {}
                }
                if way_in.send(&typed).await.is_err() {
                    break;
                }
            }
            std::future::pending::<()>().await;
        });
        loop {
            let known = job.clone();
            let mut news = pin!(changed(state, &known));
            let new: Job = loop {
                tokio::select! {
                    answer = answers.next() => match answer {
                        Some(Ok(Answer::Event(LogEvent { what: What::Live, .. }))) => {
                            tell.send(Heard::Live).await.map_err(|_| Stop::NobodyListens)?;
                        }
                        Some(Ok(Answer::Event(event))) => {
                            last = event.number;
                            let is_end = matches!(event.what, What::Happened(Happened::Ended(..)));
                            tell.send(Heard::Event(attempt, event)).await.map_err(|_| Stop::NobodyListens)?;
                            if is_end {
                                return Ok(Ok(Look::Whole));
                            }
                        }
                        Some(Ok(Answer::Refused(why, _))) => return Ok(Err(ShellError::Temporary(why))),
                        Some(Ok(Answer::Alive)) => {}
                        Some(Ok(Answer::End) | Err(_)) | None => return Ok(Ok(Look::Until(last))),
                    },
                    new = &mut news => break new?,
                    () = &mut typing => {}
                    () = tell.closed() => return Err(Stop::NobodyListens),
                }
            };
            *job = new;
            if job.run.end.is_some() || job.run.attempt != attempt || job.run.node != Some(node) {
                return Ok(Ok(Look::Until(last)));
            }
        }
    }

    /// Sends the remaining events of a finished attempt, from whichever node has its log or a copy.
    async fn show_rest(&mut self, attempt: u32, from: From) -> Result<(), Stop> {
        let view = self.state.node.view();
        let known = self.node_of(attempt);
        let backend = &*self.state.sessions;
        let question = self.question(attempt, from, false);
        let ask = async |node: NodeKey| match view.nodes.iter().find(|member| member.key == node) {
            Some(member) if member.status == NodeStatus::Down => (node, Err(ShellError::temporary("it is down"))),
            None if view.former.contains_key(&node) => (node, Err(ShellError::permanent("it is no longer a member"))),
            _ => (node, first_answer(backend, node, &question).await),
        };
        let found = match known {
            // No other node has this attempt.
            Some(node) => vec![ask(node).await],
            None => {
                let asked: Vec<_> = view.nodes.iter().map(|node| ask(node.key).boxed()).collect();
                let mut answers = futures::stream::iter(asked).buffer_unordered(ASKED_AT_ONCE);
                let mut found = Vec::new();
                while let Some((node, answer)) = answers.next().await {
                    let is_it = matches!(answer, Ok(Some(_)));
                    found.push((node, answer));
                    if is_it {
                        break;
                    }
                }
                found
            }
        };
        let mut silent = Vec::new();
        let mut it = None;
        for (node, answer) in found {
            match answer {
                Ok(Some(answer)) => it = Some(answer),
                Ok(None) => {}
                Err(why) => silent.push(format!("`{}` ({why})", name_of(&view, &node))),
            }
        }
        if it.is_none()
            && (known.is_none() || !silent.is_empty())
            && let Some(copies) = self.state.logs.copies()
            && let Some(copy) = copies.events(known, self.instance(attempt), from).await
        {
            return self.show_copy(attempt, copy).await;
        }
        let Some((first, answers)) = it else {
            // The log of a program that ran has at least its start, which a filter may exclude.
            let run = &self.job.run;
            let had_events = run.end.is_some() && run.attempt == attempt && run.is_started && from == From::default();
            let why = match silent.is_empty() {
                false => format!("no response from {}", silent.join(", ")),
                true if had_events => "its log is no longer stored".to_owned(),
                true => return Ok(()),
            };
            return self.tell(Heard::OutputMissing(format!("the output of attempt {attempt} is missing; {why}"))).await;
        };
        self.tell(Heard::Event(attempt, first)).await?;
        self.show_answers(attempt, answers).await
    }

    /// Sends the events in the copy of an attempt's log, and reports if the copy lacks the end.
    async fn show_copy(&mut self, attempt: u32, copy: CopiedEvents) -> Result<(), Stop> {
        self.show_answers(attempt, copy.answers).await?;
        let Some(at) = copy.cut_at else { return Ok(()) };
        let name = name_of(&self.state.node.view(), &copy.source);
        let text = format!("any output of attempt {attempt} after {at} is missing; node `{name}` has not copied it");
        self.tell(Heard::OutputMissing(text)).await
    }

    async fn show_answers(&mut self, attempt: u32, mut answers: Answers) -> Result<(), Stop> {
        loop {
            match answers.next().await {
                Some(Ok(Answer::Event(event))) => self.tell(Heard::Event(attempt, event)).await?,
                Some(Ok(Answer::End | Answer::Alive)) | None => return Ok(()),
                Some(Ok(Answer::Refused(why, _))) => return self.tell(Heard::OutputMissing(why)).await,
                Some(Err(error)) => {
                    let text = format!("the rest of the job's output is missing: {error}");
                    return self.tell(Heard::OutputMissing(text)).await;
                }
            }
        }
    }
}

type Answers = BoxStream<'static, io::Result<Answer>>;

/// The first event of an attempt and the stream of the rest, or `None` if the node has no log of it.
type Found = Option<(LogEvent, Answers)>;

/// Queries a node for its log of an attempt. The error is a message for users.
async fn first_answer(backend: &dyn SessionBackend, node: NodeKey, question: &Ask) -> Result<Found, ShellError> {
    let Session { mut answers, keys } = Session::ask(backend, node, question).await?;
    Ok(match answers.next().await {
        // Keep the input half open: the node would treat its closing as a disconnect.
        Some(Ok(Answer::Event(first))) => Some((first, answers.map(move |answer| (&keys, answer).1).boxed())),
        Some(Ok(Answer::Refused(why, _))) => return Err(ShellError::Temporary(why)),
        Some(Err(error)) => return Err(ShellError::temporary(error)),
        _ => None,
    })
}

/// Waits until a job changes in the ledger, or for a timeout, and returns its state.
async fn changed(state: &ApiState, job: &Job) -> Result<Job, Stop> {
    let begun = Instant::now();
    let question = Question::Await { watched: Watched::One(job.run.id), since: job.changed };
    // The job is read again regardless of the response.
    drop(state.ledger.ask_within(question, AWAITED_WITHIN).await);
    let new = match find(state, &job.run.id.to_string()).await {
        Ok(new) if new.changed != job.changed => return Ok(new),
        Ok(new) => new,
        Err(refusal) if refusal.code == RefusalCode::NotFound => return Err(Stop::Forgotten),
        Err(_) => job.clone(),
    };
    // Avoid a busy loop if the ledger failed immediately.
    tokio::time::sleep_until(begun + AGAIN_AFTER).await;
    Ok(new)
}
