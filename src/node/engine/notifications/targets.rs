//! Users' requests: adding, deleting and testing targets. Pure.
//!
//! A target is the internal secret `key/notify/NAME`, encrypted for every member that runs services. The API encrypts
//! the URL and the shell decrypts it for one attempt, so the engine never sees it.

use std::ops::RangeInclusive;

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{SecretName, ServiceName, TargetName};
use narun_core::refusal::Refusal;
use narun_crdt::notification::{AREA, About, Format, Kind, Notice, State, Target};
use narun_ledger_core::survey::Survey;

use super::SENDER;
use crate::ClusterState;
use crate::effect::Response;
use crate::input::SealedSecret;
use crate::notifications::Notifications;
use crate::out::Out;
use crate::requests::Answer;
use crate::secrets::{delete_secret, put_secret};

/// The maximum number of targets. The sender's record has a queue for each.
pub(super) const TARGETS_MAX: usize = 16;

/// The maximum number of name patterns of a target, and the length of each in bytes. They are stored in a description.
const PATTERNS_MAX: usize = 24;
const PATTERN_LEN_MAX: usize = 80;

/// The intervals of heartbeats, in seconds.
const HEARTBEAT_SECONDS: RangeInclusive<u64> = 1..=86_400;

#[derive(Clone, Debug)]
pub enum Request {
    /// Store a target. `sealed` is its encrypted address, for the secret [`Request::secret_of`] its name.
    Put {
        name: TargetName,
        target: Target,
        sealed: Box<SealedSecret>,
        may_replace: bool,
    },
    Delete(TargetName),
    /// Return a test message for a target, which the caller sends.
    Test(TargetName),
}

impl Request {
    /// The secret that holds a target.
    pub fn secret_of(name: &TargetName) -> SecretName {
        SecretName::internal(AREA, name.as_str())
    }
}

fn check(target: &Target) -> Result<(), Refusal> {
    let has_filters = !target.kinds.is_empty() || !target.names.is_empty();
    match (target.format == Format::Heartbeat, target.every_seconds) {
        (true, _) if has_filters => return Err(Refusal::invalid("a heartbeat has no content, so it takes no filters")),
        (true, Some(seconds)) if HEARTBEAT_SECONDS.contains(&seconds) => {}
        (true, _) => {
            return Err(Refusal::invalid("the interval of a heartbeat must be between one second and one day"));
        }
        (false, Some(_)) => return Err(Refusal::invalid("only a heartbeat has an interval")),
        (false, None) => {}
    }
    if target.names.len() > PATTERNS_MAX {
        return Err(Refusal::limit(format!("too many names: the limit is {PATTERNS_MAX}")));
    }
    let is_valid = |pattern: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-*".contains(c);
        (1..=PATTERN_LEN_MAX).contains(&pattern.len()) && pattern.chars().all(is_allowed)
    };
    match target.names.iter().find(|pattern| !is_valid(pattern)) {
        Some(wrong) => Err(Refusal::invalid(format!("invalid name `{}`", wrong.escape_debug()))
            .hint("give a name in which `*` stands for any text, as in `shop-*`")),
        None => Ok(()),
    }
}

impl Notifications {
    pub(crate) fn notify_request(&mut self, cluster: &ClusterState, request: Request, out: &mut Out) -> Answer {
        match request {
            Request::Put { name, target, mut sealed, may_replace } => {
                self.check_target(cluster, &name, &target, may_replace)?;
                sealed.new.description = Some(target.to_description());
                put_secret(cluster, *sealed, out)
            }
            Request::Delete(name) => delete_secret(cluster, &Request::secret_of(&name), true, &Survey::default(), out),
            Request::Test(name) => self.test_message(cluster, &name, out),
        }
    }

    fn check_target(
        &self,
        cluster: &ClusterState,
        name: &TargetName,
        target: &Target,
        may_replace: bool,
    ) -> Result<(), Refusal> {
        check(target)?;
        cluster.all_know("notifications", Feature::Notifications)?;
        if cluster.services.iter().any(|service| service.name.as_str() == SENDER) {
            let text = format!("notifications need the name `{SENDER}`, which a service has");
            return Err(Refusal::conflict(text).hint("deploy the service under another name"));
        }
        let targets = &self.targets;
        match targets.contains_key(name) {
            true if !may_replace => Err(Refusal::invalid(format!("the target `{name}` already exists"))
                .hint("use `--replace` to replace it, or choose another name")),
            false if targets.len() >= TARGETS_MAX => {
                Err(Refusal::limit(format!("too many targets: the limit is {TARGETS_MAX}")))
            }
            _ => Ok(()),
        }
    }

    fn test_message(&mut self, cluster: &ClusterState, name: &TargetName, out: &mut Out) -> Answer {
        let notice = Notice {
            incident: out.rng.random(),
            state: State::Occurred,
            about: About { kind: Kind::Cluster, code: "test".to_owned(), names: vec![name.to_string()] },
            message: "this is a test message".to_owned(),
            hint: String::new(),
            at: cluster.now.wall,
        };
        let Some(known) = self.targets.get(name) else {
            return Err(Refusal::not_found(format!("there is no notification target `{name}`"))
                .hint("`narun notify list` shows all targets"));
        };
        match cluster.delivery(name, known, vec![notice], 0) {
            Some(delivery) => Ok(Response::TestMessage(Box::new(delivery))),
            None => Err(Refusal::unavailable(format!("this node cannot decrypt the URL of `{name}`"))
                .hint("use a node that runs services")),
        }
    }
}

impl ClusterState {
    /// Refuses a service with the name of the sender's lease.
    pub(crate) fn check_not_sender(&self, name: &ServiceName) -> Result<(), Refusal> {
        match name.as_str() == SENDER && self.secrets.internal(AREA).next().is_some() {
            true => Err(Refusal::invalid(format!("the name `{SENDER}` is reserved"))),
            false => Ok(()),
        }
    }
}
