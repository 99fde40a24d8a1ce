//! The rights of a workflow's `deploy` steps, and of `terraform` steps that use a state in the cluster. Pure.
//!
//! A `deploy` step acts for the deployer of the workflow that defines it. When a run starts, that [`Authority`] becomes
//! part of the step's job, so a later deploy of the workflow gives an open run no other rights. The node that runs an
//! attempt creates a token for it. Only that node knows the token, and only until the attempt exits.
//!
//! The token for a state reaches only that state, and cannot change it if the step only plans. It outlasts the
//! revocation of the deployer's token, because a step that has changed resources must be able to record that.

use std::collections::BTreeSet;
use std::path::Path;

use data_encoding::{BASE64, HEXLOWER};

use narun_core::confinement::{Modes, PathRule};
use narun_core::ids::{BlobHash, RunId, StateName, WorkflowName};
use narun_core::layout::Layout;
use narun_core::plan::{LaunchPlan, STEP_SOCKET_VARIABLE, STEP_TOKEN_VARIABLE};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::root::STEPS_DIR;
use narun_crdt::access::{Action, Grant, Right, Token};
use narun_crdt::workflow_file::{Deployer, WorkflowFile};
use narun_ledger_core::states::StepAttempt;
use narun_spec::workflow::recipe::Recipe;
use narun_spec::workflow::{Step, Work};

use super::{Affected, Object};
use crate::ClusterState;
use crate::effect::Response;
use crate::requests::Answer;
use crate::states::{StateRequest, Write};
use crate::view::{Problem, ProblemCode};

/// What `narun deploy` and `narun up` need, including builds, a Procfile's secrets and the removal of an app's parts.
const ACTIONS: [Action; 9] = [
    Action::ClusterRead,
    Action::ServiceRead,
    Action::JobRead,
    Action::FileList,
    Action::SecretList,
    Action::LogsRead,
    Action::ServiceDeploy,
    Action::ServiceDelete,
    Action::SecretWrite,
];

const STATE_ACTIONS: [Action; 2] = [Action::StateRead, Action::StateWrite];

/// The start of a step token's ID. The ID of its attempt follows.
const ID_PREFIX: &str = "step-";

const REDEPLOY_HINT: &str = "deploy the workflow again with a valid token";

/// For whom a step deploys.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Authority {
    /// The user who deployed the workflow.
    #[n(0)]
    by: String,
    /// `None` means all rights.
    #[n(1)]
    deployer: Option<Deployer>,
}

impl Authority {
    fn of(recipe: &Recipe) -> Option<Self> {
        minicbor::decode(&BASE64.decode(recipe.authority()?.as_bytes()).ok()?).ok()
    }

    /// The deployer's grant, limited to [`ACTIONS`]. `None` if the deployer may not deploy services.
    fn grant(&self) -> Option<Grant> {
        let grant = self.deployer.as_ref().map_or_else(|| Grant::of(Right::Admin), |deployer| deployer.grant.clone());
        let allow = ACTIONS.into_iter().filter(|action| grant.permits(*action)).map(|action| action.word().to_owned());
        let allow = allow.collect();
        grant.permits(Action::ServiceDeploy).then_some(Grant { allow, ..grant })
    }
}

/// The token of one attempt of a `deploy` step.
#[derive(Debug)]
pub(crate) struct StepToken {
    hash: BlobHash,
    workflow: String,
    authority: Authority,
    /// The state that the step uses, with the step's job. `None` for a `deploy` step.
    state: Option<(StateName, RunId)>,
    /// Whether the step makes a plan and applies none. It runs the code of a module before any approval.
    only_plans: bool,
}

impl StepToken {
    /// The token in a launch plan. The keeper holds the plan, so the token survives a restart of the node.
    pub(crate) fn of(plan: &LaunchPlan) -> Option<Self> {
        let (_, secret) = plan.env.iter().find(|(name, _)| plan.may_deploy && name == STEP_TOKEN_VARIABLE)?;
        let recipe = Recipe::of_args(&plan.args)?;
        Some(Self {
            hash: BlobHash::of(secret.as_bytes()),
            authority: Authority::of(&recipe)?,
            state: recipe.state().and_then(|name| Some((StateName::new(name).ok()?, plan.known_run()))),
            only_plans: recipe.plan.is_some() && recipe.given.is_none(),
            workflow: recipe.workflow,
        })
    }

    /// Gives a step a token with this secret, and access to the socket that accepts it.
    pub(crate) fn add_to(plan: &mut LaunchPlan, secret: &[u8; 32], layout: &Layout) {
        let mut socket = layout.step_socket();
        if plan.root.is_some() {
            socket = Path::new(STEPS_DIR).join(socket.file_name().unwrap_or_default());
        }
        let socket = socket.to_string_lossy().into_owned();
        plan.may_deploy = true;
        plan.env.push((STEP_SOCKET_VARIABLE.to_owned(), socket.clone()));
        plan.env.push((STEP_TOKEN_VARIABLE.to_owned(), HEXLOWER.encode(secret)));
        if let Some(landlock) = &mut plan.confinement.landlock {
            landlock.paths.push(PathRule { path: socket, modes: Modes { write: true, ..Modes::default() } });
        }
    }
}

impl ClusterState {
    /// Records the authority of each `deploy` step of a run that is starting, and the owner of each cache. `text` is
    /// the file of the run's workflow `top`; the workflows that it uses are the current ones.
    pub(crate) fn empower(&self, step: &mut Step, top: &WorkflowName, text: &str) -> Result<(), Refusal> {
        let Work::Job { spec, recipe } = &mut step.work else { return Ok(()) };
        let name = WorkflowName::from_service_name(&spec.name);
        let known = self.workflows.get(&name).filter(|known| name != *top || known.file.text == text);
        if let Some(cache) = &mut recipe.cache {
            // A deployer with more rights must not inherit files. A file that has been replaced has its own cache.
            let grant = known.map(|known| known.file.deployer.as_ref().map(|deployer| &deployer.grant));
            cache.owner = BlobHash::of(format!("{:?}", grant.ok_or(text)).as_bytes()).to_string();
            spec.args = recipe.to_args();
        }
        let verb = if recipe.deploy.is_some() { "deploy" } else { "use its state" };
        let Some(recorded) = recipe.authority_mut() else { return Ok(()) };
        let Some(WorkflowFile { by, deployer, .. }) = known.map(|known| (*known.file).clone()) else {
            let text = format!("step `{}` cannot {verb}, because `{top}` has since been changed or deleted", step.name);
            return Err(Refusal::conflict(text).hint("start a new run with `narun workflow run`"));
        };
        let authority = minicbor::to_vec(Authority { by, deployer }).expect("encoding into memory cannot fail");
        *recorded = BASE64.encode(&authority);
        spec.args = recipe.to_args();
        Ok(())
    }

    /// Checks that an attempt of a `deploy` step may start.
    pub(crate) fn check_step(&self, recipe: &Recipe) -> Result<(), Refusal> {
        let authority = Authority::of(recipe)
            .ok_or_else(|| Refusal::not_allowed("this step was not given the rights of its workflow's deployer"))?;
        let checked = match recipe.state() {
            Some(state) => self.check_state_step(&authority, state),
            None => self.grant_of_step(&authority).map(drop),
        };
        checked.map_err(|refusal| Refusal::not_allowed(format!("{}; {REDEPLOY_HINT}", refusal.message)))
    }

    fn check_state_step(&self, authority: &Authority, state: &str) -> Result<(), Refusal> {
        self.check_unrevoked(authority)?;
        let needed =
            STATE_ACTIONS.map(Affected::Action).into_iter().chain([Affected::Name(Object::new("state", state))]);
        authority.deployer.as_ref().map_or(Ok(()), |deployer| super::authorize(&deployer.grant, needed))
    }

    fn grant_of_token(&self, token: &StepToken) -> Result<Grant, Refusal> {
        let Some((state, _)) = &token.state else { return self.grant_of_step(&token.authority) };
        let allow = STATE_ACTIONS.into_iter().map(|action| action.word().to_owned()).collect();
        Ok(Grant { scope: [state.to_string()].into(), allow, ..Grant::of(Right::Operate) })
    }

    /// Refuses the requests about its own state that a step's tool never makes.
    pub(crate) fn check_step_request(&self, attempt: RunId, request: &StateRequest) -> Result<(), Refusal> {
        let only_plans = self.runs.step_tokens().any(|(known, token)| known == attempt && token.only_plans);
        let text = match request {
            StateRequest::List(_) | StateRequest::Read(..) | StateRequest::Lock { .. } | StateRequest::Unlock(..) => {
                return Ok(());
            }
            _ if only_plans => "a step that makes a plan may not change its state",
            StateRequest::MarkRestored { .. } => "a step may not restore its state",
            StateRequest::Write(_, Write { content: None, .. } | Write { force: true, .. }) => {
                "a step may not delete its state or force a write"
            }
            StateRequest::Key(_) | StateRequest::PutKey(..) | StateRequest::Write(..) => return Ok(()),
        };
        Err(Refusal::not_allowed(text))
    }

    /// The running step that has the token with this ID, and its state, if it uses one.
    pub(crate) fn state_step(&self, id: &str) -> Option<(StepAttempt, &StateName)> {
        let attempt: RunId = id.strip_prefix(ID_PREFIX)?.parse().ok()?;
        let (state, job) = self.runs.step_tokens().find(|(known, _)| *known == attempt)?.1.state.as_ref()?;
        Some((StepAttempt { job: *job, attempt }, state))
    }

    fn grant_of_step(&self, authority: &Authority) -> Result<Grant, Refusal> {
        self.check_unrevoked(authority)?;
        authority.grant().ok_or_else(|| refused("the token that deployed this workflow may not deploy services".into()))
    }

    fn check_unrevoked(&self, authority: &Authority) -> Result<(), Refusal> {
        match authority.deployer.as_ref().filter(|deployer| self.is_revoked(deployer)) {
            Some(Deployer { token_id, .. }) => {
                Err(refused(format!("the token `{token_id}`, which deployed this workflow, was revoked")))
            }
            None => Ok(()),
        }
    }

    /// The holders of the tokens that have made a workflow, or one that it includes, use the workflow of someone else.
    /// They have chosen its inputs.
    pub(crate) fn includers(&self, name: &WorkflowName) -> BTreeSet<String> {
        let holder = |file: &WorkflowFile| {
            let holder = file.by.strip_suffix(&format!(" (token {})", file.deployer.as_ref()?.token_id))?;
            Some(holder.trim_end_matches(" (page)").to_owned())
        };
        let (mut seen, mut open, mut found) = (BTreeSet::from([name]), vec![name], BTreeSet::new());
        while let Some(known) = open.pop().and_then(|name| self.workflows.get(name)) {
            let uses = known.outline.iter().flat_map(|outline| &outline.uses);
            for (name, used) in uses.filter_map(|it| self.workflows.get_key_value(&WorkflowName::new(it).ok()?)) {
                found.extend(holder(&known.file).filter(|own| holder(&used.file).as_ref() != Some(own)));
                open.extend(seen.insert(name).then_some(name));
            }
        }
        found
    }

    /// Finds the running step whose token has this hash.
    pub(crate) fn identify_step(&self, hash: BlobHash) -> Answer {
        let (attempt, step) = self.runs.step_tokens().find(|(_, token)| token.hash == hash).ok_or_else(ended)?;
        let Grant { right, run_as, scope, allow, limits, parts: _ } = self.grant_of_token(step)?;
        let (holder, now, author) = (format!("workflow {}", step.workflow), self.now.wall, self.me);
        let token = step.authority.deployer.as_ref().map(|deployer| format!(", token {}", deployer.token_id));
        let who = format!("{holder} (deployed by {}{})", step.authority.by, token.unwrap_or_default());
        let token = Token {
            hash: hash.0,
            right,
            holder,
            run_as,
            created: now,
            expires: now,
            author,
            scope,
            allow,
            rule: None,
            limits,
        };
        Ok(Response::StepIdentified { id: format!("{ID_PREFIX}{attempt}"), who, token: Box::new(token) })
    }

    /// The grant of the step token with this ID. `None` if the ID is that of an ordinary token.
    pub(super) fn step_grant(&self, id: &str) -> Option<Result<Grant, Refusal>> {
        let attempt: RunId = id.strip_prefix(ID_PREFIX)?.parse().ok()?;
        let step = self.runs.step_tokens().find(|(known, _)| *known == attempt).ok_or_else(ended);
        Some(step.and_then(|(_, step)| self.grant_of_token(step)))
    }

    /// An expired token is not revoked: it is [kept](Self::deploying_tokens).
    pub(crate) fn is_revoked(&self, deployer: &Deployer) -> bool {
        !self.tokens.get(&deployer.token_id).is_some_and(|token| self.is_issued(token))
    }

    /// The workflows that have `deploy` steps, with their deployers.
    fn deploying_workflows(&self) -> impl Iterator<Item = (&WorkflowName, Option<&Deployer>)> {
        let deploying = self.workflows.iter().filter(|(_, known)| known.outline.as_ref().is_some_and(|it| it.deploys));
        deploying.map(|(name, known)| (name, known.file.deployer.as_ref()))
    }

    /// The tokens for which steps deploy. They are kept after their expiry, so that they can still be revoked.
    pub(super) fn deploying_tokens(&self) -> BTreeSet<&String> {
        self.deploying_workflows().filter_map(|(_, deployer)| Some(&deployer?.token_id)).collect()
    }

    /// The rights that a user who feeds the steps of this workflow would gain: its own, and those of the workflows that
    /// include it.
    pub(crate) fn deployers_behind(&self, name: &WorkflowName, through: Option<&Object>) -> Vec<Affected> {
        let including = self.workflows_including(name);
        let deploying = self.deploying_workflows().filter(|(user, _)| including.contains(user));
        let affected = deploying.map(|(user, deployer)| Affected::Deployer {
            owner: Object::new("workflow", user),
            through: through.cloned(),
            grant: deployer.map(|deployer| deployer.grant.clone()),
        });
        affected.collect()
    }

    pub(crate) fn suspended_deploys(&self) -> impl Iterator<Item = Problem> {
        self.deploying_workflows().filter_map(|(name, deployer)| {
            let token = &deployer.filter(|deployer| self.is_revoked(deployer))?.token_id;
            let has_states = self.workflows.get(name)?.outline.as_ref().is_some_and(|it| !it.states.is_empty());
            let kinds = if has_states { "`deploy` and `terraform`" } else { "`deploy`" };
            let message =
                format!("its {kinds} steps are suspended: the token `{token}`, which deployed it, was revoked");
            let hint = REDEPLOY_HINT.to_owned();
            Some(Problem { subject: name.to_string(), code: ProblemCode::DeploySuspended, message, hint })
        })
    }
}

fn refused(text: String) -> Refusal {
    Refusal::not_allowed(text).hint(REDEPLOY_HINT)
}

fn ended() -> Refusal {
    Refusal::new(RefusalCode::NoToken, "this token belongs to no running `deploy` step")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use narun_crdt::ticket::ticket_id;
    use narun_ledger_core::command::Command;
    use narun_ledger_core::job::NewJob;

    use super::super::tests::{By, PLAIN, World};
    use super::*;
    use crate::input::{NewToken, Request};
    use crate::solo_cluster::name;

    const APP: By = Some(1);
    const SCOPED: By = Some(2);
    const STEP: &str = "{user: app, deploy: {config: web.yaml}}";

    impl World {
        /// Starts a run, and returns the attempt that it launches, with the hash of its token.
        fn attempt(&mut self, workflow: &str) -> Option<(RunId, BlobHash)> {
            self.attempt_plan(workflow).map(|plan| (plan.run, StepToken::of(plan).unwrap().hash))
        }

        fn attempt_plan(&mut self, workflow: &str) -> Option<&LaunchPlan> {
            self.solo.launched.clear();
            self.start(None, workflow).unwrap();
            self.pass(10);
            self.solo.launched.last()
        }

        fn identify(&mut self, hash: BlobHash) -> Result<(String, Grant), Refusal> {
            let Response::StepIdentified { id, token, .. } = self.ask(None, Request::IdentifyStep(hash))? else {
                panic!()
            };
            Ok((id, token.grant()))
        }

        fn is_suspended(&mut self) -> bool {
            self.solo.node.problems().iter().any(|problem| problem.code == ProblemCode::DeploySuspended)
        }
    }

    #[test]
    fn a_step_has_its_deployers_limits_and_its_token_ends_with_it() {
        let mut world = World::new();
        world.put_workflow(SCOPED, "a1", STEP).unwrap();
        let (attempt, hash) = world.attempt("a1").unwrap();
        // A later deploy gives the open run no more rights.
        world.put_workflow(None, "a1", STEP).unwrap();
        let (id, grant) = world.identify(hash).unwrap();
        assert!(grant.permits(Action::ServiceDeploy) && !grant.permits(Action::WorkflowDeploy), "{grant:?}");
        let delete = |world: &mut World, service: &str| {
            let request = Box::new(Request::Delete { service: name(service), keep_data: false });
            world.ask(None, Request::ByToken { id: id.clone(), request }).map(drop).map_err(|refusal| refusal.code)
        };
        assert_eq!((delete(&mut world, "a2"), delete(&mut world, "b1")), (Ok(()), Err(RefusalCode::NotAllowed)));
        assert!(world.identify(BlobHash([0; 32])).is_err());
        world.solo.end(attempt, 0);
        assert!(world.identify(hash).is_err() && delete(&mut world, "a2") == Err(RefusalCode::NoToken));
    }

    #[test]
    fn an_included_step_acts_for_the_deployer_of_its_own_workflow() {
        for (inner, outer, right) in [(APP, None, Right::Operate), (None, PLAIN, Right::Admin)] {
            let mut world = World::new();
            world.put_workflow(inner, "inner", STEP).unwrap();
            world.put_workflow(outer, "outer", "{uses: inner}").unwrap();
            let (_, hash) = world.attempt("outer").unwrap();
            let (_, grant) = world.identify(hash).unwrap();
            assert!(grant.right == right && !grant.permits(Action::TokenManage), "{grant:?}");
        }
    }

    #[test]
    fn expiry_changes_nothing_and_revocation_suspends_the_step() {
        let mut world = World::new();
        let grant = Grant { run_as: ["app".to_owned()].into(), ..Grant::of(Right::Operate) };
        let (rule, ttl, secret) = (None, Duration::from_secs(60), [7; 32]);
        let new = NewToken { holder: "ci".into(), grant: grant.clone(), rule, ttl, secret };
        world.ask(None, Request::CreateToken(Box::new(new))).unwrap();
        world.put_workflow(Some(7), "a1", STEP).unwrap();
        world.solo.node.engine.cluster.tokens.get_mut(&ticket_id(&secret)).unwrap().expires = narun_core::time::Wall(0);
        world.add_token(8, grant);
        let (attempt, hash) = world.attempt("a1").unwrap();
        assert!(world.identify(hash).is_ok() && !world.is_suspended());

        world.ask(None, Request::RevokeToken { id: ticket_id(&secret) }).unwrap();
        assert!(world.identify(hash).unwrap_err().message.contains("was revoked") && world.is_suspended());
        world.solo.end(attempt, 1);
        assert_eq!(world.attempt("a1"), None);

        let text = world.solo.node.engine.cluster.workflows[&"a1".parse().unwrap()].file.text.clone();
        world
            .ask(
                Some(8),
                Request::PutWorkflow {
                    name: "a1".parse().unwrap(),
                    text,
                    by: "ci".into(),
                    images: Vec::new(),
                    is_paused: None,
                    imported: None,
                },
            )
            .unwrap();
        assert!(!world.is_suspended() && world.attempt("a1").is_some());
    }

    #[test]
    fn a_token_cannot_feed_a_workflow_that_deploys_with_more_rights() {
        let mut world = World::new();
        world.set_secret(None, "key", None).unwrap();
        world.put_workflow(APP, "inner", "{user: app, run: make, secrets: {KEY: key}}").unwrap();
        for (deployer, is_allowed) in [(SCOPED, true), (APP, true), (None, false)] {
            let steps = if deployer == SCOPED {
                STEP.replacen('{', "{secrets: {KEY: a-key}, ", 1)
            } else {
                format!("{{uses: inner}}, {STEP}")
            };
            let secret = if deployer == SCOPED { "a-key" } else { "key" };
            world.set_secret(None, secret, None).unwrap();
            world.put_workflow(deployer, "a1", &steps).unwrap();
            assert_eq!(world.set_secret(APP, secret, None).is_ok(), is_allowed, "{deployer:?}");
        }
        let refusal = world.put_workflow(APP, "inner", "{user: app, run: other}").unwrap_err();
        assert!(refusal.message.contains("deploys with more rights"), "{refusal}");
    }

    #[test]
    fn a_cache_belongs_to_one_workflow_deployer_key_and_set_of_secrets() {
        let mut world = World::new();
        world.set_secret(None, "a-key", None).unwrap();
        let mut folder = |deployer, workflow: &str, key: &str, more: &str| {
            let step = format!("{{user: app, run: make, cache: {{paths: deps, key: {key}}}{more}}}");
            world.put_workflow(deployer, workflow, &step).unwrap();
            let plan = world.attempt_plan(workflow).unwrap().clone();
            world.solo.end(plan.run, 0);
            plan.volumes[0].folder.clone()
        };
        let first = folder(APP, "a1", "k", "");
        assert_eq!(folder(APP, "a1", "k", ", name: other"), first);
        let others = [
            folder(APP, "a2", "k", ""),
            folder(APP, "a1", "l", ""),
            folder(APP, "a1", "k", ", secrets: {KEY: a-key}"),
            folder(None, "a1", "k", ""),
        ];
        assert!(!others.contains(&first), "{others:?}");
    }

    #[test]
    fn a_plan_cannot_change_its_state_and_no_step_can_delete_it() {
        let write = |content, force| {
            StateRequest::Write(
                "prod".parse().unwrap(),
                Write { content, lock: None, force, is_from_tool: false, written_at: None, by: String::new() },
            )
        };
        let content = || Some(crate::states::tests::content(1));
        for (plans, may_write) in [(true, false), (false, true)] {
            let mut world = World::new();
            world.put_workflow(None, "a1", &format!("{{terraform: {{state: prod}}, plan: {plans}}}")).unwrap();
            let (attempt, hash) = world.attempt("a1").unwrap();
            let may = |request| world.solo.node.engine.cluster.check_step_request(attempt, &request).is_ok();
            assert_eq!(may(write(content(), false)), may_write);
            assert!(may(StateRequest::Unlock("prod".parse().unwrap(), None)));
            let (id, _) = world.identify(hash).unwrap();
            let key = (!may_write).then(|| StateRequest::Key("prod".parse().unwrap()));
            for request in [write(None, false), write(content(), true)].into_iter().chain(key) {
                let request = Box::new(Request::States(Box::new(request)));
                let refusal = world.ask(None, Request::ByToken { id: id.clone(), request }).unwrap_err();
                assert!(refusal.code == RefusalCode::NotAllowed && refusal.message.starts_with("a step"), "{refusal}");
            }
        }
    }

    #[test]
    fn a_copy_of_a_step_gets_no_token() {
        let mut world = World::new();
        world.put_workflow(None, "a1", STEP).unwrap();
        let (attempt, _) = world.attempt("a1").unwrap();
        world.solo.end(attempt, 1);
        world.pass(10);
        let query = narun_ledger_core::job::JobQuery { limit: 1, ..Default::default() };
        let job = world.solo.machine.jobs(&query).jobs.remove(0).new;
        let copy = NewJob { id: RunId([9; 16]), request: [9; 16], like: Some(job.id), ..job };
        world.solo.launched.clear();
        world.solo.apply(Command::Submit { jobs: vec![copy] });
        world.pass(10);
        assert!(world.solo.launched.iter().all(|plan| !plan.may_deploy));

        world.put_workflow(None, "a1", &format!("{STEP}, {{run: x}}")).unwrap();
        assert!(world.retry(None).unwrap().unwrap_err().message.contains("changed or deleted"));
    }
}
