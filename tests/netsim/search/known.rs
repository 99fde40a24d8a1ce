//! The faults of narun that the search finds and that are not fixed yet. A world that meets one ends there.

use super::script::Script;
use crate::invariants::Check;
use crate::trace::Violation;

pub(super) struct Known {
    pub(super) name: &'static str,
    /// The checks of which it violates any.
    pub(super) checks: &'static [Check],
    /// Parts of the violation's text, all of which it must have.
    pub(super) symptoms: &'static [&'static str],
    /// The operations and faults without which it cannot occur.
    pub(super) needs: &'static [&'static str],
    /// A seed that finds it.
    pub(super) seed: u64,
}

impl Known {
    pub(super) fn matches(&self, script: &Script, violation: &Violation) -> bool {
        self.checks.iter().any(|check| violation.invariant == check.text())
            && self.symptoms.iter().all(|symptom| violation.what.contains(symptom))
            && script.has_all(self.needs)
    }
}

pub(super) const KNOWN: &[Known] = &[
    Known {
        name: "a service starts on an empty volume after its disk has vanished",
        checks: &[Check::NoEmptyVolume],
        symptoms: &["after its directory has vanished"],
        needs: &["vanished volumes"],
        seed: 4004,
    },
    Known {
        name: "a deploy that renames a volume starts on an empty one without a warning",
        checks: &[Check::NoEmptyVolume],
        symptoms: &["in place of the volume"],
        needs: &[],
        seed: 4007,
    },
    Known {
        name: "an instance starts empty on a node that has not heard of its volume elsewhere",
        checks: &[Check::NoEmptyVolume, Check::RowsSurvive],
        symptoms: &["has not heard of its volume"],
        needs: &[],
        seed: 4048,
    },
    Known {
        name: "a volume that returns to a specification is empty if the instance has moved meanwhile",
        checks: &[Check::NoEmptyVolume],
        symptoms: &["after a revision without it has moved"],
        needs: &[],
        seed: 10825,
    },
    Known {
        name: "a renamed part starts on an empty volume",
        checks: &[Check::NoEmptyVolume],
        symptoms: &["was renamed"],
        needs: &["apps::up"],
        seed: 4097,
    },
    Known {
        name: "nothing reports the rows that a failover has dropped",
        checks: &[Check::LossesAreReported],
        symptoms: &[],
        needs: &[],
        seed: 4050,
    },
    Known {
        name: "a command that hangs before a snapshot is no problem",
        checks: &[Check::BackupFailuresAreReported],
        symptoms: &["while commands hang"],
        needs: &["hung commands"],
        seed: 4076,
    },
    Known {
        name: "a command that hangs blocks the snapshots of other services",
        checks: &[Check::BackupsAreTaken],
        symptoms: &["while commands hang"],
        needs: &["hung commands"],
        seed: 4052,
    },
    Known {
        name: "an upload that hangs blocks the snapshots of other services, and that is no problem",
        checks: &[Check::BackupsAreTaken, Check::BackupFailuresAreReported],
        symptoms: &["while a bucket is down", " reading\""],
        needs: &["bucket outage"],
        seed: 1288,
    },
    Known {
        name: "a bucket that is down leaves the other targets without a snapshot",
        checks: &[Check::BackupsAreTaken, Check::BackupFailuresAreReported],
        symptoms: &["while another of its buckets is down"],
        needs: &["bucket outage"],
        seed: 4003,
    },
    Known {
        name: "a bucket that has lost listed snapshots is no problem",
        checks: &[Check::DamageIsReported],
        symptoms: &[],
        needs: &["emptied bucket"],
        seed: 4156,
    },
    Known {
        name: "a failed deploy keeps its secrets",
        checks: &[Check::FailedDeployChangesNothing],
        symptoms: &["keeps the secrets"],
        needs: &["apps::up"],
        seed: 4061,
    },
    Known {
        name: "a failed deploy undoes a release that ran but had not completed",
        checks: &[Check::FailedDeployChangesNothing],
        symptoms: &["whose revision had not completed"],
        needs: &["apps::up"],
        seed: 4029,
    },
    Known {
        name: "a user's certificate is dropped before the CA has issued its successor",
        checks: &[Check::CertificatesStay],
        symptoms: &[".cert`"],
        needs: &["services::deploy_web"],
        seed: 6449,
    },
    Known {
        name: "no certificate is ordered soon after the DNS record is corrected",
        checks: &[Check::NoProblemRemains],
        symptoms: &["certificate-failing", "the challenge got no response"],
        needs: &["wrong DNS"],
        seed: 6024,
    },
    Known {
        name: "the issuer's role stays with a node that cannot reach the CA",
        checks: &[Check::RoutesServe],
        symptoms: &["while another node cannot reach the CA"],
        needs: &["CA firewall"],
        seed: 7401,
    },
    Known {
        name: "a closed tunnel port is no problem",
        checks: &[Check::RouteFailuresAreReported],
        symptoms: &["meets a closed tunnel"],
        needs: &["closed tunnel"],
        seed: 4104,
    },
    Known {
        name: "a token deletes or replaces the secret of the external account at the CA",
        checks: &[Check::TokensStayWithinGrants],
        symptoms: &["Secret eab", "the settings of an administrator use that"],
        needs: &["tokens::create", "traffic::change_acme"],
        seed: 4280,
    },
];
