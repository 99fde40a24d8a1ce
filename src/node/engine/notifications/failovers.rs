//! Reports the writes that failovers have dropped. Pure.

use std::time::Duration;

use narun_crdt::notification::{Kind, Notice, State};

use super::topics::{about, short};
use super::{Notifications, Sender, digest};
use crate::ClusterState;

/// How long after its start a failover is reported. This covers a long download and an outage of the sender.
const REPORTED_WITHIN: Duration = Duration::from_secs(6 * 3_600);

const CODE: &str = "volume-failed-over";

/// Whether a notice is exempt from pacing. The outage that causes a failover may have used up the burst, and each
/// service fails over at most once a minute.
pub(super) fn is_data_loss(notice: &Notice) -> bool {
    notice.about.code == CODE
}

impl Notifications {
    pub(super) fn report_failovers(&self, cluster: &ClusterState, sender: &mut Sender) {
        let view = cluster.view();
        for loss in view.snapshots.failovers.iter().filter(|it| cluster.now.wall.since(it.at) < REPORTED_WITHIN) {
            let notice = Notice {
                incident: digest(&[b"failover", &loss.id.0]),
                state: State::Occurred,
                about: about(&view, Kind::Data, CODE, loss.instance.service.as_str()),
                message: short(&loss.message),
                hint: "if that node returns, `narun status` shows where it keeps its data".to_owned(),
                at: loss.at,
            };
            self.tell_event(sender, notice);
        }
    }
}
