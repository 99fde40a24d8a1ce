//! Decides what a token may do. Pure.
//!
//! A token can get code or data only into programs that it could have deployed itself, except through what their
//! deployer declared: a workflow's inputs, its triggers and its approvals. `affected` therefore lists everything that a
//! request names, replaces or feeds, and [`authorize`] checks each item against the token's grant. The engine does both
//! before it executes the request. `scoped` hides what a token may not see.

mod affected;
pub(crate) mod deploy_steps;
mod memory;
pub mod oidc;
pub(crate) mod rules;
mod scoped;
mod snapshots;
mod token_users;
pub(crate) mod tokens;

#[cfg(test)]
mod approval_tests;
#[cfg(test)]
mod manual_tests;
#[cfg(test)]
mod team_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod traffic_tests;
#[cfg(test)]
mod webhook_tests;

use std::fmt;

use narun_core::ids::{ServiceName, VolumeId};
use narun_core::refusal::Refusal;
use narun_crdt::access::{Action, Grant, Named, Right};
use narun_crdt::revision::Revision;
use narun_ledger_core::job::JobBody;
use narun_spec::{Privileges, ServiceSpec, compose_key};

pub use scoped::{is_problem_visible, service_of_instance};
pub use token_users::TokenUsers;

/// An operation that the engine does not execute itself, but has to authorize.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Intent {
    /// Run this job again, or send input to it.
    UseJob(Box<ServiceSpec>),
    /// The same for a job of `narun run`, which has the secrets and the connections of its service.
    UseOneOff { spec: Box<ServiceSpec>, is_repeated: bool },
    /// Run a command beside an instance of this service.
    Enter(ServiceName),
    /// Read or write the files of this volume or of its snapshots.
    UseVolume(VolumeId),
    /// Deploy this workflow file, perhaps as a dry run.
    DeployWorkflow(String),
}

impl Intent {
    /// The intent to use a job, or to run it again. `None` if this version cannot read it.
    pub fn use_job(revision: &Revision, is_repeated: bool) -> Option<Self> {
        let spec = Box::new(ServiceSpec::from_stored(&revision.spec).ok()?);
        Some(if revision.one_off.is_some() { Self::UseOneOff { spec, is_repeated } } else { Self::UseJob(spec) })
    }
}

/// A named object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    /// Such as `service` or `secret`.
    pub kind: &'static str,
    pub name: String,
}

impl Object {
    pub fn new(kind: &'static str, name: impl ToString) -> Self {
        Self { kind, name: name.to_string() }
    }

    /// A job. A build counts as a part of its service.
    pub fn of_job(spec: &ServiceSpec) -> Self {
        Self::new(if spec.is_build() { "build" } else { "job" }, &spec.name)
    }

    /// A job in the ledger. One of `narun run` counts as a part of its service too.
    pub fn of_stored_job(body: &JobBody) -> Option<Self> {
        let revision: Revision = minicbor::decode(&body.0).ok()?;
        let spec = ServiceSpec::from_stored(&revision.spec).ok()?;
        Some(if revision.one_off.is_some() { Self::new("program of", &spec.name) } else { Self::of_job(&spec) })
    }

    pub fn is_in_scope(&self, grant: &Grant) -> bool {
        grant.covers(Named::of(self.kind), &self.name)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} `{}`", self.kind, self.name)
    }
}

/// One thing that a request affects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Affected {
    /// The request takes this action, explicitly or as a part of another one.
    Action(Action),
    /// The request reads or changes this object.
    Name(Object),
    /// The request defines a program. `label` names its step or its part.
    NewProgram { label: Option<String>, privileges: Privileges },
    /// The request gives a route to this host.
    Host(String),
    /// The request sets the memory of a program.
    Memory(Demand),
    /// The request replaces, enters or deletes a program of `owner`, or changes `through`, which the program uses.
    /// `privileges` is `None` if a later version of narun wrote the program's specification.
    Program { owner: Object, through: Option<Object>, privileges: Option<Privileges> },
    /// The request changes `through`, which `owner` uses, whether or not `owner` has programs.
    Within { owner: Object, through: Option<Object> },
    /// The request feeds or replaces the workflow `owner`, perhaps by changing `through`, and its steps deploy with
    /// `grant`. `None` means all rights.
    Deployer { owner: Object, through: Option<Object>, grant: Option<Grant> },
    /// The request destroys or overwrites the stored data that this text names.
    Data(String),
    /// Only `admin` may do what this text says.
    Reserved(String),
}

/// The memory that a service or a job may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demand {
    name: ServiceName,
    is_job: bool,
    instances: u64,
    /// 0 means unlimited.
    each_mb: u64,
}

/// Checks that a grant covers everything that a request affects.
pub fn authorize(grant: &Grant, affected: impl IntoIterator<Item = Affected>) -> Result<(), Refusal> {
    affected.into_iter().try_for_each(|one| match one {
        Affected::Action(action) => check_action(grant, action),
        _ if grant.right == Right::Admin => Ok(()),
        Affected::Name(object) if object.is_in_scope(grant) => Ok(()),
        Affected::Name(object) => {
            let remedy = if object.kind == "job" { "; give the job such a name with `--name`" } else { "" };
            Err(Refusal::not_allowed(format!("{object} is outside this token's scope"))
                .hint(scope_hint(grant) + remedy))
        }
        Affected::NewProgram { label, privileges } => check_new(grant, &privileges).map_err(|refusal| match label {
            Some(label) => Refusal { message: format!("{label}: {}", refusal.message), ..refusal },
            None => refusal,
        }),
        Affected::Host(host) if grant.limits.allows_host(&host) => Ok(()),
        Affected::Host(host) => Err(Refusal::not_allowed(format!("this token does not allow routes for `{host}`"))
            .hint(format!("the token is limited to the hosts {}", listed(&grant.limits.hosts)))),
        // `check_memory` needs the other services too.
        Affected::Memory(_) => Ok(()),
        Affected::Program { owner, through, privileges } => check_program(grant, &owner, through, privileges),
        Affected::Within { owner, through } => check_within(grant, &owner, through.as_ref()),
        Affected::Deployer { grant: Some(theirs), .. } if grant.reaches_as_far_as(&theirs) => Ok(()),
        Affected::Deployer { owner, through, .. } => {
            check_within(grant, &owner, through.as_ref())?;
            let subject =
                through.map_or_else(|| owner.to_string(), |through| format!("{through} is used by {owner}, which"));
            Err(Refusal::not_allowed(format!("{subject} deploys with more rights than this token has"))
                .hint("use a token with all users and names of that workflow's deployer"))
        }
        Affected::Data(object) if !grant.run_as.iter().any(|user| grant.may_run_as(user)) => {
            let text = format!("this token may not run programs, so it may not replace or delete {object} either");
            Err(Refusal::not_allowed(text).hint(RUN_AS_HINT))
        }
        Affected::Data(_) => Ok(()),
        Affected::Reserved(what) => Err(needs_admin(grant, &what)),
    })
}

const RUN_AS_HINT: &str = "`narun token create --role operate --run-as USER` creates a token that allows it";

fn check_action(grant: &Grant, action: Action) -> Result<(), Refusal> {
    let word = action.word();
    if !grant.right.covers(action.right()) {
        let (needed, role) = (action.right().word(), grant.right.word());
        let text = format!("this request requires the role `{needed}`, but this token has `{role}`");
        Err(Refusal::not_allowed(text).hint("`narun token create --role` creates a token with another role"))
    } else if !grant.lists(action) {
        let hint = format!("the token allows only {}", listed(&grant.allow));
        Err(Refusal::not_allowed(format!("this token does not allow the action `{word}`")).hint(hint))
    } else if !grant.permits(action) {
        let text = format!("the action `{word}` affects the whole cluster, but this token has a scope");
        Err(Refusal::not_allowed(text).hint(scope_hint(grant)))
    } else {
        Ok(())
    }
}

/// What a grant lacks for a program.
enum Lack<'a> {
    /// `None` is narun's own user.
    User(Option<&'a str>),
    Owner(&'a str),
    Setting(&'static str),
}

fn lack<'a>(grant: &Grant, privileges: &'a Privileges) -> Option<Lack<'a>> {
    let Privileges { user, owners, settings } = privileges;
    if !user.as_ref().is_some_and(|user| grant.may_run_as(user)) {
        return Some(Lack::User(user.as_deref()));
    }
    let owner = owners.iter().find(|owner| !grant.may_run_as(owner)).map(String::as_str);
    owner.map(Lack::Owner).or(settings.first().map(|setting| Lack::Setting(setting)))
}

fn check_new(grant: &Grant, privileges: &Privileges) -> Result<(), Refusal> {
    let text = match lack(grant, privileges) {
        None => return Ok(()),
        Some(Lack::Setting(setting)) => {
            let hint = compose_key(setting).map(|key| format!("in a Compose file, this comes from {key}"));
            return Err(Refusal { hint, ..needs_admin(grant, setting) });
        }
        Some(Lack::Owner(owner)) => {
            let text = format!("`mounts`: this token does not allow `{owner}` as the owner of a file");
            return Err(Refusal::not_allowed(text).hint("omit `owner`: the files then belong to the program's user"));
        }
        Some(Lack::User(Some(user))) => format!("this token does not allow running programs as `{user}`"),
        Some(Lack::User(None)) => {
            "without `user`, or with a name as the user of an image, a program may run as narun's own user, which this \
             token does not allow"
                .to_owned()
        }
    };
    Err(Refusal::not_allowed(text).hint(match grant.run_as.is_empty() {
        true => RUN_AS_HINT.to_owned(),
        false => format!(
            "the token allows {}: set `user` in the specification, or pass `--user`; in an image, it must be a number",
            listed(&grant.run_as)
        ),
    }))
}

fn check_within(grant: &Grant, owner: &Object, through: Option<&Object>) -> Result<(), Refusal> {
    // The message does not reveal a name that the request did not contain.
    let text = match through {
        _ if owner.is_in_scope(grant) => return Ok(()),
        Some(through) => format!("{through} is used outside this token's scope"),
        None => format!("{owner} is outside this token's scope"),
    };
    Err(Refusal::not_allowed(text).hint(scope_hint(grant) + "; ask an administrator to make this change"))
}

fn check_program(
    grant: &Grant,
    owner: &Object,
    through: Option<Object>,
    privileges: Option<Privileges>,
) -> Result<(), Refusal> {
    check_within(grant, owner, through.as_ref())?;
    let what = match privileges.as_ref().map(|privileges| lack(grant, privileges)) {
        Some(None) => return Ok(()),
        Some(Some(Lack::User(Some(user)))) => format!("runs as `{user}`"),
        Some(Some(Lack::User(None))) => "runs as narun's own user".to_owned(),
        Some(Some(Lack::Owner(owner))) => format!("has files that belong to `{owner}`"),
        Some(Some(Lack::Setting(setting))) => format!("has {setting}"),
        None => "was written by a newer version of narun".to_owned(),
    };
    let text = match through {
        Some(through) => format!("{through} is used by {owner}, which {what}; this token does not allow that"),
        None => format!("{owner} {what}, which this token does not allow"),
    };
    let users = if grant.run_as.is_empty() { "no users".to_owned() } else { listed(&grant.run_as) };
    Err(Refusal::not_allowed(text)
        .hint(format!("a token can affect only programs that it may deploy; this one allows {users}")))
}

fn needs_admin(grant: &Grant, what: &str) -> Refusal {
    Refusal::not_allowed(format!("{what} requires the role `admin`, but this token has `{}`", grant.right.word()))
}

fn scope_hint(grant: &Grant) -> String {
    format!("the token is limited to the names {}", listed(&grant.scope))
}

fn listed<'a>(texts: impl IntoIterator<Item = &'a String>) -> String {
    texts.into_iter().map(|text| format!("`{text}`")).collect::<Vec<_>>().join(", ")
}
