//! Following and attaching to jobs, and running commands beside instances, over JSON lines and WebSockets. Wiring.

use std::time::Duration;

use axum::Extension;
use axum::extract::Path;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval_at, timeout};
use tokio_util::sync::CancellationToken;

use narun_client::wire::sessions::{At, FirstTold, JobEvent, JobEvents, NewExec, Told};
use narun_core::feature::Feature;
use narun_core::ids::{InstanceId, NodeKey, job_service};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::terminal::{SIDE_MAX, Size};
use narun_crdt::access::Grant;
use narun_describe::words::nearest;
use narun_engine::access::Intent;
use narun_engine::view::{InstanceState, name_of};
use narun_exec::logs::Stream;
use narun_exec::logs::events::{LogEvent, What};
use narun_exec::logs::happened::Happened;
use narun_ledger::job::{Job, JobBody, JobState};
use narun_node::logs::parse_instance;
use narun_node::sessions::{Answer, Keys, Question, Session, Typed};
use narun_spec::ServiceSpec;

use super::follow::{Followed, Heard};
use super::screen::Drawn;
use super::{job_of, may_use, subject_of};
use crate::access::credentials::PROTOCOL;
use crate::access::recording;
use crate::jobs::lookup::{find, intent_to_use, spec_of};
use crate::server::error::{ApiError, Params};
use crate::server::stream::{ALIVE_EVERY, Form, Piece, no_websocket};
use crate::services::logs::time_of;
use crate::state::{ApiState, Ending, State};

/// Maximum number of input messages buffered for a program.
const KEYS_MAX: usize = 16;

/// How long a client whose token has ended gets to receive the reason.
const REASON_WITHIN: Duration = Duration::from_millis(500);

/// `GET /v1/jobs/{id}/events`: the last event is `job`
pub(crate) async fn events(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    Params(mut wanted): Params<JobEvents>,
    form: Form,
) -> Result<Response, ApiError> {
    let job = find(&state, &id).await?;
    if let Some(last) = &form.last {
        let parts =
            last.split_once('.').and_then(|(attempt, number)| Some((attempt.parse().ok()?, number.parse().ok()?)));
        let (attempt, number) = parts.ok_or_else(|| Refusal::invalid(format!("invalid job event ID `{last}`")))?;
        (wanted.first_attempt, wanted.after) = (Some(attempt), number);
    }
    // This route accepts no input.
    let (_, keys) = mpsc::channel(1);
    let (access, watching) = (state.access.clone(), Watching::begin(state, job, wanted, keys));
    let pieces = futures::stream::unfold(watching, async |mut watching| {
        let event = loop {
            match watching.next().await? {
                Said::Heard(Heard::Live) => {}
                Said::Heard(heard) => break event_of(&watching.state, heard),
                Said::Shown(event) => break event,
            }
        };
        let id = event.at().map(|at| format!("{}.{}", at.attempt, at.number));
        Some((Piece(id, event), watching))
    });
    Ok(form.answer(pieces, (ending, access), |message| JobEvent::Refused { message, hint: None }))
}

/// `GET /v1/jobs/{id}/attach`: a WebSocket
pub(crate) async fn attach(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    Params(wanted): Params<JobEvents>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let job = find(&state, &id).await?;
    may_use(&state, &job).await?;
    Ok((subject_of(&job), connect(upgraded(upgrade)?, state, (job, wanted), true, ending)).into_response())
}

/// `GET /v1/jobs/{id}/output`: like `attach`, but the job gets no input
pub(crate) async fn watch(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    Path(id): Path<String>,
    Params(wanted): Params<JobEvents>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let job = find(&state, &id).await?;
    Ok(connect(upgraded(upgrade)?, state, (job, wanted), false, ending))
}

fn connect(
    upgrade: WebSocketUpgrade,
    state: ApiState,
    (job, wanted): (Job, JobEvents),
    takes_input: bool,
    ending: CancellationToken,
) -> Response {
    upgrade.on_upgrade(async move |socket| {
        let (mut out, mut told) = socket.split();
        let (typed, keys) = mpsc::channel(KEYS_MAX);
        let mut watching = Watching::begin(state.clone(), job, wanted, keys);
        let show = async {
            let mut alive = interval_at(Instant::now() + ALIVE_EVERY, ALIVE_EVERY);
            loop {
                let message = tokio::select! {
                    said = watching.next() => match said {
                        Some(Said::Heard(heard)) => message_of(&watching.state, heard),
                        Some(Said::Shown(event)) => text(&event),
                        None => break,
                    },
                    _ = alive.tick() => Message::Ping(Bytes::new()),
                };
                if out.send(message).await.is_err() {
                    return;
                }
            }
            // The client may have disconnected.
            let _ = out.close().await;
        };
        let take = async {
            while let Some(typed_now) = next_typed(&mut told).await {
                if takes_input && typed.send(typed_now).await.is_err() {
                    // The job has finished, but its output may not have been sent yet.
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            () = show => return,
            () = take => return,
            () = ending.cancelled() => {}
        }
        say_why(&state, out).await;
    })
}

/// Tells a client that its token has ended, if it has.
pub(crate) async fn say_why(state: &ApiState, mut out: SplitSink<WebSocket, Message>) {
    if let Some(refusal) = state.access.ended() {
        // The client may have stopped reading.
        let _ = timeout(REASON_WITHIN, out.send(refused(refusal))).await;
    }
}

/// A client that follows a job, optionally as a rendered screen instead of raw output.
struct Watching {
    state: ApiState,
    followed: Followed,
    drawn: Drawn,
    /// The update to send after the pending frame.
    next: Option<Heard>,
}

enum Said {
    Heard(Heard),
    Shown(JobEvent),
}

impl Watching {
    fn begin(state: ApiState, job: Job, wanted: JobEvents, keys: mpsc::Receiver<Typed>) -> Self {
        let drawn = Drawn::new(wanted.screen);
        Self { followed: Followed::begin(state.clone(), job, wanted, keys), state, drawn, next: None }
    }

    /// The next update. Cancel-safe.
    async fn next(&mut self) -> Option<Said> {
        if let Some(heard) = self.next.take() {
            return Some(Said::Heard(heard));
        }
        loop {
            tokio::select! {
                biased;
                event = self.drawn.next() => return Some(Said::Shown(event)),
                heard = self.followed.next() => match heard {
                    Some(Heard::Event(_, event)) if self.drawn.takes(&event) => {}
                    heard => match self.drawn.rest() {
                        Some(event) => {
                            self.next = heard;
                            return Some(Said::Shown(event));
                        }
                        None => return heard.map(Said::Heard),
                    },
                }
            }
        }
    }
}

/// `GET /v1/exec`: a WebSocket
pub(crate) async fn exec(
    State(state): State<ApiState>,
    Extension(Ending(ending)): Extension<Ending>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    Ok(upgraded(upgrade)?.on_upgrade(async move |socket| {
        let (mut out, mut told) = socket.split();
        let exec = async {
            let last = match begin(&state, &mut told).await {
                Ok((answers, keys, drawn)) => carry((answers, keys, drawn), &mut out, &mut told).await,
                Err(refusal) => {
                    if refusal.code == RefusalCode::NotAllowed {
                        recording::note_refusal(&state, "exec", String::new(), &refusal.message).await;
                    }
                    Some(refused(refusal))
                }
            };
            // The client may have disconnected.
            if let Some(last) = last {
                let _ = out.send(last).await;
            }
            let _ = out.close().await;
        };
        tokio::select! {
            () = exec => return,
            () = ending.cancelled() => {}
        }
        say_why(&state, out).await;
    }))
}

type Answers = futures::stream::BoxStream<'static, std::io::Result<Answer>>;

/// Reads the request, finds the instance, and starts the command beside it.
async fn begin(state: &ApiState, told: &mut SplitStream<WebSocket>) -> Result<(Answers, Keys, Drawn), Refusal> {
    let asked = match told.next().await {
        Some(Ok(Message::Text(text))) => serde_json::from_str::<FirstTold>(&text).ok(),
        _ => None,
    };
    let Some(FirstTold { user, told: Told::Exec(new) }) = asked else {
        return Err(Refusal::invalid("the first message must specify the command: `{\"kind\": \"exec\", …}`"));
    };
    if new.command.first().is_none_or(String::is_empty) {
        return Err(Refusal::invalid("no command was given"));
    }
    let terminal = new.terminal.as_deref().map(str::parse).transpose().map_err(Refusal::invalid)?;
    state.access.asks_about(&new.instance);
    let (node, instance, job) = place_of(state, &new).await?;
    let view = state.node.view();
    let version = view.nodes.iter().find(|it| it.key == node).and_then(|it| it.version.as_ref());
    if user.is_some() && !version.is_some_and(|version| Feature::ExecUser.is_in(version)) {
        let text = format!("node `{}` cannot run a command as another user", name_of(&view, &node));
        return Err(Refusal::conflict(text).hint("upgrade it to 0.14 or later"));
    }
    let intent = match &job {
        Some(body) => intent_to_use(body, false)?,
        None => Intent::Enter(instance.service.clone()),
    };
    state.authorize(intent).await?;
    let name = user.as_ref().and_then(|user| user.split(':').next()).filter(|_| !state.access.is_admin());
    if let Some(name) = name.filter(|name| state.access.grant().is_some_and(|grant| !grant.may_run_as(name))) {
        return Err(Refusal::not_allowed(format!("this token does not allow running programs as `{name}`")));
    }
    let subject = match &job {
        Some(_) => super::name_and_id(&find(state, &new.instance).await?),
        None => new.instance.clone(),
    };
    let of_service = view.service(instance.service.as_str()).map(|it| ServiceSpec::clone(&it.current.spec));
    let spec = job.as_ref().map(spec_of).transpose()?.or(of_service);
    let secrets = spec.iter().flat_map(|spec| spec.secrets()).cloned().collect();
    let shown = recording::redacted(state, &new.command, &secrets, true).await;
    let words = user.iter().flat_map(|user| ["--user", user, "--"]).chain(shown.iter().map(String::as_str));
    state.note("exec", subject, super::quoted(words)).await;
    let (command, env) = (new.command, new.env.into_iter().collect());
    let question = Question::Exec { instance, job, command, env, terminal, grant: grant_for_peer(state), user };
    let asked = Session::ask(&*state.sessions, node, &question).await;
    let session = asked.map_err(|why| {
        let name = name_of(&state.node.view(), &node);
        Refusal::unavailable(format!("cannot reach node `{name}`: {why}"))
    })?;
    let mut drawn = Drawn::new(new.screen);
    terminal.iter().for_each(|size| drawn.resize(*size));
    Ok((session.answers, session.keys, drawn))
}

/// The caller's grant. Its parts are not encoded, and the other node checks only the name of a service.
pub(crate) fn grant_for_peer(state: &ApiState) -> Option<Box<Grant>> {
    state.access.grant().map(|it| Box::new(Grant { scope: &it.scope | &it.parts, ..it.clone() }))
}

/// Finds the node that runs an instance or a job.
async fn place_of(state: &ApiState, new: &NewExec) -> Result<(NodeKey, InstanceId, Option<JobBody>), Refusal> {
    let view = state.node.view();
    let name = &new.instance;
    let Some(id) = parse_instance(name).filter(|id| view.service(id.service.as_str()).is_some()) else {
        if view.service(name).is_some() {
            return Err(Refusal::invalid(format!(
                "`{name}` is a service: name one of its instances, such as `{name}-0`"
            ))
            .hint(format!("`narun service info {name}` lists them")));
        }
        let job = find(state, name).await.map_err(|refusal| match refusal.code {
            RefusalCode::Invalid | RefusalCode::NotFound => {
                let instances: Vec<String> =
                    view.instances.iter().map(|one| format!("{}-{}", one.service, one.index)).collect();
                let near = nearest(name, instances.iter().map(String::as_str));
                let hint = near.map(|near| format!("did you mean `{near}`?")).unwrap_or_else(|| {
                    "`narun service info` shows the instances of a service, `narun job list` the jobs".to_owned()
                });
                Refusal::not_found(format!("no instance or job `{name}`")).hint(hint)
            }
            _ => refusal,
        })?;
        return place_of_job(job);
    };
    let runs = |one: &&narun_engine::view::InstanceView| {
        one.service == id.service
            && one.index == id.index
            && one.state == InstanceState::Running
            && new.node.as_ref().is_none_or(|node| one.node.as_str() == node)
    };
    let running: Vec<_> = view.instances.iter().filter(runs).collect();
    let is_out_of_reach = view
        .instances
        .iter()
        .any(|one| one.service == id.service && one.index == id.index && one.state == InstanceState::Unreachable);
    match &running[..] {
        [one] => Ok((one.node_key, id, None)),
        [] if is_out_of_reach => Err(Refusal::unavailable(format!("the node of `{name}` cannot be reached"))
            .hint("`narun node list` shows the nodes")),
        [] => {
            let place = new.node.as_ref().map(|node| format!(" on node `{node}`")).unwrap_or_default();
            Err(Refusal::conflict(format!("`{name}` is not running{place}"))
                .hint(format!("`narun service info {}` shows what runs where", id.service)))
        }
        [one, other, ..] => {
            Err(Refusal::conflict(format!("`{name}` is running on both nodes `{}` and `{}`", one.node, other.node))
                .hint("select one with `--node`"))
        }
    }
}

fn place_of_job(job: Job) -> Result<(NodeKey, InstanceId, Option<JobBody>), Refusal> {
    let state = job.state();
    match job.node() {
        Some(node) if state == JobState::Running => {
            let instance = InstanceId { service: job_service(job.run.id), index: job.run.attempt.saturating_sub(1) };
            Ok((node, instance, Some(job.new.body)))
        }
        _ => Err(Refusal::conflict(format!("job `{}` is {}", job.run.id, state.word()))),
    }
}

/// Relays a command's input and output, and returns the final message, if any.
pub(crate) async fn carry(
    (mut answers, mut keys, mut drawn): (Answers, Keys, Drawn),
    out: &mut SplitSink<WebSocket, Message>,
    told: &mut SplitStream<WebSocket>,
) -> Option<Message> {
    let (resize, mut resized) = watch::channel(None);
    let show = async {
        let mut alive = interval_at(Instant::now() + ALIVE_EVERY, ALIVE_EVERY);
        loop {
            let answer = tokio::select! {
                biased;
                event = drawn.next() => {
                    out.send(text(&event)).await.ok()?;
                    continue;
                }
                Ok(()) = resized.changed() => {
                    resized.borrow_and_update().iter().for_each(|size| drawn.resize(*size));
                    continue;
                }
                // Proxies close connections that are idle for a minute.
                _ = alive.tick() => {
                    out.send(Message::Ping(Bytes::new())).await.ok()?;
                    continue;
                }
                answer = answers.next() => answer,
            };
            let event = match answer {
                Some(Ok(Answer::Event(event))) if drawn.takes(&event) => continue,
                Some(Ok(Answer::Event(event))) => event,
                Some(Ok(Answer::Alive)) => continue,
                Some(Ok(Answer::Refused(message, hint))) => {
                    return Some(text(&JobEvent::Refused { message, hint }));
                }
                Some(Ok(Answer::End)) | None => return None,
                Some(Err(error)) => {
                    let message =
                        format!("lost the connection to the instance's node, which ends the session: {error}");
                    return Some(text(&JobEvent::Refused { message, hint: None }));
                }
            };
            if let Some(picture) = drawn.rest() {
                out.send(text(&picture)).await.ok()?;
            }
            out.send(message_of_event(1, event)).await.ok()?;
        }
    };
    let take = async {
        while let Some(typed) = next_typed(told).await {
            if let Typed::Resize(size) = &typed {
                resize.send_replace(Some(*size));
            }
            if keys.send(&typed).await.is_err() {
                // The output side reports the failure.
                std::future::pending::<()>().await;
            }
        }
    };
    tokio::select! {
        last = show => last,
        () = take => None,
    }
}

pub(crate) fn upgraded(
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<WebSocketUpgrade, Refusal> {
    upgrade.map(|upgrade| upgrade.protocols([PROTOCOL])).map_err(no_websocket)
}

/// The next input, or `None` when the client has disconnected.
async fn next_typed(told: &mut SplitStream<WebSocket>) -> Option<Typed> {
    loop {
        match told.next().await?.ok()? {
            Message::Binary(bytes) => return Some(Typed::Input(bytes.to_vec())),
            Message::Text(text) => match serde_json::from_str(&text) {
                Ok(Told::Resize { columns, rows })
                    if [columns, rows].iter().all(|side| (1..=SIDE_MAX).contains(side)) =>
                {
                    return Some(Typed::Resize(Size { columns, rows }));
                }
                Ok(Told::Eof) => return Some(Typed::InputEnd),
                Ok(Told::NoReader { stream: 2 }) => return Some(Typed::NoReader(Stream::Stderr)),
                Ok(Told::NoReader { .. }) => return Some(Typed::NoReader(Stream::Stdout)),
                Ok(Told::Exec(_) | Told::Resize { .. }) | Err(_) => {}
            },
            Message::Close(_) => return None,
            Message::Ping(_) | Message::Pong(_) => {}
        }
    }
}

pub(crate) fn refused(refusal: Refusal) -> Message {
    text(&JobEvent::Refused { message: refusal.message, hint: refusal.hint })
}

pub(crate) fn text(event: &JobEvent) -> Message {
    Message::Text(serde_json::to_string(event).expect("events can be written as JSON").into())
}

fn message_of(state: &ApiState, heard: Heard) -> Message {
    match heard {
        Heard::Event(attempt, event) => message_of_event(attempt, event),
        other => text(&event_of(state, other)),
    }
}

/// Sends output as a binary message, and every other event as JSON.
fn message_of_event(attempt: u32, event: LogEvent) -> Message {
    match event.what {
        What::Output(stream, bytes) => {
            let mut message = Vec::with_capacity(bytes.len() + 1);
            message.push(stream as u8);
            message.extend(bytes);
            Message::Binary(message.into())
        }
        _ => text(&json_of(attempt, event)),
    }
}

fn event_of(state: &ApiState, heard: Heard) -> JobEvent {
    match heard {
        Heard::Event(attempt, event) => json_of(attempt, event),
        Heard::Notice(message) => JobEvent::Notice { message, output_missing: false },
        Heard::OutputMissing(message) => JobEvent::Notice { message, output_missing: true },
        Heard::Live => JobEvent::Live,
        Heard::Over(job) => JobEvent::Job { job: Box::new(job_of(&state.node.view(), &job)) },
    }
}

fn json_of(attempt: u32, event: LogEvent) -> JobEvent {
    let at = At { attempt, number: event.number, timestamp: time_of(event.at_ns) };
    match event.what {
        What::Output(stream, bytes) => {
            let (data, data_base64) = match String::from_utf8(bytes) {
                Ok(text) => (text, None),
                Err(error) => {
                    let bytes = error.into_bytes();
                    (String::from_utf8_lossy(&bytes).into_owned(), Some(BASE64.encode(&bytes)))
                }
            };
            JobEvent::Output { at, stream: Stream::word(stream).to_owned(), data, data_base64 }
        }
        What::Happened(Happened::Started(pid)) => JobEvent::Start { at, pid },
        What::Happened(Happened::Ended(exit_code, signal)) => JobEvent::End { at, exit_code, signal },
        What::Happened(Happened::Resized(Size { columns, rows })) => JobEvent::Resize { at, columns, rows },
        What::Live => JobEvent::Live,
        What::Missed(events) | What::Happened(Happened::Before(events)) => JobEvent::Missed { at, events },
    }
}
