//! Departures: a member hands over what it holds before it is removed from the cluster. Pure.
//!
//! The node that receives the request announces the departure ([`Facts::departing`]). Other members then copy the
//! member's blobs at full speed, its secrets and waiting plans are encrypted for other nodes, and the ledger's leader
//! moves its vote. Once nothing depends on the member, the departure is entered in the ledger, which orders it among
//! concurrent ones. The check is repeated without the members that depart earlier, and only then is the removal
//! recorded. If something cannot be handed over, the request is refused and the node stays a member. If the ledger is
//! not upgraded or has no leader, only the announcements are known, and two concurrent departures may both be refused.
//!
//! [`Facts::departing`]: narun_crdt::roster::Facts::departing

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_core::time::Mono;
use narun_gossip_core::sync;
use narun_ledger_core::command::{self, Command, Reply};
use narun_ledger_core::question::{Answer as Answered, LedgerStatus, Question};
use narun_ledger_core::survey::{Survey, SurveyScope};

use super::votes::PATIENCE;
use crate::ClusterState;
use crate::components::Component;
use crate::impact::nodes::Absentees;
use crate::impact::{Consequence, Fate};
use crate::input::Departing;
use crate::ledger_calls::Call;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::requests::Answer;
use crate::view::NodeStatus;

/// How often a departure is checked. A change of voters takes a few hundred milliseconds.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// How long a departure waits for the next copy of a blob that another member already has. Repairs finish the rest.
const COPIED_WITHIN: Duration = Duration::from_secs(20);

/// How long a departure stays announced after the removal is recorded. By then every reachable member has learned of
/// the removal.
const ANNOUNCED_FOR: Duration = Duration::from_secs(60);

/// Maximum objects that a refusal names.
const NAMED_MAX: usize = 5;

/// Pending departures, and what is known about the voters.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    waiting: BTreeMap<NodeKey, Departure>,
    /// The members that this node has removed and still announces, and until when.
    removed: BTreeMap<NodeKey, Mono>,
    is_asking: bool,
    /// When the last answered query was sent, and the status it returned (`None` if no voter responded).
    heard: Option<(Mono, Option<LedgerStatus>)>,
    /// Since when no query has found a leader.
    leaderless_since: Option<Mono>,
    /// When the next query is due.
    due: Mono,
    /// Whether a response has arrived since the departures were last checked.
    has_news: bool,
    /// The root of each member's catalog, as last heard while this node is leaving.
    catalogs: BTreeMap<NodeKey, [u8; 32]>,
}

/// A request to remove a member, or to leave.
#[derive(Debug)]
struct Departure {
    request: u64,
    /// Identifies the departure in the ledger.
    id: u64,
    how: Departing,
    since: Mono,
    is_cancelled: bool,
    /// The last survey, and when it was requested.
    survey: Option<(Mono, Survey)>,
    order: Order,
    /// The fewest missing copies so far, and when that number was reached.
    missing: (usize, Mono),
    /// Whether the member accepts no new work, because the departure has had to wait for some.
    waits_for_work: bool,
}

/// The place of a departure among concurrent ones.
#[derive(Debug)]
enum Order {
    Unknown,
    Asked,
    /// The ledger has entered the departure at this log index and time, after those of these members.
    Entered {
        index: u64,
        at: Mono,
        earlier: BTreeSet<NodeKey>,
    },
}

/// The next step for a departure.
pub(super) enum DepartureStep {
    Go,
    Wait,
    Refuse(Refusal),
}

/// The departures that this node carries out, as other features see them.
#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct OwnDepartures {
    /// The pending departures, and those that were completed recently.
    announced: BTreeSet<NodeKey>,
    pending: BTreeSet<NodeKey>,
    at_last_check: BTreeSet<NodeKey>,
    waiting_for_work: BTreeSet<NodeKey>,
}

impl OwnDepartures {
    /// Members whose departure this node announces.
    pub(crate) fn announced(&self) -> Vec<NodeKey> {
        self.announced.iter().copied().collect()
    }

    pub(crate) fn is_departing(&self, node: &NodeKey) -> bool {
        self.pending.contains(node)
    }

    /// Whether a member's departure is at its last check.
    pub(crate) fn is_final(&self, node: &NodeKey) -> bool {
        self.at_last_check.contains(node)
    }

    pub(crate) fn waits_for_work(&self, node: &NodeKey) -> bool {
        self.waiting_for_work.contains(node)
    }

    /// Whether the facts of the node `me` differ from those with `before`.
    pub(crate) fn changes_facts(&self, before: &Self, me: &NodeKey) -> bool {
        self.announced != before.announced || self.waits_for_work(me) != before.waits_for_work(me)
    }
}

impl Component for Handover {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        self.removed.retain(|_, until| *until > now);
        if std::mem::take(&mut self.has_news) {
            for node in self.waiting.keys().copied().collect::<Vec<_>>() {
                match self.judge_departure(cluster, node, out) {
                    DepartureStep::Go => out.mutate(Mutation::CompleteDeparture(node)),
                    DepartureStep::Wait => {}
                    DepartureStep::Refuse(refusal) => self.finish(cluster, node, Some(Err(refusal)), out),
                }
            }
        }
        if !out.has_mutations() && !self.waiting.is_empty() && !self.is_asking && self.due <= now {
            self.ask_for_departures(cluster, out);
        }
        self.announce(cluster, out);
    }

    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        let asks = (!self.waiting.is_empty() && !self.is_asking).then_some(self.due);
        asks.into_iter().chain(self.removed.values().copied()).min()
    }
}

impl Handover {
    fn announce(&self, cluster: &ClusterState, out: &mut Out) {
        let with = |test: fn(&Departure) -> bool| {
            self.waiting.iter().filter(|(_, it)| test(it)).map(|(node, _)| *node).collect()
        };
        let departures = OwnDepartures {
            announced: self.waiting.keys().chain(self.removed.keys()).copied().collect(),
            pending: with(|_| true),
            at_last_check: with(|departure| !matches!(departure.order, Order::Unknown)),
            waiting_for_work: with(|departure| departure.waits_for_work),
        };
        if departures != cluster.departures {
            out.mutate(Mutation::SetDepartures(departures));
        }
    }

    /// The ID of the request for a pending departure.
    pub(crate) fn request_of(&self, node: &NodeKey) -> Option<u64> {
        self.waiting.get(node).map(|departure| departure.request)
    }

    /// Ends a departure. `response` is `None` if it follows later.
    pub(crate) fn finish(&mut self, cluster: &ClusterState, node: NodeKey, response: Option<Answer>, out: &mut Out) {
        let Some(Departure { request, id, order, .. }) = self.waiting.remove(&node) else { return };
        if !response.as_ref().is_some_and(Result::is_err) {
            self.removed.insert(node, cluster.now.mono + ANNOUNCED_FOR);
        } else if !matches!(order, Order::Unknown) {
            out.call(Call::Ignored, Question::Propose(Command::Stay(command::Departure { node, id })));
        }
        if node == cluster.me {
            self.catalogs.clear();
        }
        if let Some(response) = response {
            out.reply(request, response);
        }
    }

    /// Cancels the departure of a member, if this node has a request for it.
    pub(crate) fn cancel(&mut self, node: &NodeKey) {
        if let Some(departure) = self.waiting.get_mut(node) {
            (departure.is_cancelled, self.has_news) = (true, true);
        }
    }

    pub(crate) fn voters_answered(&mut self, now: Mono, asked: Mono, answer: Answered) {
        let standing = match answer {
            Answered::Status(standing) if !standing.voters.is_empty() => Some(standing),
            _ => None,
        };
        let is_leaderless = standing.as_ref().is_none_or(|standing| standing.leader.is_none());
        self.leaderless_since = self.leaderless_since.or(Some(asked)).filter(|_| is_leaderless);
        (self.heard, self.due) = (Some((asked, standing)), now + CHECK_EVERY);
        (self.is_asking, self.has_news) = (false, true);
    }

    pub(crate) fn survey_answered(&mut self, node: &NodeKey, asked: Mono, answer: Answered) {
        if let (Some(departure), Answered::Survey(survey)) = (self.waiting.get_mut(node), answer)
            && departure.survey.as_ref().map_or(departure.since, |(before, _)| *before) <= asked
        {
            (departure.survey, self.has_news) = (Some((asked, *survey)), true);
        }
    }

    pub(crate) fn depart_answered(&mut self, now: Mono, (node, id): (&NodeKey, u64), answer: Answered) {
        let Some(departure) = self.waiting.get_mut(node).filter(|departure| departure.id == id) else { return };
        departure.order = match answer {
            Answered::Applied { index, reply: Reply::Departing(earlier) } => {
                self.due = now;
                Order::Entered { index, at: now, earlier: earlier.into_iter().collect() }
            }
            _ => Order::Unknown,
        };
    }
}

impl Handover {
    pub(super) fn begin_departure(
        &mut self,
        cluster: &ClusterState,
        request: u64,
        node: NodeKey,
        how: Departing,
        out: &mut Out,
    ) -> Option<Answer> {
        if self.waiting.contains_key(&node) {
            let name = cluster.shown(&node);
            let refusal = Refusal::conflict(format!("`{name}` is already being removed"));
            return Some(Err(refusal.hint(format!("`narun node uncordon {name}` cancels that"))));
        }
        let (earlier, announced) = ([node].into(), cluster.departing());
        let copies =
            cluster.last_copies(&Absentees { node, earlier: &earlier, announced: &announced }, &Survey::default());
        if let Some(refusal) = cluster.refusal_for_loss(&node, &copies) {
            return Some(Err(refusal));
        }
        let now = cluster.now.mono;
        let departure = Departure {
            request,
            id: out.rng.random(),
            how,
            since: now,
            is_cancelled: false,
            survey: None,
            order: Order::Unknown,
            missing: (usize::MAX, now),
            waits_for_work: false,
        };
        self.waiting.insert(node, departure);
        self.due = now;
        self.announce(cluster, out);
        None
    }

    /// Handles the root of a member's catalog. A leaving node needs a member that has all its changes.
    pub(crate) fn compare_for_departure(
        &mut self,
        cluster: &ClusterState,
        from: NodeKey,
        catalog: [u8; 32],
        out: &mut Out,
    ) {
        if cluster.departures.is_departing(&cluster.me) {
            self.catalogs.insert(from, catalog);
        } else if cluster.reports.facts(&from).is_some_and(|facts| facts.departing.contains(&from))
            && catalog == cluster.catalog.tree().root()
        {
            out.send_when_durable(from, &sync::roots(&cluster.catalog, &cluster.roster));
        }
    }

    fn ask_for_departures(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        self.is_asking = true;
        out.call(Call::Voters(now), Question::Status);
        for node in self.waiting.keys().copied().collect::<Vec<_>>() {
            if cluster.may_survey() {
                let scope = SurveyScope { node: Some(node), with_unstarted: false };
                out.call(Call::Departure(node, now), Question::Survey(scope));
            }
        }
        let departing = cluster.departing();
        let peer = cluster.nodes.connected().iter().find(|peer| !departing.contains(peer));
        if let Some(peer) =
            peer.filter(|_| cluster.departures.is_departing(&cluster.me) && !self.is_catalog_handed_over(cluster))
        {
            out.send(*peer, &sync::roots(&cluster.catalog, &cluster.roster));
        }
    }

    /// Whether a member that stays has had this node's current catalog, or cannot say so.
    fn is_catalog_handed_over(&self, cluster: &ClusterState) -> bool {
        let (root, departing) = (cluster.catalog.tree().root(), cluster.departing());
        !cluster.all_support(Feature::CatalogHandover)
            || self.catalogs.iter().any(|(node, theirs)| *theirs == root && !departing.contains(node))
    }

    fn judge_departure(&mut self, cluster: &ClusterState, node: NodeKey, out: &mut Out) -> DepartureStep {
        let (now, name, departure) = (cluster.now.mono, cluster.shown(&node), &self.waiting[&node]);
        let (waited, how, id) = (now.since(departure.since), departure.how, departure.id);
        if !cluster.nodes.is_member(&node) {
            return DepartureStep::Go;
        }
        if departure.is_cancelled {
            return DepartureStep::Refuse(Refusal::conflict(format!(
                "the departure of `{name}` was cancelled; it stays a member"
            )));
        }
        // The user has confirmed the loss of the volumes that were there before.
        if let Some(instance) = cluster.arrivals(&node).next().filter(|_| cluster.is_up(&node)) {
            let text = format!("`{name}` stays a member: the volumes of `{instance}` are on their way there");
            let hint = "wait until they have arrived and move them again, or cancel the move or restore";
            return DepartureStep::Refuse(Refusal::conflict(text).hint(hint));
        }
        let Some((_, standing)) = self.heard.as_ref().filter(|(asked, _)| *asked >= departure.since) else {
            return DepartureStep::Wait;
        };
        // An election can occur at any time during a departure, and moving the leader's vote causes one.
        let leaderless_for = self.leaderless_since.map(|since| now.since(since).min(waited));
        let is_electing = leaderless_for.is_some_and(|span| span < PATIENCE);
        let vote = match cluster.judge_vote(&node, standing.as_ref(), waited) {
            DepartureStep::Refuse(_) if is_electing => DepartureStep::Wait,
            refused @ DepartureStep::Refuse(_) => return refused,
            vote => vote,
        };
        // Without a leader, concurrent departures are known only from their announcements.
        let is_ordered = (cluster.runs.runner().is_upgraded() || cluster.all_support(Feature::UpgradedLedger))
            && (leaderless_for.is_none() || is_electing);
        let mut pending = match self.pending_for(cluster, node, is_ordered) {
            Ok(pending) => pending,
            Err(refusal) => return DepartureStep::Refuse(refusal),
        };
        if matches!(vote, DepartureStep::Wait) {
            pending.push("the ledger's leader has not moved its vote".to_owned());
        }
        let Some(departure) = self.waiting.get_mut(&node) else { return DepartureStep::Wait };
        match departure.order {
            Order::Entered { .. } if pending.is_empty() => return DepartureStep::Go,
            Order::Unknown if pending.is_empty() && !is_ordered => return DepartureStep::Go,
            Order::Unknown if pending.is_empty() => {
                departure.order = Order::Asked;
                let command = Command::Depart(command::Departure { node, id });
                out.call(Call::Depart(node, id), Question::Propose(command));
            }
            Order::Unknown | Order::Asked | Order::Entered { .. } => {}
        }
        if waited < how.within.max(PATIENCE) {
            return DepartureStep::Wait;
        }
        pending.extend(pending.is_empty().then(|| "the ledger has not responded".to_owned()));
        let text = format!("`{name}` stays a member: after {} s, {}", waited.as_secs(), listed(&pending));
        let hint =
            "try again with a longer `--timeout`; `--now` does not wait for jobs, and `--force` skips the handover";
        DepartureStep::Refuse(Refusal::unavailable(text).hint(hint))
    }

    /// What a departure still waits for, apart from the vote. Fails if something would be lost.
    fn pending_for(&mut self, cluster: &ClusterState, node: NodeKey, is_ordered: bool) -> Result<Vec<String>, Refusal> {
        let (now, departure, announced) = (cluster.now.mono, &self.waiting[&node], cluster.departing());
        let (earlier, known_from, asked_from) = match &departure.order {
            Order::Entered { index, at, earlier } if !bug!(DeparturesNotOrdered) => (earlier.clone(), *index, *at),
            _ if is_ordered => ([node].into(), 0, departure.since),
            _ => (announced.clone(), 0, departure.since),
        };
        let announced = if bug!(DeparturesNotOrdered) { BTreeSet::new() } else { announced };
        let absentees = Absentees { node, earlier: &earlier, announced: &announced };
        if cluster.nodes.members().keys().all(|member| earlier.contains(member)) {
            let text = format!("cannot remove `{}`: all other members are leaving", cluster.shown(&node));
            return Err(Refusal::conflict(text));
        }
        let (none, survey) = (Survey::default(), departure.survey.as_ref().filter(|(asked, _)| *asked >= asked_from));
        let copies = cluster.last_copies(&absentees, survey.map_or(&none, |(_, survey)| survey));
        if let Some(refusal) = cluster.refusal_for_loss(&node, &copies) {
            return Err(refusal);
        }
        let mut pending: Vec<String> =
            copies.iter().map(|one| format!("`{}` has no other copy", one.subject)).collect();
        // The blobs of jobs are known from the renewals.
        let is_informed =
            survey.is_some() && cluster.runs.runner().known() >= known_from && cluster.demand.knows_jobs();
        if !cluster.caught_up || !cluster.copies.is_known() || (is_ordered && !is_informed) {
            pending.push("this node does not know yet what depends on it".to_owned());
        }
        if node == cluster.me && !self.is_catalog_handed_over(cluster) {
            pending.push("no other member has confirmed its changes to the catalog".to_owned());
        }
        let mut work: Vec<String> = survey.iter().flat_map(|(_, it)| &it.on_node).map(ToString::to_string).collect();
        if work.is_empty() && node == cluster.me && cluster.attempted().next().is_some() {
            work.push("a job".to_owned());
        }
        let waits_for_work = departure.how.waits_for_work && !work.is_empty();
        pending.extend(work.iter().filter(|_| waits_for_work).map(|work| format!("{work} has not finished")));
        let missing =
            if cluster.is_up(&node) && !bug!(BlobsNotHandedOver) { cluster.missing_copies(&absentees) } else { 0 };
        let Some(departure) = self.waiting.get_mut(&node) else { return Ok(pending) };
        departure.waits_for_work |= waits_for_work;
        if missing < departure.missing.0 {
            departure.missing = (missing, now);
        }
        let has_time = now.since(departure.since) + PATIENCE < departure.how.within;
        if missing > 0 && has_time && now.since(departure.missing.1) < COPIED_WITHIN {
            pending.push(format!("{missing} copies of its blobs are missing"));
        }
        Ok(pending)
    }
}

impl ClusterState {
    /// Members that are about to be removed, as announced by the nodes removing them.
    pub(crate) fn departing(&self) -> BTreeSet<NodeKey> {
        let others = self.reports.announcing().iter().filter(|node| {
            // A node that is down will not complete a removal.
            **node != self.me && self.nodes.is_member(node) && self.nodes.status(node).0 != NodeStatus::Down
        });
        let others = others.filter_map(|node| self.reports.facts(node)).flat_map(|facts| &facts.departing);
        others.copied().chain(self.departures.announced()).collect()
    }

    fn refusal_for_loss(&self, node: &NodeKey, consequences: &[Consequence]) -> Option<Refusal> {
        let lost = consequences.iter().filter(|one| one.fate == Fate::Lost);
        let lost: Vec<String> = lost.map(|one| one.message.clone()).collect();
        let text = format!("cannot remove `{}`: {}", self.shown(node), listed(&lost));
        let hint = "bring back or add a node that can take it over (for a secret, see `narun secret set --nodes`), or \
                    use `--force` to discard it";
        (!lost.is_empty()).then(|| Refusal::conflict(text).hint(hint))
    }
}

fn listed(items: &[String]) -> String {
    let more = (items.len() > NAMED_MAX).then(|| format!("and {} more", items.len() - NAMED_MAX));
    items.iter().take(NAMED_MAX).cloned().chain(more).collect::<Vec<_>>().join("; ")
}
