//! What clients and nodes both check in a query for logs. Pure.

use crate::ids::{InstanceId, ServiceName};

/// The maximum `tail`. When lines are filtered, the tail is kept in memory.
pub const TAIL_MAX: u64 = 100_000;

/// Parses an instance name of the form `<service>-<index>`.
pub fn parse_instance(text: &str) -> Option<InstanceId> {
    let (service, index) = text.rsplit_once('-')?;
    let digits_only = index.bytes().all(|byte| byte.is_ascii_digit());
    let index = index.parse().ok().filter(|_| digits_only)?;
    Some(InstanceId { service: ServiceName::new(service).ok()?, index })
}
