//! A user who carries out one operation at one node, as an administrator or with a token.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;

use narun_core::ids::{AppName, NodeKey, NodeName, ServiceName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::Right;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{ServiceView, View};

use super::checks::access;
use super::files::Author;
use super::history::{History, Running, Shared, Token};
use super::names::{TEAMS, team_of};
use super::operations::{Kind, subject_of};
use super::script::Setup;
use crate::blobs::Shelf;
use crate::journal::{Effect, Journal, Write};
use crate::operator::Operator;
use crate::random::{self, Stream};
use crate::trace::Trace;

/// What users know of a host when an operation begins.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) key: NodeKey,
    pub(super) name: NodeName,
    pub(super) addresses: Vec<String>,
    pub(super) shelf: Shelf,
    pub(super) is_member: bool,
    pub(super) has_wrong_clock: bool,
    /// `None` unless its node runs.
    pub(super) node: Option<Operator>,
}

#[derive(Clone)]
pub(super) struct User {
    pub(super) stream: Stream,
    pub(super) setup: Arc<Setup>,
    pub(super) history: Shared,
    pub(super) journal: Journal,
    pub(super) trace: Trace,
    pub(super) machines: Vec<Machine>,
    /// The host whose node gets the requests.
    pub(super) host: usize,
    pub(super) team: &'static str,
    pub(super) token: Option<Token>,
    /// The name in the revisions, if the user has one.
    pub(super) name: Option<String>,
    /// Set for a user who makes no mistakes, and takes the object with this number instead of a random one.
    pub(super) careful: Option<usize>,
    /// What ran steadily when the operation began.
    pub(super) running: Running,
    /// The step, for the timeline.
    pub(super) label: String,
}

impl User {
    pub(super) fn node(&self) -> &Operator {
        self.machines[self.host].node.as_ref().expect("users go to nodes that run")
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.node().view()
    }

    pub(super) fn author(&mut self) -> Author<'_> {
        Author { stream: &mut self.stream, setup: &self.setup, team: self.team }
    }

    pub(super) fn with_history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.history.lock())
    }

    /// Draws whether to make a mistake or take a risk.
    pub(super) fn dares(&mut self, chance: f64) -> bool {
        self.careful.is_none() && self.stream.random_bool(chance)
    }

    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        random::pick(&mut self.stream, items).clone()
    }

    /// One of the team's names, or now and then one of the other team.
    pub(super) fn own_name(&mut self, suffixes: &[&str]) -> String {
        let team = if self.dares(0.1) { self.pick(&TEAMS) } else { self.team };
        let suffix = self.careful.map_or_else(|| self.pick(suffixes), |number| suffixes[number / 2 % suffixes.len()]);
        format!("{team}{suffix}")
    }

    /// One of the services that the node lists and that are `wanted`, mostly of the user's team.
    pub(super) fn service(&mut self, is_wanted: impl Fn(&ServiceView) -> bool) -> Option<Arc<ServiceView>> {
        let mut services: Vec<_> = self.view().services.iter().filter(|it| is_wanted(it)).cloned().collect();
        if self.token.is_some() && self.dares(0.8) {
            services.retain(|service| team_of(service.name.as_str()) == Some(self.team));
        }
        services.choose(&mut self.stream).cloned()
    }

    pub(super) fn any_service(&mut self) -> Option<ServiceName> {
        self.service(|_| true).map(|service| service.name.clone())
    }

    pub(super) fn app(&self) -> AppName {
        AppName::new(self.team).unwrap()
    }

    pub(super) fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|host| self.machines[*host].is_member).collect()
    }

    pub(super) fn any_node(&mut self) -> NodeName {
        let host = self.pick(&self.members());
        self.machines[host].name.clone()
    }

    pub(super) fn some_nodes(&mut self) -> BTreeSet<NodeName> {
        [self.any_node(), self.any_node()].into()
    }

    /// Tells the checks that they cannot expect an object to work.
    pub(super) fn disturb(&self, name: &str) {
        self.with_history(|history| history.disturbed.insert(name.to_owned()));
    }

    /// Adds a line to the timeline.
    pub(super) fn say(&self, text: &str) {
        let token = self.token.as_ref().map(|token| format!(" with a token of {}", token.team)).unwrap_or_default();
        self.trace.note(&format!("{} at n{}{token}: {text}", self.label, self.host));
    }

    pub(super) async fn send(&self, request: Request) -> Option<Response> {
        self.try_send(request).await.ok()
    }

    /// Sends a request, and returns whether it has succeeded.
    pub(super) async fn ask(&self, request: Request) -> Option<()> {
        self.send(request).await.map(drop)
    }

    /// Sends a request, and records it with its result.
    pub(super) async fn try_send(&self, request: Request) -> Result<Response, Refusal> {
        let (kind, subject, view) = (Kind::of(&request), subject_of(&request), self.view());
        let is_change = !request.is_reading();
        if is_change && self.token.as_ref().is_some_and(|token| token.grant.right != Right::Operate) {
            return Err(Refusal::new(RefusalCode::NotAllowed, "the API checks the role before it asks the engine"));
        }
        let entry = write_of(&request).map(|write| self.journal.begin(self.host, write, &view));
        if is_change {
            self.begin_change(&subject, kind);
        }
        let trespass = self
            .token
            .as_ref()
            .map(|token| self.with_history(|it| access::judge(token, &request, self.host, &view, it)));
        let (request, wrappers) = self.wrapped(request);
        let result = self.node().request(request).await;
        access::judge_writes().into_iter().for_each(|(check, result)| self.trace.verdict(check, result));
        if let Some(entry) = entry {
            self.journal.end(entry, Some(result.clone()));
        }
        match &result {
            Ok(_) => {
                wrappers.into_iter().chain([kind]).for_each(|kind| self.trace.count(kind.name()));
                trespass.into_iter().flatten().for_each(|(check, result)| self.trace.verdict(check, result));
            }
            Err(refusal) if is_change && !matches!(refusal.code, RefusalCode::Unavailable | RefusalCode::TimedOut) => {
                self.with_history(|history| history.count(&subject, kind, -1));
            }
            Err(_) => {}
        }
        if is_change || result.is_err() {
            let outcome =
                result.as_ref().map_or_else(|refusal| format!("refused: {}", refusal.message), |_| "done".into());
            self.say(&format!("{} {subject}: {outcome}", kind.name()));
        }
        result
    }

    fn begin_change(&self, subject: &str, kind: Kind) {
        self.with_history(|history| {
            history.count(subject, kind, 1);
            team_of(subject).map(|team| history.before_up.remove(team));
            // The times of such a change mean something else to each node.
            if self.machines[self.host].has_wrong_clock {
                history.disturbed.insert(subject.to_owned());
            }
        });
    }

    /// The request as the API passes it on, and the kinds of its wrappers.
    fn wrapped(&self, mut request: Request) -> (Request, Vec<Kind>) {
        let mut wrappers = Vec::new();
        if let Some(token) = &self.token {
            request = Request::ByToken { id: token.id.clone(), request: Box::new(request) };
            wrappers.push(Kind::ByToken);
        }
        if let Some(name) = self.name.clone() {
            request = Request::ByUser { name, request: Box::new(request) };
            wrappers.push(Kind::ByUser);
        }
        (request, wrappers)
    }
}

/// What a request does to the document of a service.
fn write_of(request: &Request) -> Option<Write> {
    let (service, effect) = match request {
        Request::Deploy(deploy) if !deploy.dry_run => (&deploy.spec.name, Effect::of(&deploy.spec, &deploy.images)),
        Request::Delete { service, .. } => (service, Effect::Delete),
        Request::Restore { service, .. }
        | Request::RollBack { service, .. }
        | Request::Scale { service, .. }
        | Request::Stop { service }
        | Request::StopWithRuns { service }
        | Request::Start { service }
        | Request::Restart { service }
        | Request::Reload { service }
        | Request::Suspend { service, .. } => (service, Effect::Revise),
        _ => return None,
    };
    Some(Write { service: service.clone(), effect })
}
