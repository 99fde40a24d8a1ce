//! Rewrites history rows with the values of the NATS-based narun, for the setting `compat.nats-values`. Pure.

use narun_client::wire::cron::CronRow;
use narun_client::wire::states::CronStatus;
use narun_engine::settings::Setting;
use narun_engine::view::View;

/// Rewrites the rows of a schedule if the setting is on. `state` keeps narun's words.
pub(crate) fn apply(view: &View, schedule: &str, rows: &mut [CronRow]) {
    if view.settings.own.flag(Setting::NatsValues) {
        let Some(service) = view.service(schedule) else { return rows.iter_mut().for_each(|row| rewrite(row, false)) };
        for row in rows {
            // The oldest retained revision is the closest to one that is gone.
            let ran = service.history.iter().find(|it| Some(it.number) == row.revision).or(service.history.last());
            rewrite(row, ran.is_some_and(|it| it.spec.confinement.landlock.is_some()));
        }
    }
}

/// `has_launcher` is true for `mode: landlock`, in which the NATS-based narun started programs through its launcher.
fn rewrite(row: &mut CronRow, has_launcher: bool) {
    // It counted retries, not attempts.
    row.attempts = row.attempts.map(|attempts| attempts.saturating_sub(1));
    row.attempts_max = row.attempts_max.map(|attempts| attempts.saturating_sub(1));
    if row.status == CronStatus::FailureToStart {
        row.status = CronStatus::from(match row.attempts {
            _ if has_launcher => "launcher_failure",
            Some(1..) => "failure_to_retry",
            _ => "failure_to_start",
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use narun_describe::samples::run;

    #[test]
    fn attempts_count_from_zero_and_failures_to_start_have_three_words() {
        for (status, attempts, has_launcher, expected) in [
            ("success", 1, true, "success"),
            ("failure-to-start", 1, false, "failure_to_start"),
            ("failure-to-start", 2, false, "failure_to_retry"),
            ("failure-to-start", 1, true, "launcher_failure"),
        ] {
            let mut row = CronRow { attempts: Some(attempts), attempts_max: Some(2), ..run(status, 1) };
            rewrite(&mut row, has_launcher);
            assert_eq!((row.status.as_str(), row.attempts, row.attempts_max), (expected, Some(attempts - 1), Some(1)));
        }
    }
}
