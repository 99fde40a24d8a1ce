//! Builds a launch plan from a revision and what is known about this host. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use narun_core::confinement::{Confinement, Group, Namespaces, Network, Reach};
use narun_core::ids::{InstanceId, RunId, VolumeId};
use narun_core::image::Image;
use narun_core::layout::Layout;
use narun_core::oci::Container;
use narun_core::plan::{
    CHECK_PREFIX, Check, GivenFile, GivenSecret, GivenSocket, GivenVolume, JOB_PREFIX, LaunchPlan, Notify, Probe,
    Refresh, Stop,
};
use narun_core::ports::GivenPort;
use narun_core::reason;
use narun_core::release::GivenRelease;
use narun_core::root::GivenRoot;
use narun_core::terminal::Size;
use narun_core::time::{Mono, Wall};
use narun_crdt::revision::{OneOff, VolumeKey};
use narun_crdt::shared_file::Pinned;
use narun_ledger_core::run::{Fence, Run};
use narun_spec::workflow::STEP_PROGRAM;
use narun_spec::workflow::recipe::{Recipe, places};
use narun_spec::{Health, ListenSocket, Mount, Placement, RunMode, ServiceSpec, SharedVolume, Source, Volume};

use super::container;
use crate::EngineConfig;
use crate::blobs::copies::Copies;
use crate::secrets::Secrets;
use crate::services::Rev;
use crate::services::programs::{self, Programs};
use crate::traffic::names;

/// The default `PATH` of programs.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The default mode of a shared file in an image. Programs copy such files with their modes, and change the copies.
const MODE_IN_IMAGE: u32 = 0o644;

/// The local resources that programs depend on.
#[derive(Clone, Copy)]
pub(crate) struct LocalResources<'a> {
    pub(crate) copies: &'a Copies,
    pub(crate) programs: &'a Programs,
    pub(crate) secrets: &'a Secrets,
}

/// What a revision runs on this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Program<'a> {
    /// The binary that was deployed for this platform.
    Image(&'a Image),
    /// The host program at this path.
    Host(&'a str),
}

impl Program<'_> {
    /// Whether the program itself is available.
    pub(crate) fn is_found(&self, resources: LocalResources<'_>) -> bool {
        match self {
            Self::Image(image) => image.executables().all(|(blob, _)| resources.copies.is_executable(&blob.hash)),
            Self::Host(path) => resources.programs.has(path) == Some(true),
        }
    }

    /// Whether the program can be started now, with the files and secrets of its revision.
    pub(crate) fn is_here(&self, rev: &Rev, resources: LocalResources<'_>) -> bool {
        self.is_found(resources)
            && rev.files.iter().all(|file| resources.copies.is_executable(&file.content.hash))
            && resources.secrets.trouble(rev).is_none()
    }

    /// Why the program cannot be started, if known.
    pub(crate) fn trouble(&self, rev: &Rev, resources: LocalResources<'_>) -> Option<String> {
        let LocalResources { copies, programs, secrets } = resources;
        let trouble = match self {
            Self::Image(image) if image.container.is_some() => {
                image.blobs().find_map(|blob| copies.trouble(&blob.hash, &"the image"))
            }
            Self::Image(image) if image.release.is_some() => {
                image.blobs().find_map(|blob| copies.trouble(&blob.hash, &"the release"))
            }
            Self::Image(image) => copies.trouble(&image.hash, &"the binary"),
            Self::Host(path) => {
                (programs.has(path) == Some(false)).then(|| format!("this host does not have `{path}`"))
            }
        };
        let of_file = |file: &Pinned| copies.trouble(&file.content.hash, &reason::shared_file(&file.name));
        trouble
            .or_else(|| rev.files.iter().find_map(of_file))
            .or_else(|| secrets.trouble(rev).map(|reason| reason.to_string()))
    }
}

/// The inputs of a launch plan.
pub(crate) struct Start<'a> {
    pub(crate) rev: &'a Rev,
    pub(crate) program: Program<'a>,
    pub(crate) id: &'a InstanceId,
    /// The keeper's run ID.
    pub(crate) name: RunId,
    /// The cron run that this is an attempt of.
    pub(crate) run: Option<&'a Run>,
    /// For a singleton, the lease's expiry time and fence.
    pub(crate) lease: Option<(Mono, Fence)>,
    pub(crate) secrets: Vec<GivenSecret>,
}

impl Start<'_> {
    pub(crate) fn plan(&self, config: &EngineConfig) -> LaunchPlan {
        let mut plan = self.plan_with_copies(config);
        for volume in plan.volumes.iter_mut().filter(|volume| self.rev.spec.is_filled(&volume.path)) {
            let at = plan.files.iter().position(|file| file.path == volume.path);
            volume.upload = at.map(|at| Box::new(plan.files.remove(at)));
        }
        plan
    }

    /// A plan that still has the shared files that fill volumes among its `files`.
    fn plan_with_copies(&self, config: &EngineConfig) -> LaunchPlan {
        let layout = Layout::new(&config.data_dir);
        let spec = &self.rev.spec;
        let ServiceSpec {
            command,
            release,
            directory,
            pre_start,
            sockets,
            shows_secrets,
            placement,
            confinement,
            health,
            mode,
            // `all_args` includes them.
            args: _,
            // `environment`, `given`, `volumes` and `stop_of` read these from the revision.
            env: _,
            mounts: _,
            volumes: _,
            shared_volumes: _,
            supervision: _,
            // `give_root`, `given_ports`, `own_network` and `connect` read these.
            container: _,
            ports: _,
            traffic: _,
            // The instance ID and the program identify what runs.
            name: _,
            tag: _,
            // The lease enforces it.
            singleton: _,
            // `pre_deploy`, `refresh` and `probe` derive separate plans.
            pre_deploy: _,
            on_change: _,
            reload: _,
            // These do not affect the process.
            constraints: _,
            spread: _,
            updates: _,
            metrics: _,
            description: _,
            failover: _,
            logs: _,
        } = &**spec;
        let origin = self.rev.revision.origin;
        let work_dir = layout.work_dir(self.id, origin);
        let mut confinement = confinement.clone();
        confinement.refuses_root = config.refuses_root;
        confinement.token_users = config.token_users.in_spec(spec);
        if !config.founding.parts_instances() {
            confinement.reach.get_or_insert(Reach::Signals);
        }
        let (binary, interpreter, called) = match self.program {
            Program::Image(image) => {
                // A name with a slash would refer to a host program.
                let called = Some(image.file_name.clone()).filter(|name| !name.is_empty() && !name.contains('/'));
                (layout.executable(&image.hash), command.clone(), called)
            }
            Program::Host(path) => (path.into(), None, Some(path.to_owned())),
        };
        let mut plan = LaunchPlan {
            instance: self.id.clone(),
            run: self.name,
            launch_hash: self.rev.launch_hash,
            binary,
            interpreter,
            args: spec.all_args().cloned().collect(),
            env: self.environment(config, &work_dir.to_string_lossy()),
            log_dir: layout.log_dir(self.id),
            work_dir,
            // A started run is not undone when its node is lost, because it holds a fence.
            replaceable: self.run.is_none()
                && matches!(placement, Placement::Cluster { .. })
                && !spec.is_bound_by_volumes(),
            revision: self.rev.revision.number,
            confinement,
            identity: None,
            stop: stop_of(self.rev),
            is_ledger_run: self.run.is_some(),
            lease_until: self.lease.map(|(until, _)| until),
            check: None,
            called,
            files: given(self.rev, &layout),
            secrets: self.secrets.clone(),
            shows_secrets: *shows_secrets,
            volumes: volumes(self.rev, self.id, &layout),
            ports: names::given_ports(spec),
            directory: directory.clone(),
            reloads: self.rev.revision.reloads,
            before: pre_start.clone(),
            sockets: sockets.iter().map(given_socket).collect(),
            notify: health.as_ref().and_then(|health| notify(health, config)),
            instead: Vec::new(),
            terminal: match mode {
                RunMode::Job(job) => job.terminal,
                RunMode::Service | RunMode::Cron(_) => spec.container.has_terminal.then(Size::default),
            },
            starts: Vec::new(),
            slot: 0,
            overlaps: false,
            release: None,
            may_deploy: false,
            root: None,
            network: names::own_network(self.rev, self.id),
            timeout_seconds: None,
            start_by: None,
            takes_input: false,
            connects: Vec::new(),
            teams: config.token_users.teams_of(self.rev, config),
        };
        if let Program::Image(Image { release: Some(_), .. }) = self.program {
            let (program, args) = spec.words_in_folder().unwrap_or_default();
            let folder = std::mem::replace(&mut plan.binary, PathBuf::from(&program));
            plan.release = Some(GivenRelease { folder, is_writable: release.is_writable, is_build: spec.is_build() });
            (plan.interpreter, plan.called, plan.args) = (None, Some(program), args);
            // The first command of a line for the shell.
            let line = release.build.as_ref().filter(|_| spec.is_build()).or(command.as_ref());
            plan.starts
                .extend(line.and_then(|line| line.split_whitespace().find(|word| *word != "exec")).map(str::to_owned));
        }
        if let Some(image) = self.container() {
            container::give_root(&mut plan, spec, image, &layout, self.rev.revision.chooses_order);
        }
        let mut after_checkout = None;
        if let Some(checkout) = spec.checkout().filter(|_| self.run.is_some()) {
            let is_stored = matches!(self.program, Program::Image(image) if image.is_binary());
            after_checkout = super::checkout::run_first(&mut plan, checkout, is_stored);
            // The repository is not checked out into the working directory of an image.
            plan.directory.clone_from(directory);
        }
        if plan.is_step() {
            let recipe = Recipe::of_args(&plan.args).unwrap_or_default();
            plan.starts = recipe.programs();
            plan.starts.extend(after_checkout);
            if let Some(landlock) =
                plan.confinement.landlock.as_mut().filter(|_| recipe.checkout.is_some() || recipe.tool.is_some())
            {
                // The files that git and the tools need in order to fetch.
                landlock.groups.extend([Group::Stdio, Group::Dns, Group::Certs]);
            }
            plan.files.iter_mut().for_each(|file| file.path = places::placed(&file.path));
            if matches!(self.program, Program::Image(image) if image.is_binary()) {
                give_stored_program(&mut plan);
            }
        }
        crate::traffic::connect::prepare(&mut plan, spec, config);
        // If there are ports, they are assigned later.
        if plan.ports.is_empty() {
            plan.tell_ports();
        }
        plan
    }

    fn container(&self) -> Option<&Container> {
        match self.program {
            Program::Image(image) => image.container.as_deref(),
            Program::Host(_) => None,
        }
    }

    /// The plan for the `preDeploy` command, which runs in its own directory.
    pub(crate) fn pre_deploy(&self, config: &EngineConfig) -> LaunchPlan {
        let plan = self.plan_with_copies(config);
        let work_dir = Layout::new(&config.data_dir).instances().join(format!("{CHECK_PREFIX}{}", self.name));
        let root = work_dir.to_string_lossy();
        LaunchPlan {
            env: self.environment(config, &root),
            work_dir,
            volumes: Vec::new(),
            ports: Vec::new(),
            before: Vec::new(),
            sockets: Vec::new(),
            notify: None,
            instead: self.rev.spec.pre_deploy.clone(),
            terminal: None,
            root: plan.root.map(|root| Box::new(GivenRoot { has_init: true, has_open_input: false, ..*root })),
            ..plan
        }
    }

    /// The plan for a job. Its working directory is removed when it finishes.
    pub(crate) fn job(&self, config: &EngineConfig) -> LaunchPlan {
        let mut plan = self.plan(config);
        let work_dir = Layout::new(&config.data_dir).instances().join(format!("{JOB_PREFIX}{}", self.name));
        // A stored program that the runner starts is in the working directory.
        for program in &mut plan.starts {
            if let Ok(inside) = std::path::Path::new(program).strip_prefix(&plan.work_dir) {
                *program = work_dir.join(inside).to_string_lossy().into_owned();
            }
        }
        if let Some(OneOff { command, takes_input }) = self.rev.revision.one_off.as_deref().cloned() {
            (plan.instead, plan.takes_input) = (command, takes_input);
            plan.connects =
                self.rev.spec.traffic.connect.iter().map(|it| (it.service.clone(), it.port.clone())).collect();
        }
        let root = work_dir.to_string_lossy();
        LaunchPlan { env: self.environment(config, &root), work_dir, ..plan }
    }

    /// The plan for checking whether the program could be started. It uses separate directories, because an instance
    /// may be using the real ones. `placeholder` substitutes for a binary that has not been uploaded yet.
    pub(crate) fn check(&self, config: &EngineConfig, placeholder: Option<String>) -> LaunchPlan {
        let mut plan = self.plan_with_copies(config);
        plan.volumes.retain(|volume| !self.rev.spec.is_filled(&volume.path));
        plan.terminal = plan.terminal.filter(|_| !self.rev.spec.container.has_terminal);
        if placeholder.is_some() && plan.root.is_some() {
            plan = without_image(plan);
        }
        let layout = Layout::new(&config.data_dir);
        let folder = format!("{CHECK_PREFIX}{}", self.name);
        let work_dir = layout.instances().join(&folder);
        LaunchPlan {
            release: plan.release.filter(|_| placeholder.is_none()),
            binary: if placeholder.is_some() { work_dir.join("program") } else { plan.binary },
            log_dir: layout.scratch().join(&folder),
            work_dir,
            check: Some(Check { placeholder, refresh: None, probe: None }),
            ..plan
        }
    }

    /// The plan for delivering current files and secrets to a running instance.
    pub(crate) fn refresh(&self, config: &EngineConfig, refresh: Refresh) -> LaunchPlan {
        let plan = self.plan(config);
        LaunchPlan {
            // A refresh only writes files.
            confinement: Confinement {
                user: plan.confinement.user,
                group: plan.confinement.group,
                token_users: plan.confinement.token_users,
                ..Confinement::default()
            },
            volumes: Vec::new(),
            terminal: None,
            lease_until: None,
            replaceable: false,
            before: Vec::new(),
            sockets: Vec::new(),
            notify: None,
            network: None,
            check: Some(Check { placeholder: None, refresh: Some(refresh), probe: None }),
            ..plan
        }
    }

    /// The plan for running a command alongside an instance, in its namespaces.
    pub(crate) fn probe(&self, config: &EngineConfig, probe: Probe, ports: Vec<GivenPort>) -> LaunchPlan {
        beside(self.plan(config), config, probe, ports)
    }

    /// A small base environment, then the specification's variables, then the documented ones. Nothing is inherited
    /// from the node.
    fn environment(&self, config: &EngineConfig, root: &str) -> Vec<(String, String)> {
        let spec = &self.rev.spec;
        let base = [
            ("PATH", PATH),
            ("HOME", root),
            ("USER", spec.confinement.user.as_ref().unwrap_or(&config.user)),
            ("TMPDIR", root),
            ("LANG", "C.UTF-8"),
        ];
        let mut env: BTreeMap<String, String> = base.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        if let Some(image) = self.container() {
            // The keeper adds `HOME` from the image's users.
            env.retain(|name, _| name == "PATH");
            env.insert("HOSTNAME".to_owned(), container::hostname(spec, self.id));
            env.extend(spec.container.has_terminal.then(|| ("TERM".to_owned(), "xterm".to_owned())));
            env.extend(image.config.env.iter().cloned());
        }
        for variable in &spec.env {
            match variable.secret {
                // The keeper sets it.
                Some(_) => drop(env.remove(&variable.name)),
                None => drop(env.insert(variable.name.clone(), variable.value.clone())),
            }
        }
        crate::traffic::connect::add_variables(&mut env, spec, config);
        let documented = [
            ("NARUN_APP_NAME", spec.name.to_string()),
            ("NARUN_INSTANCE_ID", self.id.to_string()),
            ("NARUN_RUN_ID", self.run.map_or(self.name, |run| run.id).to_string()),
            ("NARUN_REPLICA_INDEX", self.run.map_or_else(|| self.id.index.to_string(), |_| "-1".to_owned())),
            ("NARUN_NODE_ID", config.name.to_string()),
            ("NARUN_NODE_OS", config.platform.os.clone()),
            ("NARUN_NODE_ARCH", config.platform.arch.clone()),
            ("NARUN_INSTANCE_ROOT", root.to_owned()),
        ];
        env.extend(documented.map(|(name, value)| (name.to_owned(), value)));
        if let Some(run) = self.run {
            let of_run = [
                ("NARUN_FENCE", run.fence.0.to_string()),
                ("NARUN_JOB_ATTEMPT", run.attempt.to_string()),
                ("NARUN_JOB_SCHEDULED_TIME", run.scheduled.to_string()),
            ];
            env.extend(of_run.map(|(name, value)| (name.to_owned(), value)));
        }
        env.extend(self.lease.map(|(_, fence)| ("NARUN_FENCE".to_owned(), fence.0.to_string())));
        env.into_iter().collect()
    }
}

/// Removes everything from a plan that cannot be checked before its image is on this node.
fn without_image(plan: LaunchPlan) -> LaunchPlan {
    LaunchPlan {
        confinement: Confinement { limits: plan.confinement.limits, ..Confinement::default() },
        root: None,
        network: None,
        called: None,
        directory: None,
        files: Vec::new(),
        volumes: Vec::new(),
        before: Vec::new(),
        ..plan
    }
}

/// Changes a step's plan so that narun runs the step and starts the stored program itself.
fn give_stored_program(plan: &mut LaunchPlan) {
    let step_program = PathBuf::from(STEP_PROGRAM);
    let name = plan.called.replace(STEP_PROGRAM.to_owned()).unwrap_or_else(|| "program".to_owned());
    let path = format!("{}/{name}", places::PROGRAM);
    plan.starts.push(plan.work_dir.join(&path).to_string_lossy().into_owned());
    plan.files.push(GivenFile {
        path,
        content: std::mem::replace(&mut plan.binary, step_program),
        is_folder: false,
        is_executable: true,
        mode: None,
        owner: None,
        owner_ids: None,
        at: Wall::default(),
        secret: None,
        is_read_only: false,
    });
    plan.interpreter = None;
}

/// Derives from an instance's plan the plan of a command that runs alongside it, in its namespaces.
pub(crate) fn beside(plan: LaunchPlan, config: &EngineConfig, probe: Probe, ports: Vec<GivenPort>) -> LaunchPlan {
    let (namespaces, network) = (Namespaces::default(), Network::Host);
    let log_dir = match probe.is_logged {
        true => plan.log_dir,
        false => Layout::new(&config.data_dir).scratch().join(format!("{CHECK_PREFIX}{}", plan.run)),
    };
    let has_ports = !ports.is_empty();
    let mut plan = LaunchPlan {
        confinement: Confinement { namespaces, network, ..plan.confinement },
        log_dir,
        lease_until: None,
        replaceable: false,
        is_ledger_run: false,
        before: Vec::new(),
        sockets: Vec::new(),
        notify: None,
        terminal: None,
        network: None,
        takes_input: false,
        check: Some(Check { placeholder: None, refresh: None, probe: Some(probe) }),
        ports,
        ..plan
    };
    if has_ports {
        plan.tell_ports();
    }
    plan
}

/// The files that a revision's instances are given.
fn given(rev: &Rev, layout: &Layout) -> Vec<GivenFile> {
    let mut files = rev.files.iter();
    let one = |mount: &Mount| {
        let given = GivenFile {
            path: mount.path.clone(),
            content: PathBuf::new(),
            is_folder: false,
            is_executable: false,
            mode: mount.mode,
            owner: mount.owner.clone(),
            owner_ids: None,
            at: Wall::default(),
            secret: None,
            is_read_only: mount.is_read_only,
        };
        let is_as_in_docker = rev.spec.container.image.is_some() && mount.path.starts_with('/') && mount.mode.is_none();
        match &mount.source {
            Source::Secret(name) => Some(GivenFile { secret: Some(name.clone()), ..given }),
            Source::File(_) => files.next().map(|file| GivenFile {
                mode: mount.mode.or(is_as_in_docker.then_some(MODE_IN_IMAGE)),
                is_read_only: mount.is_read_only || is_as_in_docker,
                // Created from its blob and verified like an executable.
                content: layout.executable(&file.content.hash),
                is_folder: file.content.is_folder,
                is_executable: file.content.is_executable,
                at: file.content.at,
                ..given
            }),
        }
    };
    rev.spec.mounts.iter().filter_map(one).collect()
}

fn given_socket(socket: &ListenSocket) -> GivenSocket {
    let ListenSocket { name, address, protocol } = socket.clone();
    GivenSocket { name, address, protocol }
}

fn notify(health: &Health, config: &EngineConfig) -> Option<Notify> {
    match health.probe {
        narun_spec::Probe::Notify { watchdog_seconds } => {
            Some(Notify { watchdog_ms: watchdog_seconds.saturating_mul(1_000), omits_pid: config.omits_watchdog_pid })
        }
        _ => None,
    }
}

/// The volumes of a revision's instance.
fn volumes(rev: &Rev, instance: &InstanceId, layout: &Layout) -> Vec<GivenVolume> {
    let given = |id: VolumeId, path: &String, size_mb: u64| GivenVolume {
        path: path.clone(),
        folder: layout.volume(&id),
        len_max: (size_mb > 0).then(|| size_mb.saturating_mul(1 << 20)),
        must_exist: false,
        is_shared: false,
        is_read_only: false,
        subpath: None,
        upload: None,
        binds_when_written: false,
        id,
    };
    let own = |volume: &Volume| {
        let id = VolumeId { instance: instance.clone(), origin: rev.revision.origin, name: volume.name.clone() };
        GivenVolume {
            binds_when_written: rev.spec.binds_when_written(volume),
            ..given(id, &volume.path, volume.size_mb)
        }
    };
    let shared = |SharedVolume { name, path, is_read_only, subpath }: &SharedVolume| {
        let owner = rev.owner.as_ref();
        let service = owner.map_or(&instance.service, |owner| &owner.spec.name).clone();
        let key = VolumeKey { service, origin: owner.map_or(0, |owner| owner.origin), name: name.clone() };
        let declared = owner.and_then(|owner| owner.spec.volumes.iter().find(|volume| volume.name == *name));
        GivenVolume {
            // An earlier revision must not create a volume that the app no longer has.
            must_exist: declared.is_none(),
            is_shared: true,
            is_read_only: *is_read_only,
            subpath: subpath.clone(),
            ..given(key.at(0), path, declared.map_or(0, |volume| volume.size_mb))
        }
    };
    rev.spec.volumes.iter().map(own).chain(rev.spec.shared_volumes.iter().map(shared)).collect()
}

/// How the processes of a revision are asked to stop.
pub(crate) fn stop_of(rev: &Rev) -> Stop {
    Stop { signal: rev.stop_signal(), grace_ms: rev.spec.supervision.stop_grace_seconds.saturating_mul(1_000) }
}

/// What a revision runs on this node, if anything. Prefers a binary built for this platform to one that runs anywhere.
pub(crate) fn program_for<'a>(rev: &'a Rev, config: &EngineConfig) -> Option<Program<'a>> {
    let images = &rev.revision.images;
    let image = image_for(images, &config.platform);
    image.map(Program::Image).or_else(|| programs::of_host(&rev.spec, images).map(Program::Host))
}

/// The image that a node of this platform runs.
pub(crate) fn image_for<'a>(images: &'a [Image], platform: &narun_core::platform::Platform) -> Option<&'a Image> {
    let exact = images.iter().find(|image| image.platform == *platform);
    exact.or_else(|| images.iter().find(|image| image.platform.runs_on(platform)))
}
