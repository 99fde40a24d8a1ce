//! The features that older members lack, and the version that introduced each. Pure.
//!
//! Members report their version as text. The two checks differ in how they treat text that is unreadable.

/// A major and a minor version.
type Version = (u64, u64);

/// Something that a member supports only from a certain version on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Earlier versions cannot vote.
    Ledger,
    /// The field `reach`.
    Reach,
    /// Running a host program in place. Earlier versions see such a service as lacking a binary.
    HostPrograms,
    /// A leader hands over the vote of a node that is about to be removed.
    VoteHandover,
    /// A node compacts an oversized history by itself. Earlier versions exit when a history exceeds 6 MiB.
    BoundedHistory,
    /// Running start checks for other members.
    RemoteChecks,
    /// The ledger query for failed cron runs.
    FailedRunsQuery,
    /// Earlier versions ignore the places in a revision, and place instances without regard to memory.
    PlannedPlacement,
    /// Earlier versions cannot read specifications with `mounts`.
    SharedFiles,
    Secrets,
    /// Earlier versions would place instances without their data.
    Volumes,
    /// Shared files that only some services may mount.
    RestrictedFiles,
    /// A node requests that a secret be encrypted for it.
    SecretRequests,
    /// `service reload`, and an `onChange` that keeps the instance running.
    Reload,
    /// Earlier voters cannot read the commands of jobs.
    Jobs,
    /// Earlier voters cannot read the commands of workflows.
    Workflows,
    /// Earlier versions would roll back to a released revision.
    ReleasedRevisions,
    /// The ledger's rules and commands after `Command::Upgrade`.
    UpgradedLedger,
    /// A node with many blobs lists them in several records.
    HoldingsInParts,
    /// A node keeps deleted volumes for a day.
    VolumeUndelete,
    /// A node confirms that it has the catalog of a member that is leaving.
    CatalogHandover,
    /// A node stores the winner of two concurrent values of a secret under a new version.
    SecretConflicts,
    /// The keys `given` and `create` of a deploy request.
    DeployRules,
    /// Earlier versions do not read the rules for OIDC tokens.
    TokenRules,
    /// Earlier versions cannot parse a workflow that names approvers.
    ApprovalRules,
    /// Earlier versions cannot parse a workflow with `NAME=value` or `{secret: NAME}` in `env`.
    ShortVariables,
    /// Earlier versions cannot parse a workflow with `NAME:` in `env`.
    EmptyVariables,
    /// A node fetches the audit entries that it lacks, and serves its own.
    AuditHistory,
    /// Earlier versions cannot unpack a shared directory that contains symbolic links.
    FolderLinks,
    /// Earlier versions would run the index of a folder as a binary, and cannot read a `command` that is a list.
    Releases,
    /// Earlier versions would start the parts of an app in any order, and forget their app.
    Apps,
    /// Earlier versions cannot parse a `deploy` step, or the variables `NARUN_API` and `NARUN_TOKEN`.
    DeploySteps,
    /// Earlier versions cannot parse titles, `concurrency`, `cache`, `shell`, `fail-fast` or the newer expressions.
    CiWorkflows,
    /// Earlier versions cannot parse the signatures, filters and commit statuses of webhooks.
    ForgeWebhooks,
    /// Earlier versions cannot parse Quartz and AWS schedules.
    QuartzSchedules,
    /// Earlier versions have no proxy, and stop instances without draining them.
    Traffic,
    /// Earlier versions cannot run container images.
    Containers,
    /// Earlier versions take no snapshots, and know no generations of volumes.
    Snapshots,
    /// Earlier versions neither store nor serve copies of logs.
    LogCopies,
    /// Earlier versions ignore the run-time settings.
    Settings,
    /// Earlier versions neither send notifications nor read their targets.
    Notifications,
    /// Earlier versions export nothing by OTLP.
    Telemetry,
    /// Earlier versions cannot replace their binary, restart or power off on request.
    Upgrades,
    /// Earlier voters cannot read the commands of Terraform states.
    States,
    /// Earlier versions cannot parse `terraform`, `helm` and `kubernetes` steps.
    ToolSteps,
    /// Earlier versions ignore the `checkout` of a job and the queues of a node.
    JobCheckouts,
    /// Earlier versions need a connection to every member.
    Neighbors,
    /// Earlier versions take over all instances even if they see only a minority of the members.
    MinorityPlacement,
    /// Earlier versions ignore the setting `compat.release`.
    CompatRelease,
    /// The ledger commits timetables and adopts attempts.
    Adoption,
    /// Earlier versions would report the owner of shared volumes as a service without a binary.
    SharedVolumes,
    /// Earlier versions look for every snapshot in the series that all clusters share.
    OwnSeries,
    /// Earlier versions do not encrypt limited secrets to the recovery keys of backup targets.
    RecoveryKeys,
    /// Earlier versions ignore staged secrets and retiring parts, and never choose `start-first` themselves.
    SafeDeploys,
    /// Earlier versions drop the ingress ports from the settings of a node.
    IngressSetting,
    /// Earlier issuers would keep using the previous account.
    KeyRotation,
    /// Earlier versions ignore the user of a command beside an instance.
    ExecUser,
    /// Earlier versions ignore the limits of a token on hosts and memory, and the users of a backup target.
    TokenLimits,
    /// Earlier versions would run the program of the service, and cannot forward ports.
    OneOffs,
    /// A node fetches a binary while it is being uploaded.
    Prefetch,
    /// A specification field, with the version that the field table gives for it.
    SpecField(Version),
}

impl Feature {
    /// The first version with the feature.
    fn since(self) -> Version {
        match self {
            Self::Ledger => (0, 4),
            Self::Reach
            | Self::HostPrograms
            | Self::VoteHandover
            | Self::BoundedHistory
            | Self::RemoteChecks
            | Self::FailedRunsQuery => (0, 5),
            Self::SharedFiles | Self::Secrets => (0, 6),
            Self::Volumes | Self::RestrictedFiles | Self::SecretRequests | Self::Reload => (0, 7),
            Self::Jobs => (0, 8),
            Self::Workflows => (0, 11),
            Self::ReleasedRevisions => (0, 12),
            Self::UpgradedLedger
            | Self::HoldingsInParts
            | Self::VolumeUndelete
            | Self::CatalogHandover
            | Self::PlannedPlacement
            | Self::SecretConflicts
            | Self::TokenRules
            | Self::FolderLinks
            | Self::DeploySteps
            | Self::CiWorkflows
            | Self::ForgeWebhooks
            | Self::QuartzSchedules
            | Self::ApprovalRules
            | Self::ShortVariables
            | Self::Traffic
            | Self::Containers
            | Self::Snapshots
            | Self::LogCopies
            | Self::Settings
            | Self::Notifications
            | Self::Telemetry
            | Self::Upgrades
            | Self::States
            | Self::ToolSteps
            | Self::JobCheckouts
            | Self::Apps
            | Self::AuditHistory
            | Self::Neighbors
            | Self::Releases
            | Self::DeployRules => (0, 13),
            Self::EmptyVariables
            | Self::MinorityPlacement
            | Self::CompatRelease
            | Self::Adoption
            | Self::OwnSeries
            | Self::RecoveryKeys
            | Self::SafeDeploys
            | Self::ExecUser
            | Self::OneOffs
            | Self::Prefetch
            | Self::TokenLimits
            | Self::KeyRotation
            | Self::IngressSetting
            | Self::SharedVolumes => (0, 14),
            Self::SpecField(since) => since,
        }
    }

    /// Whether a node can rely on the feature in a member of `version`. An unreadable number counts as 0.
    pub fn is_in(self, version: &str) -> bool {
        let [major, minor] = parse(version).map(Option::unwrap_or_default);
        (major, minor) >= self.since()
    }

    /// Whether `version` certainly lacks the feature, so that a request must be refused. An unreadable version does not
    /// block requests.
    pub fn is_missing_from(self, version: &str) -> bool {
        matches!(parse(version), [Some(major), Some(minor)] if (major, minor) < self.since())
    }
}

/// The major and the minor number, each `None` if it is unreadable.
fn parse(version: &str) -> [Option<u64>; 2] {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    [numbers.next().flatten(), numbers.next().flatten()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        for (version, has_ledger) in [("0.3.9", false), ("0.4.0", true), ("0.10.2", true), ("1.0.0", true)] {
            assert_eq!(Feature::Ledger.is_in(version), has_ledger, "{version}");
            assert_eq!(Feature::Ledger.is_missing_from(version), !has_ledger, "{version}");
        }
    }

    #[test]
    fn an_unreadable_version_is_not_relied_on_and_blocks_no_request() {
        for version in ["", "unknown", "0.12-rc"] {
            assert!(!Feature::Ledger.is_in(version) && !Feature::Ledger.is_missing_from(version), "{version}");
        }
        assert!(Feature::Ledger.is_in("1.2-rc"));
    }
}
