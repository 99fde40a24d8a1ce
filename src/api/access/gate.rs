//! The state of the authorization middleware. Wiring.

use crate::access::failures::Failures;
use crate::access::revocations::Revocations;
use crate::access::rule::Rules;
use crate::server::idempotency::Repeats;
use crate::state::{ApiState, Ending};

/// State of the authorization middleware.
pub(crate) struct Gate {
    pub(crate) rules: Rules,
    /// With all rights.
    pub(crate) state: ApiState,
    pub(crate) failures: Failures,
    pub(crate) repeats: Repeats,
    pub(crate) revocations: Revocations,
}

impl Gate {
    pub(crate) fn new(rules: Rules, state: ApiState, ending: &Ending) -> Self {
        let revocations = Revocations::start(state.node.clone(), ending.0.clone());
        Self { rules, state, failures: Failures::default(), repeats: Repeats::default(), revocations }
    }
}

/// The webhook route, through which other programs start workflows.
pub(crate) const HOOK: &str = narun_client::endpoints::BEGIN_WORKFLOW.name;
