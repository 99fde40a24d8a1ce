//! Groups the problems of the view into topics, each of which is reported once. Pure.
//!
//! All failing instances of a service are one topic, whether they are retried, crash in a loop or have given up. So
//! are the failing exports by OTLP, of all signals and nodes.

use std::collections::BTreeMap;

use narun_core::ids::{NodeKey, ServiceName, TargetName};
use narun_core::reason::InstanceSubject;
use narun_crdt::notification::{About, Kind};

use super::digest;
use crate::access::service_of_instance;
use crate::settings::otlp::Signal;
use crate::view::{Problem, ProblemCode, View};

/// The code of the topic that stands for the failing instances of a service.
pub(super) const INSTANCES_FAILING: &str = "instances-failing";

/// The code of the topic that stands for all failing exports by OTLP.
const OTLP_FAILING: &str = "otlp-failing";

/// The maximum length of a name, in bytes. Only host names are longer.
const NAME_LEN_MAX: usize = 80;

/// The maximum length of a message and of a hint, in bytes, so that the sender's record stays within its limit.
const TEXT_LEN_MAX: usize = 320;

/// The maximum length of a summary, in bytes. The record has one for each open problem.
const SUMMARY_LEN_MAX: usize = 120;

/// One or more current problems.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Topic {
    pub(super) about: About,
    pub(super) message: String,
    pub(super) hint: String,
    /// The node whose report shows the problem.
    pub(super) witness: Option<NodeKey>,
    /// How many more problems the topic stands for.
    pub(super) more: usize,
}

/// Puts text on one line of bounded length.
pub(super) fn short(text: &str) -> String {
    line_within(text, TEXT_LEN_MAX)
}

/// The part of a message that is kept until the problem ends.
pub(super) fn summary(message: &str) -> String {
    line_within(message, SUMMARY_LEN_MAX)
}

fn line_within(text: &str, len_max: usize) -> String {
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    let mut line = text.split(is_blank).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    if line.len() > len_max {
        line.truncate(line.floor_char_boundary(len_max - 3));
        line.push_str("...");
    }
    line
}

/// Whether a notice is about the failures of this target.
pub(super) fn is_outage_of(about: &About, target: &TargetName) -> bool {
    about.code == ProblemCode::NotificationFailing.words().0 && about.name() == target.as_str()
}

/// The current topics. A sender without the lease reports that as a problem of its own.
pub(super) fn topics(view: &View, has_lease: bool) -> BTreeMap<u64, Topic> {
    let no_majority = Problem {
        subject: "ledger".to_owned(),
        code: ProblemCode::NoSlotFires,
        message: "the sender cannot reach a majority of the voters: its side of the cluster starts no runs".to_owned(),
        hint: "`narun status` shows the voters; another side may have a majority and send too".to_owned(),
    };
    let problems = view.problems.iter().filter(|problem| problem.code != ProblemCode::NoSlotFires);
    let mut topics: BTreeMap<u64, Topic> = BTreeMap::new();
    for problem in problems.chain((!has_lease).then_some(&no_majority)) {
        let (key, topic) = topic_of(view, problem);
        topics.entry(key).and_modify(|known| known.more += 1).or_insert(topic);
    }
    topics
}

fn topic_of(view: &View, Problem { subject, code, message, hint }: &Problem) -> (u64, Topic) {
    if matches!(code, ProblemCode::Host(kind) if Signal::ALL.iter().any(|signal| signal.export_problem() == *kind)) {
        let about = About { kind: Kind::Cluster, code: OTLP_FAILING.to_owned(), names: vec!["otlp".to_owned()] };
        let (message, hint) = (short(&format!("{subject}: {message}")), short(hint));
        return (digest(&[OTLP_FAILING.as_bytes()]), Topic { about, message, hint, witness: None, more: 0 });
    }
    let (word, object) = code.words();
    let instance = InstanceSubject::parse(subject);
    let name = match (&instance, object) {
        (Some(instance), _) => service_of_instance(instance.instance),
        (None, "volume") if *code == ProblemCode::VolumesOutOfReach => {
            service_of_instance(subject.split('/').next().unwrap_or(subject))
        }
        (None, _) => subject,
    };
    let (word, detail) = match code {
        ProblemCode::Retried | ProblemCode::CrashLoop | ProblemCode::Finished => (INSTANCES_FAILING, ""),
        ProblemCode::Host(kind) | ProblemCode::BadMessages(kind) => (word, kind.as_str()),
        // Each rollback is news. Its message names the revisions, and does not change.
        ProblemCode::UndoneUpdate | ProblemCode::AppRolledBack => (word, message.as_str()),
        _ => (word, ""),
    };
    let kind = match (code, object) {
        (ProblemCode::UndoneUpdate | ProblemCode::AppRolledBack, _) => Kind::Rollback,
        (_, "node") => Kind::Node,
        (_, "service" | "app" | "instance") => Kind::Service,
        (_, "schedule" | "workflow" | "job") => Kind::Run,
        (_, "volume" | "backup" | "snapshot" | "blob" | "secret") => Kind::Data,
        (_, "certificate") => Kind::Certificate,
        _ => Kind::Cluster,
    };
    let witness = match (&instance, code) {
        (Some(instance), _) => Some(instance.node),
        (None, ProblemCode::OutOfReach) => None,
        (None, _) => (kind == Kind::Node).then_some(name),
    };
    let witness = witness.and_then(|name| view.nodes.binary_search_by(|it| it.name.as_str().cmp(name)).ok());
    let topic = Topic {
        about: about(view, kind, word, name),
        message: short(&if name == subject.as_str() { message.clone() } else { format!("{subject}: {message}") }),
        hint: short(hint),
        witness: witness.map(|at| view.nodes[at].key),
        more: 0,
    };
    (digest(&[word.as_bytes(), name.as_bytes(), detail.as_bytes()]), topic)
}

/// Describes an object. A part of an app also matches the filters for that app.
pub(super) fn about(view: &View, kind: Kind, code: &str, name: &str) -> About {
    let service = ServiceName::new(name).ok().filter(|_| kind != Kind::Node);
    let app = service.and_then(|service| view.apps.owners.get(&service)).map(|part| part.app.to_string());
    let name = name[..name.floor_char_boundary(NAME_LEN_MAX)].to_owned();
    About { kind, code: code.to_owned(), names: std::iter::once(name).chain(app).collect() }
}
