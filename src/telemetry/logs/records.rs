//! Converts log lines to OTLP's records. Pure.

use narun_core::ids::{InstanceId, ServiceName, job_digits};
use narun_engine::view::View;
use narun_exec::logs::{LogLine, Stream};

use crate::proto::{AnyValue, LogRecord, OfResource, SEVERITY_WARN, flag, host, int, text};

/// The `service.name` of all jobs and steps. Receivers index that attribute, so it must not differ for every job.
const JOBS_SERVICE: &str = "narun-jobs";

/// When the lines of a log are exported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Policy {
    Never,
    /// Unless a run in the log has shown its secrets.
    IfRedacted,
    Always,
}

/// The policy for a service's output. `None` for a job, the proxy and a deleted service.
pub(super) fn policy(view: &View, service: &ServiceName) -> Option<Policy> {
    let spec = &view.service(service.as_str())?.current.spec;
    Some(match spec.logs.export {
        Some(true) => Policy::Always,
        None if !spec.shows_secrets => Policy::IfRedacted,
        Some(false) | None => Policy::Never,
    })
}

/// Converts lines, each with the number of lines that are missing before it.
pub(super) fn of_lines(view: &View, instance: &InstanceId, lines: Vec<(u64, LogLine)>) -> OfResource<LogRecord> {
    let mut records = Vec::with_capacity(lines.len());
    for (missed, line) in lines {
        if missed > 0 {
            let bytes =
                format!("{missed} lines were rotated out of the log before they could be exported").into_bytes();
            let mut gap = record(LogLine { stream: Stream::Narun, bytes, cut: false, seq: line.seq - 1, ..line });
            gap.severity_number = SEVERITY_WARN;
            gap.attributes.push(int("narun.log.missed", missed));
            records.push(gap);
        }
        records.push(record(line));
    }
    let (service, id) = match job_digits(&instance.service) {
        Some(_) => (JOBS_SERVICE, None),
        None => (instance.service.as_str(), Some(text("service.instance.id", instance))),
    };
    OfResource::new(view, service, id.into_iter().chain(host(view)), records)
}

/// A line has no severity: many programs write everything to standard error.
fn record(line: LogLine) -> LogRecord {
    let LogLine { seq, at_ns, stream, run, bytes, cut } = line;
    let body = match String::from_utf8(bytes) {
        Ok(string) => AnyValue { string: Some(string), ..AnyValue::default() },
        Err(error) => AnyValue { bytes: Some(error.into_bytes()), ..AnyValue::default() },
    };
    let mut attributes =
        vec![text("log.iostream", stream.word()), text("narun.run.id", run), int("narun.log.seq", seq)];
    attributes.extend(cut.then(|| flag("narun.log.cut")));
    LogRecord { time_unix_nano: at_ns, observed_time_unix_nano: at_ns, severity_number: 0, body, attributes }
}
