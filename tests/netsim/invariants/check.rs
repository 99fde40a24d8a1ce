//! The checks that count how often they had something to check.

macro_rules! checks {
    ($($check:ident $text:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Check {
            $(#[doc = $text] $check,)*
        }

        impl Check {
            pub(crate) const ALL: &[Self] = &[$(Self::$check,)*];

            pub(crate) fn text(self) -> &'static str {
                match self {
                    $(Self::$check => $text,)*
                }
            }
        }
    };
}

checks! {
    // The cluster and its catalog
    MembersAgree "all members see one another";
    CatalogsAgree "all nodes have the same catalog";
    WritesSurvive "acknowledged writes survive";
    OneAppRevision "all parts belong to one revision";
    OneUpgradeAtATime "one node at a time tries a new binary";

    // Schedules, jobs and workflows
    OneRunPerSlot "a slot has one run";
    SlotsAreRecorded "every slot has a record that matches what ran";
    SchedulesFire "a schedule that can run fires";
    StepsRunOnce "a step and a workflow's slot run once";
    PlansAreFresh "no stale plan is applied";
    OneRequestWins "of two conflicting requests, one wins";
    WorkEnds "jobs and runs end";
    SuccessIsTrue "a run that has succeeded ran all its steps";

    // Blobs and states
    OnlyVerifiedBytes "only verified bytes are started";
    EnoughCopies "every binary has enough copies";
    LastCopiesStay "no command loses the last copy";
    StatesAreCurrent "a state is read as it was last written";
    StatesAreCopied "a state is on three nodes when its write is acknowledged";

    // Instances and rollouts
    OneRunPerInstance "an instance has one run";
    ServicesRun "a service that can run runs as wanted";
    PreDeployOnce "`preDeploy` runs once";
    PreDeployFirst "`preDeploy` precedes the new code";
    ReadyStays "the only ready instance stays";
    TargetWasHealthy "a rollback target has been healthy";
    FailedDeployChangesNothing "a failed deploy returns to the code and the secrets that ran";
    OneSingleton "a singleton has one instance";

    // Traffic
    RequestsFinish "open requests finish before the stop signal";
    ProxyStays "a serving proxy is not replaced";
    TablesAreTrue "proxies offer exactly the ready runs";
    TablesSurviveRestarts "a restart of a node changes no proxy's table";
    RoutesServe "a route that can serve serves";
    CertificatesStay "a certificate is served until it is replaced";

    // Volumes and backups
    VolumesInUseStay "volumes in use stay";
    NoEmptyVolume "no program starts on an empty volume in place of its data";
    RowsSurvive "no row is lost unless a user asks for it";
    NoReturn "replaced data is never used again";
    FailoversHappen "a failover that can succeed succeeds";
    BackupsAreTaken "every backup target that works gets snapshots";
    SnapshotsAreWhole "a complete snapshot is restorable";
    OneSnapshotPerSlot "a slot has one snapshot";
    RetentionHolds "snapshots are retained and copied as specified";

    // Tokens and secrets
    TokensStayWithinGrants "a token does no more than it was given";
    ClaimsHaveOwners "a token takes no host or port of another team";
    SecretsStayPrivate "no notification contains a secret";

    // Problems
    ServiceFailuresAreReported "a service that does not run is a problem";
    ScheduleFailuresAreReported "a schedule that fails is a problem";
    RouteFailuresAreReported "a route that fails is a problem";
    BackupFailuresAreReported "a backup that fails is a problem";
    DamageIsReported "a listed snapshot that cannot be restored is a problem";
    LossesAreReported "rows that a failover drops are reported";
    NoProblemRemains "no problem outlives its cause";
}
