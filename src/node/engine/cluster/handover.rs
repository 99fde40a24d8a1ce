//! Removals that wait for the ledger: a voter hands over its vote before it is removed from the cluster. Pure.
//!
//! A majority that includes a removed node may be lost permanently: if two of three voters left in turn, the ledger
//! would be lost. So a node that is asked to remove a member first queries the voters. If the member is a voter, its
//! departure is announced ([`Facts::departing`]), the ledger's leader replaces it or shrinks the voter set
//! (`ledger::voters`), and only then is the removal recorded. If the vote cannot be handed over, the request is
//! rejected with an explanation of the risk.
//!
//! [`Facts::departing`]: narun_crdt::roster::Facts::departing

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{NodeKey, NodeName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Mono;
use narun_crdt::roster::Subject;
use narun_ledger::question::{Answer as Answered, LedgerStatus, Question};

use crate::Engine;
use crate::compat::Feature;
use crate::effect::Effect;
use crate::out::Out;
use crate::requests::Answer;
use crate::view::NodeStatus;

/// How long the replacement voter has to catch up and start voting. That takes a second or two, and longer over a slow
/// link.
const WITHIN: Duration = Duration::from_secs(30);

/// How long to wait for a leader or a possible replacement voter. An election and a new member's first report each take
/// a second or two.
const PATIENCE: Duration = Duration::from_secs(5);

/// How often to query the voters. A change of voters takes a few hundred milliseconds.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// How long a departure stays announced after the removal is recorded. By then every reachable member has learned of
/// the removal.
const ANNOUNCED_FOR: Duration = Duration::from_secs(60);

/// The request ID for querying the voters. The runner's IDs count up from 0.
const QUESTION: u64 = u64::MAX;

/// Pending removals, and what is known about the voters.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    waiting: BTreeMap<NodeKey, Departure>,
    /// The members whose departure this node announces, and until when.
    announced: BTreeMap<NodeKey, Mono>,
    asked: Option<Mono>,
    /// When the last answered query was sent, and the status it returned (`None` if no voter responded).
    heard: Option<(Mono, Option<LedgerStatus>)>,
    /// When the next query is due.
    due: Mono,
}

/// A request to remove a node, or to leave.
#[derive(Clone, Copy, Debug)]
struct Departure {
    request: u64,
    since: Mono,
}

/// The next step for a departure.
enum Verdict {
    /// The ledger can do without the node.
    Go,
    Wait,
    /// Announce the departure, so that the leader hands over the vote.
    Announce,
    Refuse(Refusal),
}

impl Handover {
    /// Members whose departure this node announces.
    pub(crate) fn announced(&self) -> Vec<NodeKey> {
        self.announced.keys().copied().collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        let asks = (!self.waiting.is_empty() && self.asked.is_none()).then_some(self.due);
        asks.into_iter().chain(self.announced.values().copied()).min()
    }

    /// Handles the response to this module's query. Returns false if the response is for another request.
    pub(crate) fn answered(&mut self, now: Mono, id: u64, answer: &Answered) -> bool {
        if id != QUESTION {
            return false;
        }
        let standing = match answer {
            Answered::Status(standing) if !standing.voters.is_empty() => Some(standing.clone()),
            _ => None,
        };
        self.heard = self.asked.take().map(|asked| (asked, standing));
        self.due = now + ASK_EVERY;
        true
    }
}

impl Engine {
    /// Removes a member once the ledger can do without its vote. Returns `None` if the response is deferred.
    pub(crate) fn remove_in_order(&mut self, id: u64, name: &NodeName, force: bool, out: &mut Out) -> Option<Answer> {
        match self.cluster.by_name(name).map(|member| member.key) {
            Some(key) if key != self.me && !force => match self.keeps_secrets(&key) {
                Ok(()) => self.begin_departure(id, key),
                Err(refusal) => Some(Err(refusal)),
            },
            _ => Some(self.remove(name, out)),
        }
    }

    /// Leaves once the ledger can do without this node's vote. Returns `None` if the response is deferred.
    pub(crate) fn leave_in_order(&mut self, id: u64, force: bool, out: &mut Out) -> Option<Answer> {
        if force || self.cluster.connected().is_empty() {
            return self.leave(id, out);
        }
        match self.keeps_secrets(&self.me) {
            Ok(()) => self.begin_departure(id, self.me),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Refuses to remove the only node that can decrypt some secret.
    fn keeps_secrets(&self, node: &NodeKey) -> Result<(), Refusal> {
        let lost: Vec<String> = self.secrets_lost_with(node).iter().map(|name| format!("`{name}`")).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let text =
            format!("only `{}` can decrypt these secrets, which would be lost: {}", self.shown(node), lost.join(", "));
        Err(Refusal::new(RefusalCode::Conflict, text)
            .hint("add other nodes with `narun secret set NAME --nodes`, or use `--force` to discard the secrets"))
    }

    fn begin_departure(&mut self, request: u64, node: NodeKey) -> Option<Answer> {
        if self.handover.waiting.contains_key(&node) {
            let name = self.shown(&node);
            return Some(Err(Refusal::new(RefusalCode::Conflict, format!("`{name}` is already being removed"))));
        }
        self.handover.waiting.insert(node, Departure { request, since: self.now.mono });
        self.handover.due = self.now.mono;
        None
    }

    /// Members that are about to be removed, as announced by the nodes removing them.
    pub(crate) fn departing(&self) -> BTreeSet<NodeKey> {
        let others = self.cluster.members().keys().filter(|node| {
            // A node that is down will not complete a removal.
            **node != self.me && self.cluster.status(node).0 != NodeStatus::Down
        });
        let others = others.filter_map(|node| self.known.facts(node)).flat_map(|facts| &facts.departing);
        others.copied().chain(self.handover.announced()).collect()
    }

    pub(crate) fn settle_handover(&mut self, out: &mut Out) {
        let now = self.now.mono;
        let before = self.handover.announced();
        self.handover.announced.retain(|_, until| *until > now);
        let waiting: Vec<(NodeKey, Departure)> = self.handover.waiting.iter().map(|(key, one)| (*key, *one)).collect();
        for (node, departure) in waiting {
            match self.judge(&node, departure.since) {
                Verdict::Wait => {}
                Verdict::Announce => {
                    self.handover.announced.insert(node, now + WITHIN + ANNOUNCED_FOR);
                }
                Verdict::Go => {
                    self.handover.waiting.remove(&node);
                    let answer = match self.name_of(&node).cloned() {
                        Some(_) if node == self.me => self.leave(departure.request, out),
                        Some(name) => Some(self.remove(&name, out)),
                        // Another node has removed it in the meantime.
                        None => Some(Ok(crate::effect::Response::Removed { existed: false })),
                    };
                    if let Some(answer) = answer {
                        if answer.is_err() {
                            self.handover.announced.remove(&node);
                        }
                        out.reply(departure.request, answer);
                    }
                }
                Verdict::Refuse(refusal) => {
                    self.handover.waiting.remove(&node);
                    self.handover.announced.remove(&node);
                    out.reply(departure.request, Err(refusal));
                }
            }
        }
        if self.handover.announced() != before {
            self.say(Subject::facts(), Some(&self.facts()), out);
            self.leases.members_changed = true;
        }
        if !self.handover.waiting.is_empty() && self.handover.asked.is_none() && self.handover.due <= now {
            self.handover.asked = Some(now);
            out.act(Effect::AskLedger { id: QUESTION, question: Question::Status });
        }
    }

    fn judge(&self, node: &NodeKey, since: Mono) -> Verdict {
        let waited = self.now.mono.since(since);
        let standing = match &self.handover.heard {
            Some((asked, standing)) if *asked >= since => standing,
            _ => return Verdict::Wait,
        };
        let name = self.shown(node);
        let refuse = |text: String, hint: &str| {
            let hint = format!("{hint}; `--force` removes it anyway");
            Verdict::Refuse(Refusal::new(RefusalCode::Unavailable, text).hint(hint))
        };
        let Some(standing) = standing else {
            let text = format!(
                "cannot remove `{name}`: no ledger voter responds, and `{name}` may be a voter; without its vote the ledger may be lost \
                 permanently, and cron schedules would stop firing"
            );
            return refuse(text, "bring the voters back first: `narun status` lists them if they are known");
        };
        let voters = &standing.voters;
        if !voters.contains(node) && (!standing.learners.contains(node) || waited >= PATIENCE) {
            return Verdict::Go;
        }
        let is_up = |voter: &&NodeKey| matches!(self.cluster.status(voter).0, NodeStatus::Alive | NodeStatus::Suspect);
        let (total, up) = (voters.len(), voters.iter().filter(is_up).count());
        let rest = voters.iter().filter(|voter| *voter != node).filter(is_up).count();
        let Some(leader) = standing.leader.filter(|_| up > total / 2) else {
            if waited < PATIENCE {
                return Verdict::Wait;
            }
            let text = format!(
                "cannot remove `{name}`: it is one of {total} ledger voters, of which {up} are reachable, and {} are needed to hand over its \
                 vote; without it the ledger may be lost permanently, and cron schedules would stop firing",
                total / 2 + 1
            );
            return refuse(text, "bring the other voters back first, or see `narun ledger recover --help`");
        };
        let heeds =
            |node: &NodeKey| self.known.facts(node).is_some_and(|facts| Feature::VoteHandover.is_in(&facts.version));
        // A leader of an earlier version drops a voter only after its removal from the cluster.
        if !heeds(&leader) && rest > total / 2 {
            return Verdict::Go;
        }
        let departing = self.departing();
        let is_heir = |member: &&NodeKey| {
            *member != node && is_up(member) && !departing.contains(*member) && self.can_vote(member)
        };
        let has_heir = self.cluster.members().keys().any(|member| is_heir(&member));
        if waited >= WITHIN && rest > total / 2 {
            return Verdict::Go;
        }
        if waited >= WITHIN || (waited >= PATIENCE && !has_heir) {
            let text = format!(
                "cannot remove `{name}`: the ledger needs its vote, and no other member could take it over within {} s; without it the ledger \
                 would be lost permanently, and cron schedules would stop firing",
                waited.as_secs()
            );
            let hint = "see `narun node list`: a member that runs services must be up, reachable and on this version";
            return refuse(text, hint);
        }
        Verdict::Announce
    }

    fn shown(&self, node: &NodeKey) -> String {
        self.name_of(node).map_or_else(|| node.short(), ToString::to_string)
    }
}
