//! Converts the events of a job to those of airunner. Pure.

use data_encoding::BASE64;

use narun_client::wire::sessions::JobEvent as Ours;
use narun_client::wire::states::JobState;

use super::messages::{
    EVENT_TYPES, JobEvent, OutputEvent, ProcessEndEvent, ProcessErrorEvent, ProcessStartEvent, Span,
    StreamJobEventsRequest, TerminalResizeEvent, Timestamp,
};

/// The exit code of a job whose program did not run to its end.
const NO_EXIT_CODE: i32 = -1;

/// A shell reports a signal as this exit code plus the signal's number.
const SIGNAL_BASE: i32 = 128;

/// Follows one job from its first event.
#[derive(Default)]
pub(super) struct Events {
    sequence: i64,
    time: Option<Timestamp>,
    start: Option<ProcessStartEvent>,
    /// Whether the last attempt has had its end event.
    has_ended: bool,
}

impl Events {
    pub(super) fn convert(&mut self, event: Ours) -> Vec<JobEvent> {
        if let Some(at) = event.at() {
            (self.sequence, self.time) = (at.number.try_into().unwrap_or(i64::MAX), Timestamp::parse(&at.timestamp));
        }
        vec![match event {
            Ours::Start { pid, .. } => {
                self.start = Some(ProcessStartEvent { pid: pid.cast_signed(), started_at: self.time });
                self.has_ended = false;
                JobEvent { process_start: self.start.clone(), ..self.event("PROCESS_START") }
            }
            Ours::Output { data, data_base64, .. } => {
                let bytes = data_base64.and_then(|text| BASE64.decode(text.as_bytes()).ok());
                JobEvent { output: Some(OutputEvent { output: bytes.unwrap_or(data.into()) }), ..self.event("OUTPUT") }
            }
            Ours::Resize { columns, rows, .. } => {
                let size = TerminalResizeEvent { cols: columns.into(), rows: rows.into() };
                JobEvent { terminal_resize: Some(size), ..self.event("TERMINAL_RESIZE") }
            }
            Ours::End { exit_code, signal, .. } => self.end(signal.map(|signal| SIGNAL_BASE + signal).or(exit_code)),
            Ours::Missed { events, .. } => self.error(format!("{events} events were lost: the log was full")),
            Ours::Notice { message, output_missing: true } | Ours::Refused { message, .. } => self.error(message),
            // Clients wait for an end event, which a job that never started or was lost does not have.
            Ours::Job { job } if !self.has_ended => {
                let mut events = Vec::new();
                self.time = job.ended_at.as_deref().and_then(Timestamp::parse);
                if job.state != JobState::Succeeded {
                    self.sequence += 1;
                    events.push(self.error(job.error.unwrap_or_else(|| format!("the job ended: {}", job.state))));
                }
                self.sequence += 1;
                events.push(self.end(job.exit_code));
                return events;
            }
            Ours::Job { .. } | Ours::Notice { .. } | Ours::Screen { .. } | Ours::Live => return Vec::new(),
        }]
    }

    fn event(&self, kind: &str) -> JobEvent {
        let event_type = EVENT_TYPES.number(kind);
        JobEvent { sequence: self.sequence, timestamp: self.time, event_type, ..JobEvent::default() }
    }

    fn error(&self, error_message: String) -> JobEvent {
        JobEvent { process_error: Some(ProcessErrorEvent { error_message }), ..self.event("PROCESS_ERROR") }
    }

    fn end(&mut self, code: Option<i32>) -> JobEvent {
        self.has_ended = true;
        let ProcessStartEvent { pid, started_at } = self.start.take().unwrap_or_default();
        let took = started_at.zip(self.time).and_then(|(start, end)| (end.time() - start.time()).to_std().ok());
        let took = took.unwrap_or_default();
        let run_duration =
            Some(Span { seconds: took.as_secs().cast_signed(), nanos: took.subsec_nanos().cast_signed() });
        let end = ProcessEndEvent { pid, exit_code: code.unwrap_or(NO_EXIT_CODE), run_duration };
        JobEvent { process_end: Some(end), ..self.event("PROCESS_END") }
    }
}

impl StreamJobEventsRequest {
    pub(super) fn wants(&self, event: &JobEvent) -> bool {
        event.sequence >= self.from_sequence
            && event.timestamp.is_none_or(|at| at.time().timestamp_millis() >= self.from_timestamp)
            && (self.event_filter.is_empty() || self.event_filter.contains(&event.event_type))
    }
}

#[cfg(test)]
mod tests {
    use narun_client::wire::sessions::At;
    use serde_json::json;

    use super::super::json::write;
    use super::*;

    #[test]
    fn the_end_has_the_pid_the_duration_and_the_signal() {
        let at = |number, second| At { attempt: 1, number, timestamp: format!("2026-01-01T00:00:0{second}Z") };
        let mut events = Events::default();
        events.convert(Ours::Start { at: at(1, "0.5"), pid: 7 });
        let end = events.convert(Ours::End { at: at(2, "2"), exit_code: None, signal: Some(9) });
        let expected = json!({
            "sequence": "2",
            "timestamp": "2026-01-01T00:00:02Z",
            "eventType": "EVENT_TYPE_PROCESS_END",
            "processEnd": { "pid": 7, "exitCode": 137, "runDuration": "1.500000000s" },
        });
        assert_eq!(write(&end[0]), expected);
        let wanted = |request: StreamJobEventsRequest| request.wants(&end[0]);
        assert!(wanted(StreamJobEventsRequest { from_sequence: 2, event_filter: vec![2], ..Default::default() }));
        assert!(!wanted(StreamJobEventsRequest { from_timestamp: 1_767_225_602_001, ..Default::default() }));
    }
}
