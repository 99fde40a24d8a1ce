//! Gives jobs, steps and the runs of schedules their parent span in `TRACEPARENT`, while traces are exported. Pure.
//!
//! A specification that sets the variable keeps its own value. Services get none: a span must end.

use std::sync::Arc;

use narun_core::plan::LaunchPlan;
use narun_core::trace::{SpanContext, TRACEPARENT};
use narun_ledger_core::job::NewJob;
use narun_ledger_core::run::Run;
use narun_spec::{EnvVar, ServiceSpec};

use crate::ClusterState;
use crate::services::Rev;
use crate::settings::otlp::{Signal, exports};

impl ClusterState {
    pub(super) fn trace_job(&self, rev: &mut Rev, job: &NewJob) {
        if self.gives_traceparent(&rev.spec) {
            let of_step = job.step.map(|of| SpanContext::of_step(of.workflow_run, of.step));
            let value = of_step.unwrap_or_else(|| SpanContext::of_run(job.id)).traceparent();
            Arc::make_mut(&mut rev.spec).env.push(EnvVar { name: TRACEPARENT.to_owned(), value, secret: None });
        }
    }

    /// The plan of a schedule's run, with the variable.
    pub(super) fn traced(&self, mut plan: LaunchPlan, spec: &ServiceSpec, run: &Run) -> LaunchPlan {
        if self.gives_traceparent(spec) {
            plan.env.retain(|(name, _)| name != TRACEPARENT);
            plan.env.push((TRACEPARENT.to_owned(), SpanContext::of_run(run.id).traceparent()));
        }
        plan
    }

    fn gives_traceparent(&self, spec: &ServiceSpec) -> bool {
        exports(self.values(), Signal::Traces) && spec.env.iter().all(|variable| variable.name != TRACEPARENT)
    }
}
