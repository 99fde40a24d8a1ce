//! The requests that a handle sends to the engine, each with the type of its response. Wiring.
//!
//! Callers use these methods and never see a [`Response`]. [`Request`] documents what each request does.

use narun_engine::effect::Listener;
use narun_engine::input::{Forward, NewOneOff};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_blobs::inventory::{Cleanup, Inventory};
use narun_core::ids::{
    AppName, BlobHash, FileName, InstanceId, NodeKey, NodeName, SecretName, ServiceName, StateName, TargetName,
    VolumeId, VolumeName, WorkflowName, WorkflowRunId,
};
use narun_core::image::Image;
use narun_core::oci::{Digest, Reference};
use narun_core::plan::LaunchPlan;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::release::Blob;
use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;
use narun_crdt::access::{Token, TokenRule};
use narun_crdt::admission::{Role, Signed, Welcome};
use narun_crdt::certificate::Settings;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::configuration::Item;
use narun_crdt::node_settings::IngressPorts;
use narun_crdt::notification::{Delivery, Target};
use narun_crdt::roster::AuditEntry;
use narun_crdt::secret::Reader;
use narun_crdt::secret::SecretPin;
use narun_crdt::snapshot::{Snapshot, SnapshotId};
use narun_crdt::state::Version;
use narun_crdt::target::Backup;
use narun_crdt::ticket::Ticket;
use narun_crdt::traffic::ApiRoute;
use narun_crdt::upgrade::{Action, Order, PowerOff};
use narun_crdt::workflow_file::Deployer;
use narun_engine::access::Intent;
use narun_engine::apps::{AppRevised, AppRollback, Up};
use narun_engine::blobs::containers::{ImageRequest, ImageResponse, ListedImage, Login};
use narun_engine::blobs::references::{self, Referred, Release};
use narun_engine::certificates::SettingsChange;
use narun_engine::effect::{Obstacle, Response};
use narun_engine::impact::{Consequence, Operation};
use narun_engine::input::{
    Departing, Deploy, Exec, NewFile, NewSecret, NewToken, Request, SealedSecret, StartWorkflow, Starter, Submission,
    WhichVolumes,
};
use narun_engine::services::rebalance::Rebalanced;
use narun_engine::services::releases::Build;
use narun_engine::services::releases::NewBuilds;
use narun_engine::settings::{self, Setting};
use narun_engine::snapshots::{self, Ordered, Take};
use narun_engine::states::{StateRequest, StateResponse, StateView, Which, Write};
use narun_engine::transfers::{TransferRequest, TransferView};
use narun_engine::upgrades::{NewUpgrade, UpgradeRequest, UpgradeResponse, UpgradeStatus};
use narun_engine::view::{OwnRun, Problem};
use narun_engine::{backups, notifications};
use narun_gossip::event::Admit;
use narun_ledger::job::{JobBody, NewJob};
use narun_ledger::states::StateLock;
use narun_ledger::workflow_run::WorkflowRun;
use narun_secrets::vault;
use narun_sys::blocking;

use crate::handle::NodeHandle;

/// The current revision after a request, and whether the request has created it.
#[derive(Clone, Copy, Debug)]
pub struct Revised {
    pub revision: u32,
    pub changed: bool,
}

/// See [`Response::Checked`].
#[derive(Debug)]
pub struct DryRun {
    pub obstacles: Vec<Obstacle>,
    /// In YAML.
    pub spec: String,
    pub notes: Vec<String>,
}

/// See [`Response::ToSeal`].
#[derive(Debug)]
pub struct ToSeal {
    pub version: u32,
    pub readers: Vec<(Reader, String)>,
    pub current: Option<(u32, Vec<u8>)>,
    pub staged: Vec<(SecretPin, Vec<u8>)>,
}

impl ToSeal {
    /// Encrypts the next value. With many readers, this takes milliseconds.
    pub async fn seal(self, new: NewSecret, value: SecretValue) -> Result<SealedSecret, Refusal> {
        let Self { version, readers, .. } = self;
        blocking(move || {
            let sealed = vault::seal(new.name.as_str(), version, &value, readers.iter().map(|(_, key)| key.as_str()));
            let sealed = sealed.map_err(|error| Refusal::unavailable(error.context("cannot encrypt the value")))?;
            Ok(SealedSecret { new, version, readers: readers.into_iter().map(|(reader, _)| reader).collect(), sealed })
        })
        .await
    }
}

impl NodeHandle {
    /// Encrypts the next version of an internal secret for its readers.
    pub async fn seal_internal(&self, name: SecretName, value: SecretValue) -> Result<SealedSecret, Refusal> {
        let new = NewSecret::unchanged(name);
        self.seal_for(new.clone()).await?.seal(new, value).await
    }
}

/// The key with which a Terraform state is written.
#[derive(Debug)]
pub enum StateKey {
    Existing(Sealed),
    /// The caller creates the key, and stores it as this secret.
    Missing(SecretName, ToSeal),
}

/// Each group is a type, the responses that yield a value of it, and the requests that get those responses.
macro_rules! requests {
    (@group $docs:tt $output:ty, $arms:tt { $($name:ident $parameters:tt = $request:expr;)+ }) => {
        impl NodeHandle {
            $(requests!(@method $docs $name $parameters $output, $request, $arms);)+
        }
    };
    (@method [$($doc:tt)*] $name:ident ($($parameters:tt)*) $output:ty, $request:expr, [$($arms:tt)*]) => {
        $($doc)*
        pub async fn $name(&self, $($parameters)*) -> Result<$output, Refusal> {
            Ok(match self.request($request).await? {
                $($arms)*,
                other => return Err(mismatch(stringify!($name), &other)),
            })
        }
    };
    ($($(#[$doc:meta])* $output:ty: $($response:pat => $value:expr),+; $group:tt)*) => {
        $(requests!(@group [$(#[$doc])*] $output, [$($response => $value),+] $group);)*
    };
}

/// A bug in the engine or in this table, but no reason to stop the node.
fn mismatch(request: &str, response: &Response) -> Refusal {
    tracing::error!(request, ?response, "the engine's response has the wrong type");
    Refusal::unavailable("the engine's response has the wrong type; see this node's log")
}

// Requests of all features with simple responses.
requests! {
    (): Response::Authorized | Response::Noted | Response::Restarting | Response::Revoked | Response::Left
        | Response::RenewalRequested | Response::WorkflowChecked => (); {
        authorize(intent: Intent) = Request::Authorize(intent);
        publish_audit(latest: Vec<AuditEntry>) = Request::PublishAudit(latest);
        restart_instance(instance: InstanceId) = Request::RestartInstance(instance);
        revoke_ticket(ticket: String) = Request::RevokeTicket { ticket };
        revoke_token(id: String) = Request::RevokeToken { id };
        delete_token_rule(name: ServiceName) = Request::DeleteTokenRule { name };
        leave(how: Departing) = Request::Leave(how);
        renew_certificate(host: String) = Request::RenewCertificate { host };
        check_workflow(text: String) = Request::CheckWorkflow { text };
    }
    /// Returns whether anything has changed.
    bool: Response::NodeSet { changed } | Response::TrafficSet { changed } | Response::FileStored { changed }
        | Response::RuleStored { changed } => changed; {
        address_node(node: NodeName, addresses: Vec<String>) = Request::AddressNode { node, addresses };
        set_ingress(node: NodeName, ports: Option<IngressPorts>) = Request::SetIngress { node, ports };
        drain_node(node: NodeName) = Request::DrainNode { node };
        uncordon_node(node: NodeName) = Request::UncordonNode { node };
        drain_for_shutdown() = Request::DrainForShutdown;
        end() = Request::End;
        change_setting(setting: Setting, node: Option<NodeName>, value: Option<String>) =
            Request::Settings(Box::new(settings::Request::Change { setting, node, value }));
        set_maintenance(service: ServiceName, page: Option<String>) = Request::SetMaintenance { service, page };
        set_api_route(route: Option<ApiRoute>) = Request::SetApiRoute(route);
        put_file(new: NewFile) = Request::PutFile(Box::new(new));
        put_token_rule(name: ServiceName, rule: TokenRule) = Request::PutTokenRule { name, rule: Box::new(rule) };
    }
    /// Returns whether the object existed.
    bool: Response::Deleted { existed } | Response::Removed { existed }
        | Response::BackupTargets(backups::Response::Deleted { existed })
        | Response::Upgrades(UpgradeResponse::Cancelled { existed }) => existed; {
        delete_service(service: ServiceName, keep_data: bool) = Request::Delete { service, keep_data };
        delete_file(name: FileName, force: bool) = Request::DeleteFile { name, force };
        delete_secret(name: SecretName, force: bool) = Request::DeleteSecret { name, force };
        delete_workflow(name: WorkflowName) = Request::DeleteWorkflow { name };
        delete_notification_target(name: TargetName) = Request::Notify(Box::new(notifications::Request::Delete(name)));
        delete_backup_target(name: TargetName, force: bool) = target(backups::Request::Delete { name, force });
        remove_node(node: NodeName, how: Departing) = Request::RemoveNode { node, how };
        cancel_upgrade() = upgrade(UpgradeRequest::Cancel);
    }
}

// Services, apps, jobs and workflows.
requests! {
    Revised: Response::Revised { revision, changed } => Revised { revision, changed }; {
        scale(service: ServiceName, node: Option<NodeName>, replicas: u32) = Request::Scale { service, node, replicas };
        stop(service: ServiceName) = Request::Stop { service };
        stop_with_runs(service: ServiceName) = Request::StopWithRuns { service };
        start(service: ServiceName) = Request::Start { service };
        restart(service: ServiceName) = Request::Restart { service };
        reload(service: ServiceName) = Request::Reload { service };
        suspend(service: ServiceName, suspended: bool) = Request::Suspend { service, suspended };
        restore(service: ServiceName, revision: Option<u32>) = Request::Restore { service, revision };
        roll_back(service: ServiceName, revision: Option<u32>) = Request::RollBack { service, revision };
        put_workflow(
            name: WorkflowName, text: String, by: String, images: Vec<Image>, is_paused: Option<bool>,
            imported: Option<Box<Deployer>>
        ) = Request::PutWorkflow { name, text, by, images, is_paused, imported };
        pause_workflow(name: WorkflowName, is_paused: bool) = Request::PauseWorkflow { name, is_paused };
    }
    (Revised, Option<DryRun>): Response::Revised { revision, changed } => (Revised { revision, changed }, None),
        Response::Checked { revision, changed, obstacles, spec, notes }
        => (Revised { revision, changed }, Some(DryRun { obstacles, spec: spec.to_yaml(), notes })); {
        deploy(deploy: Deploy) = Request::Deploy(Box::new(deploy));
    }
    AppRevised: Response::AppRevised(revised) => *revised; {
        up(up: Up) = Request::Up(Box::new(up));
        roll_back_app(rollback: AppRollback) = Request::RollBackApp(Box::new(rollback));
    }
    /// Returns whether the app existed, and whether its data is kept.
    (bool, bool): Response::AppDeleted { existed, kept_data } => (existed, kept_data); {
        delete_app(app: AppName, keep_data: Option<bool>) = Request::DeleteApp { app, keep_data };
    }
    Vec<Build>: Response::Builds(builds) => builds; {
        prepare_builds(builds: NewBuilds) = Request::PrepareBuilds(Box::new(builds));
    }
    Vec<Rebalanced>: Response::Rebalanced(moves) => moves; {
        rebalance(services: BTreeSet<ServiceName>, dry_run: bool) = Request::Rebalance { services, dry_run };
    }
    LaunchPlan: Response::ToRun(plan) => *plan; { plan_exec(exec: Exec) = Request::Exec(Box::new(exec)); }
    NewJob: Response::JobPrepared(job) => *job; {
        prepare_job(job: Submission) = Request::PrepareJob(Box::new(job));
        prepare_one_off(new: NewOneOff) = Request::PrepareOneOff(Box::new(new));
    }
    Listener: Response::Listener(it) => it; { find_port(forward: Forward) = Request::FindPort(Box::new(forward)); }
    Option<String>: Response::Waits(why) => why; { why_waits(body: JobBody) = Request::WhyWaits(body); }
    Vec<OwnRun>: Response::OwnRuns(runs) => runs; { own_runs(cron: ServiceName) = Request::OwnRuns { cron }; }
    WorkflowRunId: Response::WorkflowStarted(id) => id; {
        start_workflow(start: StartWorkflow) = Request::StartWorkflow(Box::new(start));
        retry_workflow(before: WorkflowRun, by: Starter) = Request::RetryWorkflow { before: Box::new(before), by };
    }
}

// Members, tokens and the cluster as a whole.
requests! {
    (BTreeMap<String, String>, bool): Response::Labelled { labels, changed } => (labels, changed); {
        label_node(node: NodeName, set: BTreeMap<String, String>, remove: BTreeSet<String>) =
            Request::LabelNode { node, set, remove };
    }
    Ticket: Response::Ticket(ticket) => ticket; {
        create_ticket(ttl: Duration, uses: u32, role: Role, secret: [u8; 32]) =
            Request::CreateTicket { ttl, uses, role, secret };
    }
    Box<Welcome>: Response::Admitted(welcome) => welcome; { admit(admit: Admit) = Request::Admit(admit); }
    Vec<Signed>: Response::MembershipProof(statements) => statements; {
        membership_proof(key: NodeKey, shown: Vec<Signed>) = Request::MembershipProof { key, shown };
        own_membership_proof() = Request::Prove;
    }
    /// Returns when the token expires.
    Wall: Response::TokenMade { expires } => expires; { create_token(new: NewToken) = Request::CreateToken(Box::new(new)); }
    /// Returns the token with its ID and its name in the audit log.
    (String, String, Token): Response::StepIdentified { id, who, token } => (id, who, *token); {
        identify_step(hash: BlobHash) = Request::IdentifyStep(hash);
    }
    Vec<Consequence>: Response::Impact(all) => all; { impact(operation: Operation) = Request::Impact(operation); }
    Vec<Problem>: Response::Problems(problems) => problems; { problems() = Request::Problems; }
    Settings: Response::AcmeSettings(settings) => *settings; {
        change_acme(change: SettingsChange) = Request::ChangeAcme(Box::new(change));
        rotate_certificates() = Request::RotateCertificates;
    }
    Delivery: Response::TestMessage(delivery) => *delivery; {
        test_message(name: TargetName) = Request::Notify(Box::new(notifications::Request::Test(name)));
    }
    Option<UpgradeStatus>: Response::Upgrades(UpgradeResponse::Status(status)) => status; {
        upgrade_status() = upgrade(UpgradeRequest::Status);
    }
    (UpgradeStatus, bool): Response::Upgrades(UpgradeResponse::Started { status, changed }) => (status, changed); {
        start_upgrade(new: NewUpgrade) = upgrade(UpgradeRequest::Start(new));
    }
    Order: Response::Upgrades(UpgradeResponse::Ordered(order)) => order; {
        order_node(node: NodeName, action: Action) = upgrade(UpgradeRequest::Order { node, action });
    }
    Option<PowerOff>: Response::Upgrades(UpgradeResponse::PowerOff(status)) => status; {
        power_off_status(node: NodeName) = upgrade(UpgradeRequest::PowerOffStatus(node));
    }
}

// Secrets, blobs and images.
requests! {
    ToSeal: Response::ToSeal { version, readers, current, staged } => ToSeal { version, readers, current, staged }; {
        seal_for(new: NewSecret) = Request::SealFor(Box::new(new));
    }
    /// Returns `None` if the value has become current.
    Option<SecretPin>: Response::SecretStaged(pin) => pin; {
        stage_secret(sealed: SealedSecret, checkout: Option<String>) =
            Request::StageSecret { sealed: Box::new(sealed), checkout };
    }
    /// Returns the version of the secret.
    u32: Response::SecretStored { version } => version; {
        put_secret(sealed: SealedSecret) = Request::PutSecret(Box::new(sealed));
        change_secret(new: NewSecret) = Request::ChangeSecret(Box::new(new));
        ask_for_secret(name: SecretName) = Request::AskForSecret { name, only_compares: false };
        ask_to_compare_secret(name: SecretName) = Request::AskForSecret { name, only_compares: true };
        put_secret_setting(sealed: SealedSecret) = Request::Settings(Box::new(settings::Request::PutSecret(sealed)));
        put_notification_target(name: TargetName, target: Target, sealed: Box<SealedSecret>, may_replace: bool) =
            Request::Notify(Box::new(notifications::Request::Put { name, target, sealed, may_replace }));
    }
    u32: Response::SecretRenewed { sealing } => sealing; { renew_secret(name: SecretName) = Request::RenewSecret { name }; }
    BTreeMap<BlobHash, Referred>: Response::References(all) => all; { references() = Request::References; }
    (BTreeSet<references::Reference>, BTreeSet<BlobHash>): Response::Released { references, blobs } => (references, blobs); {
        release(which: Release, dry_run: bool) = Request::Release { which, dry_run };
    }
    /// Returns what remains, and the number of bytes removed.
    (Inventory, u64): Response::Inventory { inventory, freed } => (inventory, freed); {
        clean_store(cleanup: Cleanup) = Request::CleanStore(cleanup);
    }
    BTreeSet<Platform>: Response::Images(ImageResponse::Platforms(all)) => all; {
        platforms() = image(ImageRequest::Platforms);
    }
    Vec<Image>: Response::Images(ImageResponse::Found(images)) => images; {
        find_image(reference: Reference, user: Option<ServiceName>, is_workflow: bool, refresh: bool) =
            image(ImageRequest::Find { reference, user, is_workflow, refresh });
    }
    BTreeMap<Digest, Blob>: Response::Images(ImageResponse::Layers(all)) => all; { layers() = image(ImageRequest::Layers); }
    Login: Response::Images(ImageResponse::Login(login)) => login; {
        registry_login(reference: Reference, user: Option<ServiceName>, is_job: bool) =
            image(ImageRequest::Login { image: reference, user, is_job });
    }
    (): Response::Images(ImageResponse::Named) => (); {
        name_images(images: Vec<Image>, is_loaded: bool) = image(ImageRequest::Name { images, is_loaded });
    }
    Vec<ListedImage>: Response::Images(ImageResponse::Listed(all)) => all; { images() = image(ImageRequest::List); }
}

// Volumes, snapshots, backups and Terraform states.
requests! {
    Vec<(NodeName, VolumeId)>: Response::VolumesChanged(volumes) => volumes; {
        delete_volumes(which: WhichVolumes, now: bool) = Request::DeleteVolumes { which, now };
        undelete_volumes(which: WhichVolumes) = Request::UndeleteVolumes(which);
    }
    Vec<TransferView>: Response::Transfers(transfers) => transfers; {
        transfer(request: TransferRequest) = Request::Transfer(Box::new(request));
    }
    Vec<Ordered>: Response::SnapshotsOrdered(ordered) => ordered; {
        take_snapshots(take: Take) = Request::Snapshots(snapshots::Request::Take(Box::new(take)));
    }
    usize: Response::SnapshotsChanged(count) => count; {
        delete_snapshots(id: SnapshotId, volume: Option<VolumeName>) =
            Request::Snapshots(snapshots::Request::Delete { id, volume });
        adopt_snapshot(snapshot: Snapshot) = Request::Snapshots(snapshots::Request::Adopt(Box::new(snapshot)));
        report_damage(target: TargetName, started: narun_core::time::Wall, damaged: BTreeMap<SnapshotId, String>) =
            Request::Snapshots(snapshots::Request::ReportDamage(target, started, damaged));
    }
    (): Response::BackupTargets(backups::Response::Done) => (); {
        limit_backup_target(name: TargetName, users: Vec<String>) = target(backups::Request::Limit { name, users });
        put_backup_target(name: TargetName, may_replace: bool, sealed: Option<Box<backups::NewTarget>>) =
            target(backups::Request::Put { name, may_replace, sealed });
        schedule_backups(name: TargetName, expression: Option<String>, timezone: Option<String>, keep: Option<u32>) =
            target(backups::Request::Schedule { name, expression, timezone, keep });
        report_backups(name: TargetName, backups: Vec<Backup>) =
            target(backups::Request::Report { name, backups });
    }
    Vec<Item>: Response::BackupTargets(backups::Response::Configuration(items)) => items; {
        configuration() = target(backups::Request::Configuration);
    }
    SnapshotId: Response::BackupTargets(backups::Response::Started(id)) => id; {
        back_up(name: TargetName) = target(backups::Request::BackUp(name));
    }
    /// Returns what this node can decrypt, and whether other nodes are about to give it more.
    (Vec<Sealed>, bool): Response::BackupTargets(backups::Response::Sealed { readable, is_more_coming })
        => (readable, is_more_coming); {
        target_keys(name: TargetName) = target(backups::Request::Open(name));
        snapshot_keys() = target(backups::Request::Keys);
    }
    /// Returns the states, and whether their locks are known.
    (Vec<StateView>, bool): Response::States(StateResponse::Listed { states, has_locks }) => (states, has_locks); {
        states(name: Option<StateName>) = state(StateRequest::List(name));
    }
    /// Returns a version with its key and the holders of its blob.
    (Version, Sealed, Vec<NodeKey>): Response::States(StateResponse::Found { version, key, holders })
        => (*version, key, holders); {
        read_state(name: StateName, which: Which) = state(StateRequest::Read(name, which));
    }
    StateKey: Response::States(StateResponse::Key(sealed)) => StateKey::Existing(sealed),
        Response::States(StateResponse::NewKey { name, version, readers })
        => StateKey::Missing(name, ToSeal { version, readers, current: None, staged: Vec::new() }); {
        state_key(name: StateName) = state(StateRequest::Key(name));
    }
    /// Returns the version's number and whether it is new, or the lock that prevents the write.
    Result<(u64, bool), StateLock>: Response::States(StateResponse::Written { number, changed }) => Ok((number, changed)),
        Response::States(StateResponse::Locked(lock)) => Err(lock); {
        write_state(name: StateName, write: Write) = state(StateRequest::Write(name, write));
    }
    /// Returns the lock that prevents the request, if any.
    Option<StateLock>: Response::States(StateResponse::Done) => None,
        Response::States(StateResponse::Locked(lock)) => Some(lock); {
        put_state_key(name: StateName, key: SealedSecret) = state(StateRequest::PutKey(name, key));
        lock_state(name: StateName, id: String, operation: String, by: String) =
            state(StateRequest::Lock { name, id, operation, by });
        mark_restored_state(name: StateName, written_at: Wall, by: String) = state(StateRequest::MarkRestored { name, written_at, by });
        unlock_state(name: StateName, id: Option<String>) = state(StateRequest::Unlock(name, id));
    }
}

fn upgrade(request: UpgradeRequest) -> Request {
    Request::Upgrades(Box::new(request))
}

fn image(request: ImageRequest) -> Request {
    Request::Images(Box::new(request))
}

fn target(request: backups::Request) -> Request {
    Request::BackupTargets(Box::new(request))
}

fn state(request: StateRequest) -> Request {
    Request::States(Box::new(request))
}
