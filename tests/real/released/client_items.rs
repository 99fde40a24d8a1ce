//! Every public item of the crate `narun-client` in 0.13.0, at its path. This file only has to compile.

#![allow(unused_imports)]

#[rustfmt::skip]
mod root {
    use narun_client::{Client, ClientError, Content, Page, Remote, query_text};
}

#[rustfmt::skip]
mod proof {
    use narun_client::proof::{check, create};
}

#[rustfmt::skip]
mod remote {
    use narun_client::remote::{Remote};
}

#[rustfmt::skip]
mod sessions {
    use narun_client::sessions::{Come, FromProgram, Line, ToProgram};
}

#[rustfmt::skip]
mod web {
    use narun_client::web::{Web, WebError, get, post};
}

#[rustfmt::skip]
mod wire_access {
    use narun_client::wire::access::{Audit, AuditEntry, EndOfSession, Identity, MadeLink, MadeSession, MadeToken,
        NewLink, NewSession, NewToken, Nonce, Session, Token, TokenExchange, TokenRule, TokenRuleStored, audience_of,
        cluster_of};
}

#[rustfmt::skip]
mod wire_apps {
    use narun_client::wire::apps::{App, AppDeleted, AppDeletion, AppFailure, AppPart, AppRevised, AppRevision,
        AppRollback, AppWait, NewPart, PartRevised, Up};
}

#[rustfmt::skip]
mod wire_certificates {
    use narun_client::wire::certificates::{AcmeSettings, Certificate, RenewalRequested};
}

#[rustfmt::skip]
mod wire_containers {
    use narun_client::wire::containers::{Container, ContainerCheck, ContainerConfig, ContainerLayer, ContainerPort,
        Load, Pull, PullEvent, PullKind, RegistryLogin, StoredImage};
}

#[rustfmt::skip]
mod wire_cron {
    use narun_client::wire::cron::{Barred, Cron, CronHistory, CronJob, CronRow, CronsWanted, HistoryWanted, Ledger,
        RunAsked, RunNow, Voter};
}

#[rustfmt::skip]
mod wire_events {
    use narun_client::wire::events::{Event, EventLine, Events};
}

#[rustfmt::skip]
mod wire_export {
    use narun_client::wire::export::{PlainSecret, SecretsExport, SecretsExported};
}

#[rustfmt::skip]
mod wire_failure {
    use narun_client::wire::failure::{RevisionFailure};
}

#[rustfmt::skip]
mod wire_impact {
    use narun_client::wire::impact::{Consequence, Impact, ImpactWanted};
}

#[rustfmt::skip]
mod wire_jobs {
    use narun_client::wire::jobs::{CHANGED_HEADER, ID_KEY, Job, JobDeleted, JobWait, Jobs, NewJob, Queue, QueueChange,
        Submitted};
}

#[rustfmt::skip]
mod wire_legacy_jobs {
    use narun_client::wire::legacy_jobs::{Command, CommandDeleted, CommandsWanted, NewCommand, Version};
}

#[rustfmt::skip]
mod wire_metrics {
    use narun_client::wire::metrics::{Targets};
}

#[rustfmt::skip]
mod wire {
    use narun_client::wire::{API_VERSION, BackedUp, Backup, Blob, Capacity, Deleted, Deletion, Departure, Deploy, Drain,
        Endpoint, Enforced, ErrorBody, ErrorWords, Exit, FileDeleted, FileDeletion, FileStored, Given, HasLeft, Health,
        Hidden, Image, ImageRef, Instance, InstanceRestart, InstanceRestarted, InstanceUsage, Label, Labelled, Left,
        LogEvent, LogLine, Logs, MadeTicket, NewFile, NewSecret, NewTicket, Node, NodeSet, Obstacle, Part, PastUsage,
        PendingRevision, Placement, Pressure, Problem, RemovedNode, Restoration, Revised, Revision, Rollback, Scale,
        Secret, SecretDeleted, SecretDeletion, SecretRenewed, SecretStored, Service, ServiceCount, ServiceStop,
        ServiceUsage, SetAddresses, SharedFile, Silent, Status, Ticket, Version, WaitFor, WaitForDrain, Waited};
}

#[rustfmt::skip]
mod wire_operations {
    use narun_client::wire::operations::{DepartedNode, Host, HostMinute, HostUsage, HostsWanted, NewNotificationTarget,
        NewSetting, NotificationTarget, NotificationTargetAdded, NotificationTargetDeleted, NotificationTested, Setting,
        SettingChanged, SettingScope, SettingValue};
}

#[rustfmt::skip]
mod wire_rebalance {
    use narun_client::wire::rebalance::{Move, Rebalance, Rebalanced};
}

#[rustfmt::skip]
mod wire_releases {
    use narun_client::wire::releases::{Build, Built, FileChange, FilesWanted, NewBuild, Release, ReleaseBlob,
        RevisionFile};
}

#[rustfmt::skip]
mod wire_routes {
    use narun_client::wire::routes::{ApiRoute, Maintenance, Route, RouteFailure, RouteTraffic, RoutesSet,
        ServiceTraffic};
}

#[rustfmt::skip]
mod wire_sessions {
    use narun_client::wire::sessions::{At, JobEvent, JobEvents, NewExec, Screen, Span, Told};
}

#[rustfmt::skip]
mod wire_snapshots {
    use narun_client::wire::snapshots::{CheckedSnapshot, NewSnapshots, Snapshot, SnapshotAttempt, SnapshotsDeleted,
        SnapshotsWanted, WhichSnapshot};
}

#[rustfmt::skip]
mod wire_states {
    use narun_client::wire::states::{AppOutcome, ConsequenceKind, CopyState, CronState, CronStatus, DrainState, Fate,
        FileKind, InstanceState, JobState, NodeStatus, Operation, PartChange, PartState, RevisionHealth, RevisionStatus,
        ServiceMode, SnapshotFormat, StepState, TransferKind, TransferState, UpgradeNodeState, UpgradeState,
        VolumeState, WaitOutcome, WorkflowRunState};
}

#[rustfmt::skip]
mod wire_stores {
    use narun_client::wire::stores::{BlobCopy, BlobFetch, BlobReference, Cleaned, CleanedStore, Collection,
        ImageDeletion, Missing, Store, StoredBlob, Upload};
}

#[rustfmt::skip]
mod wire_targets {
    use narun_client::wire::targets::{BackupRun, BackupSchedule, BackupStarted, BackupTarget, BackupTargetAdded,
        BackupTargetDeleted, BackupTargetDeletion, CheckedSnapshot, ClusterBackup, NewBackupTarget, StoredSnapshot,
        TargetCheckEvent, TargetPruned};
}

#[rustfmt::skip]
mod wire_terraform {
    use narun_client::wire::terraform::{StateLocked, StateLocking, StateWanted, StateWrite, StateWritten, TerraformLock,
        TerraformState, TerraformVersion};
}

#[rustfmt::skip]
mod wire_transfers {
    use narun_client::wire::transfers::{FilesCopied, SnapshotFile, SnapshotFilesWanted, Transfer, TransferCancelled,
        TransferredVolume, VolumeFilesWanted, VolumeMove, VolumeRestore};
}

#[rustfmt::skip]
mod wire_upgrade {
    use narun_client::wire::upgrade::{NewUpgrade, NodeOrdered, PowerOffStatus, PowerOffWanted, Upgrade, UpgradeBinary,
        UpgradeCancelled, UpgradeNode, UpgradeStarted};
}

#[rustfmt::skip]
mod wire_volumes {
    use narun_client::wire::volumes::{DeletedVolume, Volume, VolumeDeletion, VolumeUndeletion, VolumesDeleted,
        VolumesUndeleted, VolumesWanted};
}

#[rustfmt::skip]
mod wire_workflows {
    use narun_client::wire::workflows::{Decision, LastRun, NewWorkflow, RunWorkflow, WebhookIgnored, Workflow,
        WorkflowArtifacts, WorkflowBegun, WorkflowCommit, WorkflowDeleted, WorkflowDeployed, WorkflowDeployer,
        WorkflowInput, WorkflowPhase, WorkflowPlan, WorkflowRun, WorkflowRuns, WorkflowStep, WorkflowWait};
}

macro_rules! methods {
    ($($name:ident)*) => {
        const _: () = { $(let _ = narun_client::Client::$name;)* };
    };
}

methods! {
    acme_settings add_backup_target add_file add_notification_target address_node adopt_snapshot app app_history apps
    attach audit back_up_cluster backup backup_file backup_targets begin_upload blob blob_content build cancel_build
    cancel_job cancel_transfer cancel_upgrade cancel_workflow_run certificates change_acme_settings change_queue
    check_backup_target check_snapshot collect_garbage continue_upload create_link create_ticket create_token
    cron_history cron_pause cron_resume cron_run crons decide_workflow_run delete delete_app delete_backup_target
    delete_file delete_image delete_job delete_notification_target delete_secret delete_snapshot delete_state
    delete_token_rule delete_volumes delete_workflow departed_nodes deploy deploy_workflow drain_node endpoints events
    exchange_token exec export_secrets file_content files forget_snapshot forward has_secret has_token history hosts
    image images impact job job_events job_spec jobs label_node leave ledger load_images logs move_volumes node nodes
    notification_targets page pause_workflow power_off_node power_off_status prune_backup_target pull pull_state
    push_state put_token_rule put_volume_files queues rebalance reload_service remote remove_node renew_certificate
    restart_instance restart_node restart_service restore_service restore_volumes retry_job retry_workflow_run
    revision_files revoke_ticket revoke_token roll_back roll_back_app rotate_secret routes run_workflow scale
    schedule_backups secrets service services session set_api_route set_maintenance set_secret set_setting setting
    settings snapshot_attempts snapshot_content snapshot_files snapshots socket start_builds start_service start_upgrade
    state states status stop stop_service stop_with_runs stored_blobs stored_snapshots stores submit_job take_snapshots
    telling test_notification_target tickets token token_rules tokens transfers uncordon_node undelete_volumes
    unlock_state unset_setting up upgrade_status upload usage version volume_files volumes volumes_with_deleted wait
    wait_for_app wait_for_drain wait_for_workflow_run watch watch_build within workflow workflow_artifacts
    workflow_history workflow_run workflow_runs workflows
}
