//! The table of the API's endpoints, with the types that each takes and returns. Pure.
//!
//! The client's methods, the server's routes and the OpenAPI description all come from this table. The names are a
//! contract: they appear in the audit log and in the description.

use std::marker::PhantomData;

use hyper::Method;
use serde_json::Value;

use crate::wire::legacy_jobs::{self, Command, CommandDeleted, CommandsWanted, NewCommand};
use crate::wire::{
    access::*, apps::*, certificates::*, containers::*, cron::*, events::*, export::*, impact::*, jobs::*, metrics::*,
    operations::*, rebalance::*, releases::*, routes::*, sessions::*, snapshots::*, stores::*, targets::*,
    terraform::*, transfers::*, upgrade::*, volumes::*, why::*, workflows::*, *,
};

/// An operation of the API. A type is `()` if the operation has no such part, or if the part is not JSON.
pub struct Endpoint<Query, Body, Response> {
    pub name: &'static str,
    pub method: Method,
    /// With parameters in braces.
    pub path: &'static str,
    types: PhantomData<fn(Query, Body) -> Response>,
}

/// A response with one `T` on each line.
pub struct Lines<T>(PhantomData<T>);

/// What an endpoint takes or returns besides JSON, and its status if that is not 200.
#[cfg(feature = "schema")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Extra {
    Upload,
    Bytes,
    Html,
    Text,
    WebSocket,
    Created,
    Accepted,
    NoContent,
}

/// The JSON Schemas of an endpoint.
#[cfg(feature = "schema")]
pub struct Schemas {
    pub query: Option<Value>,
    pub body: Option<Value>,
    pub response: Option<Value>,
    pub line: Option<Value>,
    /// The response with status 202, if the endpoint has one besides its usual response.
    pub ignored: Option<Value>,
    pub extras: &'static [Extra],
}

macro_rules! endpoints {
    ($(
        $constant:ident $name:literal $method:ident $path:literal
        $(query<$query:ty>)? $(takes<$body:ty>)? $(gives<$response:ty>)? $(lines<$line:ty>)? $(ignores<$ignored:ty>)?
        $([$($extra:ident),+])?;
    )+) => {
        $(
            #[allow(unused_parens, reason = "they are the unit type if a part is absent")]
            pub const $constant: Endpoint<($($query)?), ($($body)?), ($($response)? $(Lines<$line>)?)> =
                Endpoint { name: $name, method: Method::$method, path: $path, types: PhantomData };
        )+

        /// The schemas of all endpoints, by name.
        #[cfg(feature = "schema")]
        pub fn schemas(generator: &mut schemars::SchemaGenerator) -> Vec<(&'static str, Schemas)> {
            vec![$(($name, Schemas {
                query: None$(.or(Some(generator.root_schema_for::<$query>().to_value())))?,
                body: None$(.or(Some(generator.subschema_for::<$body>().to_value())))?,
                response: None$(.or(Some(generator.subschema_for::<$response>().to_value())))?,
                line: None$(.or(Some(generator.subschema_for::<$line>().to_value())))?,
                ignored: None$(.or(Some(generator.subschema_for::<$ignored>().to_value())))?,
                extras: &[$($(Extra::$extra),+)?],
            })),+]
        }
    };
}

endpoints! {
    PAGE "page" GET "/" [Html];
    PAGE_FILE "page-file" GET "/ui/{file}" [Html];
    HEALTH "health" GET "/health" gives<Health>;
    READY "ready" GET "/ready" gives<Health>;
    IDENTITY "identity" GET "/v1/identity" query<Nonce> gives<Identity>;
    DESCRIPTION "description" GET "/openapi.json" gives<Value>;
    METRICS "metrics" GET "/metrics" [Text];
    LIST_METRICS_TARGETS "list-metrics-targets" GET "/v1/metrics/targets" gives<Vec<Targets>>;
    INSTANCE_METRICS "instance-metrics" GET "/v1/instances/{instance}/metrics" [Text];
    DISCOVERY "discovery" GET "/discovery" gives<Vec<Targets>>;
    COMMAND_VERSION "command-version" GET "/api/version" gives<legacy_jobs::Version>;
    LIST_COMMANDS "list-commands" GET "/api/jobs" query<CommandsWanted> gives<Vec<Command>>;
    RUN_COMMAND "run-command" POST "/api/jobs" takes<NewCommand> gives<Command> [Created];
    SHOW_COMMAND "show-command" GET "/api/jobs/{id}" gives<Command>;
    DELETE_COMMAND "delete-command" DELETE "/api/jobs/{id}" gives<CommandDeleted>;
    STOP_COMMAND "stop-command" POST "/api/jobs/{id}/stop" gives<Command>;
    RESTART_COMMAND "restart-command" POST "/api/jobs/{id}/restart" gives<Command>;
    COMMAND_LOGS "command-logs" GET "/api/jobs/{id}/logs" [WebSocket];
    SIGN_IN "sign-in" POST "/v1/session" takes<NewSession> gives<MadeSession>;
    SHOW_SESSION "show-session" GET "/v1/session" gives<Session>;
    SIGN_OUT "sign-out" DELETE "/v1/session" query<EndOfSession> [NoContent];
    CREATE_LINK "create-link" POST "/v1/links" takes<NewLink> gives<MadeLink>;
    VERSION "version" GET "/v1/version" gives<Version>;
    STATUS "status" GET "/v1/status" gives<Status>;
    SHOW_IMPACT "show-impact" GET "/v1/impact" query<ImpactWanted> gives<Impact>;
    STOP_NODE "stop-node" POST "/v1/stop" [Accepted];
    BACK_UP_NODE "back-up-node" POST "/v1/backup" takes<Backup> gives<BackedUp>;
    LIST_BACKUP_TARGETS "list-backup-targets" GET "/v1/backup-targets" gives<Vec<BackupTarget>>;
    ADD_BACKUP_TARGET "add-backup-target" POST "/v1/backup-targets" takes<NewBackupTarget> gives<BackupTargetAdded>;
    DELETE_BACKUP_TARGET "delete-backup-target" DELETE "/v1/backup-targets/{name}"
        query<BackupTargetDeletion> gives<BackupTargetDeleted>;
    SCHEDULE_BACKUPS "schedule-backups" POST "/v1/backup-targets/{name}/schedule"
        takes<BackupSchedule> gives<BackupTarget>;
    LIMIT_BACKUP_TARGET "limit-backup-target" POST "/v1/backup-targets/{name}/limit"
        takes<BackupTargetLimit> gives<BackupTarget>;
    CHECK_BACKUP_TARGET "check-backup-target" POST "/v1/backup-targets/{name}/check" lines<TargetCheckEvent>;
    PRUNE_BACKUP_TARGET "prune-backup-target" POST "/v1/backup-targets/{name}/prune" gives<TargetPruned>;
    BACK_UP_CLUSTER "back-up-cluster" POST "/v1/backup-targets/{name}/backups" gives<BackupStarted>;
    DOWNLOAD_BACKUP "download-backup" GET "/v1/backup-targets/{name}/backups/{id}/{file}" [Bytes];
    LIST_STORED_SNAPSHOTS "list-stored-snapshots" GET "/v1/backup-targets/{name}/snapshots" gives<Vec<StoredSnapshot>>;
    FORGET_SNAPSHOT "forget-snapshot" DELETE "/v1/backup-targets/{name}/snapshots/{id}" gives<TargetPruned>;
    RESTORE_CONFIGURATION "restore-configuration" POST "/v1/backup-targets/{name}/snapshots/{id}/configuration"
        takes<ConfigurationRestore> gives<Vec<ConfigurationItem>>;
    ADOPT_SNAPSHOT "adopt-snapshot" POST "/v1/backup-targets/{name}/snapshots/{id}/adopt" gives<Vec<StoredSnapshot>>;
    LIST_EXPORT_OMISSIONS "list-export-omissions" GET "/v1/export/omissions" gives<Vec<ExportOmission>>;
    LIST_NODES "list-nodes" GET "/v1/nodes" query<Part> gives<Vec<Node>>;
    SHOW_NODE "show-node" GET "/v1/nodes/{name}" gives<Node>;
    REMOVE_NODE "remove-node" DELETE "/v1/nodes/{name}" query<Departure> gives<RemovedNode>;
    LEAVE "leave" POST "/v1/leave" query<Departure> gives<HasLeft>;
    LABEL_NODE "label-node" POST "/v1/nodes/{name}/labels" takes<Label> gives<Labelled>;
    ADDRESS_NODE "address-node" POST "/v1/nodes/{name}/addresses" takes<SetAddresses> gives<NodeSet>;
    SET_INGRESS "set-ingress" POST "/v1/nodes/{name}/ingress" takes<SetIngress> gives<NodeSet>;
    DRAIN_NODE "drain-node" POST "/v1/nodes/{name}/drain" gives<NodeSet>;
    UNCORDON_NODE "uncordon-node" POST "/v1/nodes/{name}/uncordon" gives<NodeSet>;
    WAIT_FOR_NODE "wait-for-node" GET "/v1/nodes/{name}/wait" query<WaitForDrain> gives<Node>;
    RESTART_NODE "restart-node" POST "/v1/nodes/{name}/restart" gives<NodeOrdered>;
    POWER_OFF_NODE "power-off-node" POST "/v1/nodes/{name}/poweroff" query<PowerOffWanted> gives<NodeOrdered>;
    SHOW_POWER_OFF "show-power-off" GET "/v1/nodes/{name}/poweroff" gives<PowerOffStatus>;
    SHOW_UPGRADE "show-upgrade" GET "/v1/upgrade" gives<Upgrade>;
    START_UPGRADE "start-upgrade" POST "/v1/upgrade" takes<NewUpgrade> gives<UpgradeStarted>;
    CANCEL_UPGRADE "cancel-upgrade" DELETE "/v1/upgrade" gives<UpgradeCancelled>;
    LIST_DEPARTED_NODES "list-departed-nodes" GET "/v1/departed-nodes" gives<Vec<DepartedNode>>;
    LIST_HOSTS "list-hosts" GET "/v1/hosts" query<HostsWanted> gives<Vec<Host>>;
    LIST_SETTINGS "list-settings" GET "/v1/settings" gives<Vec<Setting>>;
    SHOW_SETTING "show-setting" GET "/v1/settings/{name}" gives<Setting>;
    SET_SETTING "set-setting" POST "/v1/settings/{name}" takes<NewSetting> gives<SettingChanged>;
    UNSET_SETTING "unset-setting" DELETE "/v1/settings/{name}" query<SettingScope> gives<SettingChanged>;
    LIST_NOTIFICATION_TARGETS "list-notification-targets" GET "/v1/notification-targets" gives<Vec<NotificationTarget>>;
    ADD_NOTIFICATION_TARGET "add-notification-target" POST "/v1/notification-targets"
        takes<NewNotificationTarget> gives<NotificationTargetAdded>;
    DELETE_NOTIFICATION_TARGET "delete-notification-target" DELETE "/v1/notification-targets/{name}"
        gives<NotificationTargetDeleted>;
    TEST_NOTIFICATION_TARGET "test-notification-target" POST "/v1/notification-targets/{name}/test"
        gives<NotificationTested>;
    LIST_APPS "list-apps" GET "/v1/apps" gives<Vec<App>>;
    DEPLOY_APP "deploy-app" POST "/v1/apps" query<UpOptions> takes<Up> gives<AppRevised>;
    SHOW_APP "show-app" GET "/v1/apps/{name}" gives<App>;
    DELETE_APP "delete-app" DELETE "/v1/apps/{name}" query<AppDeletion> gives<AppDeleted>;
    LIST_APP_REVISIONS "list-app-revisions" GET "/v1/apps/{name}/history" gives<Vec<AppRevision>>;
    LIST_APP_VARIABLES "list-app-variables" GET "/v1/apps/{name}/variables" gives<Vec<AppVariable>>;
    WAIT_FOR_APP "wait-for-app" GET "/v1/apps/{name}/wait" query<AppWait> gives<App>;
    ROLL_BACK_APP "roll-back-app" POST "/v1/apps/{name}/rollback" query<RollbackOptions> takes<AppRollback>
        gives<AppRevised>;
    START_PART_BUILDS "start-part-builds" POST "/v1/apps/{name}/builds" query<BuildOptions> takes<NewPartBuild>
        gives<Vec<Build>>;
    LIST_SERVICES "list-services" GET "/v1/services" query<Part> gives<Vec<Service>>;
    DEPLOY "deploy" POST "/v1/services" query<DeployOptions> takes<Deploy> gives<Revised>;
    SHOW_SERVICE "show-service" GET "/v1/services/{name}" gives<Service>;
    DELETE_SERVICE "delete-service" DELETE "/v1/services/{name}" query<Deletion> gives<Deleted>;
    LIST_REVISIONS "list-revisions" GET "/v1/services/{name}/history" gives<Vec<Revision>>;
    WAIT_FOR_SERVICE "wait-for-service" GET "/v1/services/{name}/wait" query<WaitFor> gives<Waited>;
    SHOW_PRE_DEPLOY "show-pre-deploy" GET "/v1/services/{name}/pre-deploy" gives<PreDeployRun>;
    SHOW_USAGE "show-usage" GET "/v1/services/{name}/usage" gives<ServiceUsage>;
    SCALE_SERVICE "scale-service" POST "/v1/services/{name}/scale" takes<Scale> gives<Revised>;
    STOP_SERVICE "stop-service" POST "/v1/services/{name}/stop" query<ServiceStop> gives<Revised>;
    START_SERVICE "start-service" POST "/v1/services/{name}/start" gives<Revised>;
    RESTART_SERVICE "restart-service" POST "/v1/services/{name}/restart" gives<Revised>;
    REBALANCE "rebalance" POST "/v1/rebalance" takes<Rebalance> gives<Vec<Rebalanced>>;
    RELOAD_SERVICE "reload-service" POST "/v1/services/{name}/reload" gives<Revised>;
    RESTORE_SERVICE "restore-service" POST "/v1/services/{name}/restore" takes<Restoration> gives<Revised>;
    ROLL_BACK_SERVICE "roll-back-service" POST "/v1/services/{name}/rollback" takes<Rollback> gives<Revised>;
    LIST_REVISION_FILES "list-revision-files" GET "/v1/services/{name}/files"
        query<FilesWanted> gives<Vec<RevisionFile>>;
    START_BUILDS "start-builds" POST "/v1/builds" query<BuildOptions> takes<NewBuild> gives<Vec<Build>>;
    SHOW_BUILD "show-build" GET "/v1/builds/{id}" gives<Build>;
    WATCH_BUILD "watch-build" GET "/v1/builds/{id}/output" query<JobEvents> [WebSocket];
    CANCEL_BUILD "cancel-build" POST "/v1/builds/{id}/cancel" gives<Job>;
    LIST_ENDPOINTS "list-endpoints" GET "/v1/services/{name}/endpoints" gives<Vec<crate::wire::Endpoint>>;
    RESTART_INSTANCE "restart-instance" POST "/v1/instances/{instance}/restart"
        takes<InstanceRestart> gives<InstanceRestarted>;
    LIST_ROUTES "list-routes" GET "/v1/routes" gives<Vec<Route>>;
    SET_API_ROUTE "set-api-route" POST "/v1/routes/api" takes<ApiRoute> gives<RoutesSet>;
    DELETE_API_ROUTE "delete-api-route" DELETE "/v1/routes/api" gives<RoutesSet>;
    LIST_CERTIFICATES "list-certificates" GET "/v1/certificates" gives<Vec<Certificate>>;
    RENEW_CERTIFICATE "renew-certificate" POST "/v1/certificates/{name}/renew" gives<RenewalRequested>;
    SHOW_ACME_SETTINGS "show-acme-settings" GET "/v1/acme" gives<AcmeSettings>;
    CHANGE_ACME_SETTINGS "change-acme-settings" POST "/v1/acme" takes<AcmeSettings> gives<AcmeSettings>;
    ROTATE_CERTIFICATES "rotate-certificates" POST "/v1/acme/rotate" gives<AcmeSettings>;
    SHOW_TRAFFIC "show-traffic" GET "/v1/services/{name}/traffic" gives<ServiceTraffic>;
    SET_MAINTENANCE "set-maintenance" POST "/v1/services/{name}/maintenance" takes<Maintenance> gives<RoutesSet>;
    EXPLAIN "explain" GET "/v1/why/{thing}" gives<Vec<Finding>>;
    LIST_SCHEDULES "list-schedules" GET "/v1/cron" query<CronsWanted> gives<Vec<Cron>>;
    LIST_SLOTS "list-slots" GET "/v1/cron/{name}/history" query<HistoryWanted> gives<CronHistory>;
    RUN_SCHEDULE "run-schedule" POST "/v1/cron/{name}/run" takes<RunNow> gives<RunAsked>;
    PAUSE_SCHEDULE "pause-schedule" POST "/v1/cron/{name}/pause" gives<Revised>;
    RESUME_SCHEDULE "resume-schedule" POST "/v1/cron/{name}/resume" gives<Revised>;
    LIST_JOBS "list-jobs" GET "/v1/jobs" query<Jobs> gives<Vec<Job>>;
    SUBMIT_JOB "submit-job" POST "/v1/jobs" takes<NewJob> gives<Submitted>;
    SUBMIT_SERVICE_JOB "submit-service-job" POST "/v1/services/{name}/jobs" takes<NewServiceJob> gives<Submitted>;
    SHOW_JOB "show-job" GET "/v1/jobs/{id}" gives<Job>;
    DELETE_JOB "delete-job" DELETE "/v1/jobs/{id}" gives<JobDeleted>;
    WAIT_FOR_JOB "wait-for-job" GET "/v1/jobs/{id}/wait" query<JobWait> gives<Job>;
    SHOW_JOB_SPECIFICATION "show-job-specification" GET "/v1/jobs/{id}/spec" gives<NewJob>;
    FOLLOW_JOB "follow-job" GET "/v1/jobs/{id}/events" query<JobEvents> lines<JobEvent>;
    WATCH_JOB "watch-job" GET "/v1/jobs/{id}/output" query<JobEvents> [WebSocket];
    ATTACH_TO_JOB "attach-to-job" GET "/v1/jobs/{id}/attach" query<JobEvents> [WebSocket];
    EXEC "exec" GET "/v1/exec" [WebSocket];
    FORWARD "forward" GET "/v1/services/{name}/forward" query<ForwardWanted> [WebSocket];
    CANCEL_JOB "cancel-job" POST "/v1/jobs/{id}/cancel" gives<Job>;
    RETRY_JOB "retry-job" POST "/v1/jobs/{id}/retry" gives<Submitted>;
    LIST_QUEUES "list-queues" GET "/v1/queues" gives<Vec<Queue>>;
    CHANGE_QUEUE "change-queue" POST "/v1/queues/{name}" takes<QueueChange> gives<Queue>;
    LIST_WORKFLOWS "list-workflows" GET "/v1/workflows" gives<Vec<Workflow>>;
    DEPLOY_WORKFLOW "deploy-workflow" POST "/v1/workflows" takes<NewWorkflow> gives<WorkflowDeployed>;
    SHOW_WORKFLOW "show-workflow" GET "/v1/workflows/{name}" gives<Workflow>;
    DELETE_WORKFLOW "delete-workflow" DELETE "/v1/workflows/{name}" gives<WorkflowDeleted>;
    SHOW_WORKFLOW_HISTORY "show-workflow-history" GET "/v1/workflows/{name}/history"
        query<HistoryWanted> gives<CronHistory>;
    RUN_WORKFLOW "run-workflow" POST "/v1/workflows/{name}/run" takes<RunWorkflow> gives<WorkflowBegun>;
    BEGIN_WORKFLOW "begin-workflow" POST "/v1/workflows/{name}/hook"
        takes<Value> gives<WorkflowBegun> ignores<WebhookIgnored>;
    PAUSE_WORKFLOW "pause-workflow" POST "/v1/workflows/{name}/pause" gives<WorkflowDeployed>;
    RESUME_WORKFLOW "resume-workflow" POST "/v1/workflows/{name}/resume" gives<WorkflowDeployed>;
    LIST_WORKFLOW_RUNS "list-workflow-runs" GET "/v1/workflow-runs" query<WorkflowRuns> gives<Vec<WorkflowRun>>;
    SHOW_WORKFLOW_RUN "show-workflow-run" GET "/v1/workflow-runs/{id}" gives<WorkflowRun>;
    DELETE_WORKFLOW_RUN "delete-workflow-run" DELETE "/v1/workflow-runs/{id}" gives<WorkflowRun>;
    WAIT_FOR_WORKFLOW_RUN "wait-for-workflow-run" GET "/v1/workflow-runs/{id}/wait"
        query<WorkflowWait> gives<WorkflowRun>;
    DOWNLOAD_WORKFLOW_ARTIFACTS "download-workflow-artifacts" GET "/v1/workflow-runs/{id}/artifacts"
        query<WorkflowArtifacts> [Bytes];
    CANCEL_WORKFLOW_RUN "cancel-workflow-run" POST "/v1/workflow-runs/{id}/cancel" gives<WorkflowRun>;
    RETRY_WORKFLOW_RUN "retry-workflow-run" POST "/v1/workflow-runs/{id}/retry" gives<WorkflowBegun>;
    APPROVE_WORKFLOW_RUN "approve-workflow-run" POST "/v1/workflow-runs/{id}/approve"
        takes<Decision> gives<WorkflowRun>;
    REJECT_WORKFLOW_RUN "reject-workflow-run" POST "/v1/workflow-runs/{id}/reject" takes<Decision> gives<WorkflowRun>;
    SHOW_LEDGER "show-ledger" GET "/v1/ledger" gives<Ledger>;
    LIST_IMAGES "list-images" GET "/v1/images" gives<Vec<Image>>;
    SHOW_IMAGE "show-image" GET "/v1/images/{name}" gives<Vec<StoredBlob>>;
    DELETE_IMAGE "delete-image" DELETE "/v1/images/{name}" query<ImageDeletion> gives<Cleaned>;
    PULL_IMAGE "pull-image" POST "/v1/image-pulls" takes<Pull> lines<PullEvent>;
    LOAD_IMAGES "load-images" POST "/v1/image-archives" query<Load> gives<Vec<StoredImage>> [Upload];
    LIST_STORES "list-stores" GET "/v1/stores" gives<Vec<Store>>;
    COLLECT_GARBAGE "collect-garbage" POST "/v1/stores/gc" takes<Collection> gives<Cleaned>;
    BEGIN_UPLOAD "begin-upload" POST "/v1/uploads" gives<Upload> [Upload];
    CONTINUE_UPLOAD "continue-upload" POST "/v1/uploads/{hash}" gives<Upload> [Upload];
    LIST_BLOBS "list-blobs" GET "/v1/blobs" gives<Vec<StoredBlob>>;
    UPLOAD "upload" POST "/v1/blobs" gives<Blob> [Upload];
    SHOW_BLOB "show-blob" GET "/v1/blobs/{hash}" gives<Blob>;
    DOWNLOAD_BLOB "download-blob" GET "/v1/blobs/{hash}/content" [Bytes];
    LIST_FILES "list-files" GET "/v1/files" query<Part> gives<Vec<SharedFile>>;
    ADD_FILE "add-file" POST "/v1/files" takes<NewFile> gives<FileStored>;
    DELETE_FILE "delete-file" DELETE "/v1/files/{name}" query<FileDeletion> gives<FileDeleted>;
    DOWNLOAD_FILE "download-file" GET "/v1/files/{name}/content" [Bytes];
    LIST_SECRETS "list-secrets" GET "/v1/secrets" query<Part> gives<Vec<Secret>>;
    SET_SECRET "set-secret" POST "/v1/secrets" takes<NewSecret> gives<SecretStored>;
    EXPORT_SECRETS "export-secrets" POST "/v1/secrets/export" takes<SecretsExport> gives<SecretsExported>;
    DELETE_SECRET "delete-secret" DELETE "/v1/secrets/{name}" query<SecretDeletion> gives<SecretDeleted>;
    ROTATE_SECRET "rotate-secret" POST "/v1/secrets/{name}/rotate" gives<SecretRenewed>;
    LIST_VOLUMES "list-volumes" GET "/v1/volumes" query<VolumesWanted> gives<Vec<Volume>>;
    LIST_SNAPSHOTS "list-snapshots" GET "/v1/snapshots" query<SnapshotsWanted> gives<Vec<Snapshot>>;
    LIST_SNAPSHOT_ATTEMPTS "list-snapshot-attempts" GET "/v1/snapshot-attempts"
        query<SnapshotsWanted> gives<Vec<SnapshotAttempt>>;
    TAKE_SNAPSHOT "take-snapshot" POST "/v1/volumes/{service}/snapshots"
        takes<NewSnapshots> gives<Vec<SnapshotAttempt>>;
    CHECK_SNAPSHOT "check-snapshot" POST "/v1/snapshots/{id}/check" takes<WhichSnapshot> gives<Vec<snapshots::CheckedSnapshot>>;
    DELETE_SNAPSHOT "delete-snapshot" DELETE "/v1/snapshots/{id}" query<WhichSnapshot> gives<SnapshotsDeleted>;
    LIST_VOLUME_TRANSFERS "list-volume-transfers" GET "/v1/volume-transfers" gives<Vec<Transfer>>;
    RESTORE_VOLUMES "restore-volumes" POST "/v1/instances/{instance}/restore" takes<VolumeRestore> gives<Transfer>;
    MOVE_VOLUMES "move-volumes" POST "/v1/instances/{instance}/move" takes<VolumeMove> gives<Transfer>;
        AWAIT_RESTORE "await-restore" POST "/v1/instances/{instance}/await-restore" gives<Transfer>;
    CANCEL_TRANSFER "cancel-transfer" DELETE "/v1/instances/{instance}/transfer" gives<TransferCancelled>;
    UPLOAD_VOLUME_FILES "upload-volume-files" POST "/v1/instances/{instance}/files"
        query<VolumeFilesWanted> gives<FilesCopied> [Upload];
    DOWNLOAD_VOLUME_FILES "download-volume-files" GET "/v1/instances/{instance}/files" query<VolumeFilesWanted> [Bytes];
    LIST_SNAPSHOT_FILES "list-snapshot-files" GET "/v1/snapshots/{id}/files"
        query<SnapshotFilesWanted> gives<Vec<SnapshotFile>>;
    DOWNLOAD_SNAPSHOT "download-snapshot" GET "/v1/snapshots/{id}/content" query<SnapshotFilesWanted> [Bytes];
    DELETE_VOLUME "delete-volume" DELETE "/v1/volumes/{service}" query<VolumeDeletion> gives<VolumesDeleted>;
    UNDELETE_VOLUME "undelete-volume" POST "/v1/volumes/{service}/undelete"
        takes<VolumeUndeletion> gives<VolumesUndeleted>;
    LIST_STATES "list-states" GET "/v1/states" gives<Vec<TerraformState>>;
    SHOW_STATE "show-state" GET "/v1/states/{name}" gives<TerraformState>;
    DELETE_STATE "delete-state" DELETE "/v1/states/{name}" query<StateWrite> gives<StateWritten>;
    PULL_STATE "pull-state" GET "/v1/states/{name}/content" query<StateWanted> gives<Value>;
    PUSH_STATE "push-state" POST "/v1/states/{name}/content" query<StateWrite> takes<Value> gives<StateWritten>;
    RESTORE_STATE "restore-state" POST "/v1/states/{name}/restore" query<StateRestore> takes<Value> gives<StateWritten>;
    LOCK_STATE "lock-state" POST "/v1/states/{name}/lock" takes<StateLocking> gives<StateLocked>;
    UNLOCK_STATE "unlock-state" DELETE "/v1/states/{name}/lock" takes<StateLocking> gives<StateLocked>;
    LIST_TICKETS "list-tickets" GET "/v1/tickets" gives<Vec<Ticket>>;
    CREATE_TICKET "create-ticket" POST "/v1/tickets" takes<NewTicket> gives<MadeTicket>;
    REVOKE_TICKET "revoke-ticket" DELETE "/v1/tickets/{id}" [NoContent];
    LIST_TOKENS "list-tokens" GET "/v1/tokens" gives<Vec<Token>>;
    CREATE_TOKEN "create-token" POST "/v1/tokens" takes<Limited<NewToken>> gives<MadeToken>;
    REVOKE_TOKEN "revoke-token" DELETE "/v1/tokens/{id}" [NoContent];
    LIST_TOKEN_RULES "list-token-rules" GET "/v1/token-rules" gives<Vec<Limited<TokenRule>>>;
    ADD_TOKEN_RULE "add-token-rule" POST "/v1/token-rules" takes<Limited<TokenRule>> gives<TokenRuleStored>;
    DELETE_TOKEN_RULE "delete-token-rule" DELETE "/v1/token-rules/{name}" [NoContent];
    EXCHANGE_TOKEN "exchange-token" POST "/v1/token-exchange" takes<TokenExchange> gives<MadeToken>;
    AUDIT "audit" GET "/v1/audit" query<Audit> gives<Vec<AuditEntry>>;
    EVENTS "events" GET "/v1/events" query<Events> lines<EventLine>;
    LOGS "logs" GET "/v1/logs" query<Logs> lines<LogEvent>;
}
