//! The additional inputs of workflow steps, and the files that they leave. Pure.
//!
//! A step that leaves an archive or a large plan has a working directory that outlives it. Its exit is reported to the
//! ledger once the archive is stored as a blob. The ledger announces these blobs to all nodes, which replicate them
//! like binaries. A consuming step receives the blob as a shared file, and unpacks it as its own user.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;

use narun_blobs_core::event::BlobEvent;
use narun_core::feature::Feature;
use narun_core::ids::{
    BlobHash, FileName, InstanceId, RunId, SecretName, ServiceName, VolumeId, VolumeName, WorkflowRunId,
    attempt_digits, attempt_service, workflow_run_digits, workflow_run_service,
};
use narun_core::layout::Layout;
use narun_core::permanent;
use narun_core::plan::{Ended, GivenFile, GivenSecret, GivenVolume, LaunchPlan};
use narun_core::shell_error::ShellError;
use narun_core::time::Wall;
use narun_crdt::shared_file::{Content, Pinned};
use narun_spec::workflow::STEP_VARIABLES;
use narun_spec::workflow::expression::filled;
use narun_spec::workflow::recipe::{Archive, Context, LARGE_PLAN_SOURCE, Names, Recipe, places};
use narun_spec::{EnvVar, Mount, ServiceSpec, Source};

use super::attempts::owner_of_dir;
use crate::access::deploy_steps::StepToken;
use crate::effect::Effect;
use crate::input::Data;
use crate::out::Out;
use crate::services::Rev;
use crate::{ClusterState, Engine};

/// The exit code of a step whose archive could not be stored.
pub(super) const NOT_STORED: i32 = 125;

/// What the ledger provides for a step that is starting.
pub(super) struct Told {
    /// The workflow run.
    pub(super) workflow_run: WorkflowRunId,
    pub(super) context: Option<String>,
    /// The plan that the step applies, with its name.
    pub(super) plan: Option<(String, String)>,
    /// Input archives, each with the step that produced it.
    pub(super) archives: Vec<(String, Archive)>,
    pub(super) workspace: String,
    /// The secret for the token of a `deploy` step. `None` for other steps, and for a job that only repeats a step.
    pub(super) secret: Option<[u8; 32]>,
}

/// The additional inputs of a step.
#[derive(Debug)]
pub(super) struct Given {
    plan: Option<GivenPlan>,
    /// The owner of the step's working directory, or `None` for a directory that is removed with the step.
    place: Option<InstanceId>,
    /// The name of the directory that caches the step's repository, if it has one.
    repository: Option<String>,
    /// The name of the directory of the step's `cache`, if it has one.
    cache: Option<String>,
    /// The secret of the step's token, if it deploys.
    secret: Option<[u8; 32]>,
}

/// An encrypted plan for a step.
#[derive(Debug)]
struct GivenPlan {
    /// Where the step expects the plan.
    path: String,
    /// The name under which it was encrypted.
    name: SecretName,
    sealed: Vec<u8>,
}

impl Given {
    pub(super) fn add_to(self, plan: &mut LaunchPlan, layout: &Layout) {
        if let Some(place) = &self.place {
            plan.move_to(layout.work_dir(place, 0));
        }
        if let Some(secret) = &self.secret {
            StepToken::add_to(plan, secret, layout);
        }
        for (name, path, folder) in [
            ("repository", places::REPOSITORY, self.repository.map(|name| layout.repositories().join(name))),
            ("cache", places::CACHE, self.cache.map(|name| layout.step_caches().join(name))),
        ] {
            let Some(folder) = folder else { continue };
            let name = VolumeName::new(name).expect("it is a name");
            plan.volumes.push(GivenVolume {
                id: VolumeId { instance: plan.instance.clone(), origin: 0, name },
                path: path.to_owned(),
                folder,
                len_max: None,
                must_exist: false,
                is_shared: false,
                is_read_only: false,
                subpath: None,
                upload: None,
                binds_when_written: false,
            });
        }
        let Some(GivenPlan { path, name, sealed }) = self.plan else { return };
        let path = places::placed(&path);
        // The plan is delivered like a secret: only the keeper gets the plaintext.
        plan.secrets.push(GivenSecret { name: name.clone(), version: 1, sealed, value: None, variables: Vec::new() });
        plan.files.push(GivenFile {
            path,
            content: PathBuf::new(),
            is_folder: false,
            is_executable: false,
            mode: None,
            owner: None,
            owner_ids: None,
            at: Wall(0),
            secret: Some(name),
            is_read_only: false,
        });
    }
}

/// The exits of attempts whose archives are being stored.
pub(super) type Storing = BTreeMap<RunId, Ended>;

/// Identifies the directory of a workspace within its workflow run.
fn place_of_workspace(workflow_run: WorkflowRunId, workspace: &str) -> InstanceId {
    let BlobHash(hash) = BlobHash::of(workspace.as_bytes());
    InstanceId {
        service: workflow_run_service(workflow_run),
        index: u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]),
    }
}

/// The names of the directories in which a node keeps a step's repository and its `cache`.
///
/// A step can read and change everything in these directories. Only steps of one workflow with the same privileges and
/// secrets therefore share them, and a name is a whole hash, so that no workflow can be crafted to match another.
fn kept_folders(spec: &ServiceSpec, recipe: &Recipe, context: &str) -> (Option<String>, Option<String>) {
    let folder = |text: &str, more: String| {
        let context: Context = serde_json::from_str(context).ok()?;
        let text = filled(text, &Names { context: &context, matrix: &recipe.matrix }).ok()?;
        let key = (&recipe.workflow, spec.privileges(), spec.secrets(), text, more);
        Some(BlobHash::of(format!("{key:?}").as_bytes()).to_string())
    };
    let repository = recipe.checkout.as_ref().and_then(|checkout| folder(&checkout.repository, String::new()));
    let cache = recipe.cache.as_ref().and_then(|cache| folder(&cache.key, format!("{cache:?} {:?}", recipe.matrix)));
    (repository, cache)
}

impl Engine {
    /// Starts storing an attempt's archive and returns true, if it left one. Its exit is reported afterwards.
    pub(super) fn store_archive(&mut self, attempt: RunId, ended: &Ended, out: &mut Out) -> bool {
        let Some(work_dir) = self.cluster.runs.attempts.work_dir(&attempt) else { return false };
        let Some(path) = self.cluster.runs.runner.unstored(&attempt) else { return false };
        if self.cluster.runs.storing.insert(attempt, *ended).is_none() {
            out.act(Effect::StoreArchive(attempt, work_dir.to_owned(), path));
        }
        true
    }

    /// Handles the result of storing an attempt's archive. The step fails if the archive could not be stored.
    pub(crate) fn archive_stored(
        &mut self,
        attempt: RunId,
        stored: Result<(BlobHash, u64), ShellError>,
        out: &mut Out,
    ) {
        if let Ok((hash, size)) = stored {
            self.apply_blob(BlobEvent::Uploaded(hash, size));
        }
        let Some(ended) = self.cluster.runs.storing.remove(&attempt) else { return };
        let code = if stored.is_err() && ended.code == Some(0) { Some(NOT_STORED) } else { ended.code };
        let author = self.cluster.me;
        let stored = stored.map(|(hash, size)| Archive { hash, size, author });
        self.cluster.runs.runner.archive_stored(&attempt, stored);
        let ended = Ended { code, ..ended };
        if !self.store_archive(attempt, &ended, out) {
            self.cluster.runs.runner.ended(attempt, &ended);
        }
    }

    /// Removes an attempt's private working directory, once the ledger has recorded its exit.
    pub(super) fn remove_work_dir(&mut self, work_dir: &Path, out: &mut Out) {
        match owner_of_dir(work_dir) {
            Some(owner) if attempt_digits(&owner).is_some() => out.act(Effect::RemoveData(owner, Data::Files(0))),
            Some(owner) if workflow_run_digits(&owner).is_some() => self.components.leftovers.worked_in_workspace(),
            _ => {}
        }
    }
}

impl ClusterState {
    /// Adds the workflow context to a step's revision, and returns its additional inputs.
    pub(super) fn tell_step(&self, rev: &mut Rev, attempt: RunId, told: Told) -> Result<Given, ShellError> {
        let Told { workflow_run, context, plan, archives, workspace, secret } = told;
        let context =
            context.ok_or_else(|| permanent!("too many steps with large outputs are starting on this node at once"))?;
        let spec = Arc::make_mut(&mut rev.spec);
        let mut recipe = Recipe::of_args(&spec.args)
            .ok_or_else(|| permanent!("this version of narun cannot read the step's definition"))?;
        if recipe.state().is_some() {
            let (context, matrix) = (serde_json::from_str(&context).unwrap_or_default(), recipe.matrix.clone());
            recipe.resolve_state(&Names { context: &context, matrix: &matrix })?;
            spec.args = recipe.to_args();
        }
        if let Some(plan) = recipe.plan.as_mut().filter(|_| self.all_support(Feature::ToolSteps)) {
            plan.may_be_large = true;
            spec.args = recipe.to_args();
        }
        if secret.is_some() {
            self.check_step(&recipe)?;
        }
        let has_large_plan = archives.iter().any(|(step, _)| step == LARGE_PLAN_SOURCE);
        let (repository, cache) = kept_folders(spec, &recipe, &context);
        let [known, readers_of_plan] = STEP_VARIABLES;
        let mut tell = |name: &str, value| spec.env.push(EnvVar { name: name.to_owned(), value, secret: None });
        tell(known, context);
        if recipe.plan.is_some() {
            let readers = self.nodes.members().keys().filter_map(|node| self.reports.facts(node)?.recipient.clone());
            let readers: Vec<String> = readers.collect();
            tell(readers_of_plan, serde_json::to_string(&readers).unwrap_or_default());
        }
        for (number, (step, Archive { hash, size, .. })) in archives.into_iter().enumerate() {
            // Users see this name if the archive cannot be fetched.
            let (name, path) = match step.as_str() {
                LARGE_PLAN_SOURCE => ("plan to apply".to_owned(), places::GIVEN_PLAN.to_owned()),
                step => {
                    (format!("artifacts of {}", step.replace('/', "-")), format!("{}/{number:04}", places::ARCHIVES))
                }
            };
            let name = FileName::new(&name).map_err(ShellError::permanent)?;
            spec.mounts.push(Mount {
                path,
                source: Source::File(name.clone()),
                mode: None,
                owner: None,
                is_read_only: false,
            });
            let content = Content { hash, size, is_folder: false, is_executable: false, at: Wall(0) };
            rev.files.push(Pinned { name, content });
        }
        let leaves_nothing = recipe.artifacts.is_empty() && !recipe.plan.as_ref().is_some_and(|plan| plan.may_be_large);
        let place = match (workspace.is_empty(), leaves_nothing) {
            (false, _) => Some(place_of_workspace(workflow_run, &workspace)),
            (true, false) => Some(InstanceId { service: attempt_service(attempt), index: 0 }),
            (true, true) => None,
        };
        let plan = match recipe.given {
            Some(path) => {
                let path = if has_large_plan { places::GIVEN_PLAN_KEY.to_owned() } else { path };
                let (name, sealed) = plan.ok_or_else(|| permanent!("the plan to apply is missing"))?;
                let name = SecretName::new(&name).map_err(ShellError::permanent)?;
                let sealed = BASE64.decode(sealed.as_bytes());
                Some(GivenPlan {
                    path,
                    name,
                    sealed: sealed.map_err(|error| permanent!("its plan is corrupt: {error}"))?,
                })
            }
            None => None,
        };
        Ok(Given { plan, place, repository, cache, secret })
    }
}

impl super::Runs {
    /// The tokens of the `deploy` steps that are running, by attempt.
    pub(crate) fn step_tokens(&self) -> impl Iterator<Item = (RunId, &StepToken)> {
        self.attempts.step_tokens()
    }

    /// Whether any attempt uses a working directory of this service.
    pub(crate) fn works_in(&self, service: &ServiceName) -> bool {
        self.attempts.work_in(service)
    }
}
