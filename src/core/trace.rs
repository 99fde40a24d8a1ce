//! The IDs of traces and spans, as W3C Trace Context defines them. Pure.
//!
//! They are derived from narun's own IDs, so the node that starts a program and the node that exports its span agree
//! without a message. The ID of a run, a job or a workflow run is also the ID of its trace.

use data_encoding::HEXLOWER;

use crate::ids::{BlobHash, RunId, WorkflowRunId};

/// The variable from which OpenTelemetry's libraries and tools take a program's parent span.
pub const TRACEPARENT: &str = "TRACEPARENT";

/// Identifies a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanContext {
    pub trace: [u8; 16],
    pub span: [u8; 8],
}

impl SpanContext {
    /// The span of a job or of a schedule's run, with all its attempts.
    pub fn of_run(run: RunId) -> Self {
        Self::in_trace(run.0, "run")
    }

    pub fn of_workflow_run(run: WorkflowRunId) -> Self {
        Self::in_trace(run.0, "workflow")
    }

    /// The span of the step with this index.
    pub fn of_step(run: WorkflowRunId, step: u32) -> Self {
        Self::in_trace(run.0, &format!("step {step}"))
    }

    /// The trace that `name` identifies, and its span `part`.
    pub fn named(name: &str, part: &str) -> Self {
        Self::in_trace(hashed(name.as_bytes()), part)
    }

    fn in_trace(trace: [u8; 16], part: &str) -> Self {
        Self { trace, span: hashed(&[&trace, part.as_bytes()].concat()) }
    }

    /// The value of [`TRACEPARENT`]: version 0, and the flag for a sampled trace.
    pub fn traceparent(&self) -> String {
        format!("00-{}-{}-01", HEXLOWER.encode(&self.trace), HEXLOWER.encode(&self.span))
    }
}

fn hashed<const LEN: usize>(bytes: &[u8]) -> [u8; LEN] {
    let BlobHash(hash) = BlobHash::of(bytes);
    std::array::from_fn(|index| hash[index])
}
