//! `narun audit`: the audit log. Wiring, plus pure table formatting.

use chrono::{DateTime, Utc};
use clap::Args;

use narun_client::wire::access::{self, AuditEntry};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;

/// Show the cluster's audit log
///
/// Every node stores the whole log, up to 64 MiB. Job submissions are not logged; `narun job list` shows the owner of
/// each job. Columns and JSON keys: timestamp, node, who, from, action, subject; JSON also has number.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun audit\n  narun audit --since 24h -o json")]
pub(crate) struct Audit {
    /// Show only changes since this time, such as 2026-11-21T10:30:00Z, or `15m` for the last 15 minutes
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show only the last N changes
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    limit: usize,
}

impl Audit {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let since_ms = self.since.as_deref().map(|text| since(text, Utc::now())).transpose()?;
        let audit_entries = connection.client()?.audit(&access::Audit { since_ms, limit: Some(self.limit) }).await?;
        if audit_entries.is_empty() {
            note("no changes found");
        }
        output.answer(&audit_entries, || text(&audit_entries))
    }
}

/// Parses `--since` into milliseconds since the Unix epoch.
pub(crate) fn since(text: &str, now: DateTime<Utc>) -> Result<u64, Failure> {
    let moment = words::moment(text, now).map_err(|wrong| Failure::usage(format!("`--since`: {wrong}")))?;
    Ok(u64::try_from(moment.timestamp_millis()).unwrap_or_default())
}

fn text(audit_entries: &[AuditEntry]) -> String {
    let row = |audit_entry: &AuditEntry| {
        let AuditEntry { timestamp, node, who, from, action, subject, .. } = audit_entry;
        [
            words::seconds(timestamp),
            node.clone(),
            who.clone(),
            from.clone().unwrap_or_default(),
            action.clone(),
            subject.clone(),
        ]
    };
    table(["TIMESTAMP", "NODE", "WHO", "FROM", "ACTION", "SUBJECT"], audit_entries.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_a_row() {
        let audit_entry = AuditEntry {
            timestamp: "2026-11-21T10:30:00.000Z".into(),
            node: "n1".into(),
            number: 1,
            who: "root".into(),
            from: None,
            action: "scale-service".into(),
            subject: "web".into(),
        };
        assert_eq!(
            text(&[audit_entry]),
            "TIMESTAMP             NODE  WHO   FROM  ACTION         SUBJECT\n2026-11-21T10:30:00Z  n1    root  -     scale-service  web\n"
        );
    }
}
