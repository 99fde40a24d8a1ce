//! The actions that a token can be allowed, and the role that each requires. Pure.

use super::Right;

macro_rules! actions {
    ($($action:ident $word:literal $right:ident $purpose:literal,)*) => {
        /// A group of API operations. The words are a contract: tokens store them.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Action {
            $(#[doc = $purpose] $action,)*
        }

        impl Action {
            pub const ALL: &[Self] = &[$(Self::$action,)*];

            /// The name used in `--allow` and in JSON.
            pub fn word(self) -> &'static str {
                match self {
                    $(Self::$action => $word,)*
                }
            }

            /// The role that includes the action.
            pub fn right(self) -> Right {
                match self {
                    $(Self::$action => Right::$right,)*
                }
            }

            /// A description for the manual.
            pub fn purpose(self) -> &'static str {
                match self {
                    $(Self::$action => $purpose,)*
                }
            }
        }
    };
}

actions! {
    ClusterRead "cluster.read" Read "Show the status, nodes, ledger and stores",
    ServiceRead "service.read" Read "Show apps, services, schedules, volumes and images",
    JobRead "job.read" Read "Show jobs and queues",
    WorkflowRead "workflow.read" Read "Show workflows and their runs",
    FileList "file.list" Read "List shared files",
    SecretList "secret.list" Read "List secrets, without their values",
    StateList "state.list" Read "List Terraform states, their versions and locks, without their content",
    LogsRead "logs.read" Read "Read the output of instances, jobs and steps",
    EventsRead "events.read" Read "Read events",
    MetricsRead "metrics.read" Read "Read metrics",
    WorkflowApprove "workflow.approve" Approve "Approve and reject workflow runs",
    ServiceDeploy "service.deploy" Operate "Deploy, roll back and restore apps, services and schedules",
    ServiceControl "service.control" Operate "Start, stop, restart, reload, scale, rebalance, pause, resume; maintenance mode",
    ServiceDelete "service.delete" Operate "Delete apps, services and schedules",
    ScheduleRun "schedule.run" Operate "Run a schedule now",
    ProgramExec "program.exec" Operate "Run commands beside instances and jobs, and attach to jobs",
    JobRun "job.run" Operate "Submit, retry and cancel jobs, and attach to them",
    JobControl "job.control" Operate "Cancel and delete jobs, and change queues",
    WorkflowDeploy "workflow.deploy" Operate "Deploy workflows",
    WorkflowRun "workflow.run" Operate "Start runs, also by webhook, and wait for them",
    WorkflowControl "workflow.control" Operate "Cancel, retry and delete runs; pause and resume workflows",
    WorkflowDelete "workflow.delete" Operate "Delete workflows",
    WorkflowDownload "workflow.download" Operate "Download artifacts",
    FileWrite "file.write" Operate "Add and replace shared files",
    FileDelete "file.delete" Operate "Delete shared files",
    FileDownload "file.download" Operate "Download shared files",
    SecretWrite "secret.write" Operate "Set and rotate secrets",
    SecretDelete "secret.delete" Operate "Delete secrets",
    StateRead "state.read" Operate "Read Terraform states, including the secrets in them",
    StateWrite "state.write" Operate "Lock, unlock, write and delete Terraform states",
    VolumeSnapshot "volume.snapshot" Operate "Take and check snapshots of volumes",
    VolumeWrite "volume.write" Operate "Restore and move volumes, and copy files into them",
    VolumeDownload "volume.download" Operate "Download files from volumes and snapshots",
    VolumeDelete "volume.delete" Operate "Delete and undelete volumes",
    ImageDownload "image.download" Operate "Download binaries",
    ImageDelete "image.delete" Operate "Delete binaries and collect garbage",
    NodeControl "node.control" Operate "Label, drain and uncordon nodes",
    NodeManage "node.manage" Admin "Stop, restart, power off, back up and remove nodes; set their addresses, their ingress and the API's route",
    SettingsManage "settings.manage" Admin "Change the settings of the cluster and its nodes",
    NotifyManage "notify.manage" Admin "List, add, test and delete the targets of notifications",
    ClusterUpgrade "cluster.upgrade" Admin "Replace the binary of narun on all nodes",
    SecretExport "secret.export" Admin "Export the values of secrets",
    BackupManage "backup.manage" Admin "Manage backup targets; back up the cluster and read its backups, with all secrets",
    TicketManage "ticket.manage" Admin "List, create and revoke tickets",
    TokenManage "token.manage" Admin "List, create and revoke tokens and token rules",
    AuditRead "audit.read" Admin "Read the audit log",
}

impl Action {
    /// Whether the action affects objects of all names, so that no scoped token may take it.
    pub fn is_cluster_wide(self) -> bool {
        matches!(self, Self::ImageDelete | Self::NodeControl) || self.right() == Right::Admin
    }
}
