//! Prometheus scrape targets. Pure, plain data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A target group in the format of Prometheus HTTP service discovery. `GET /v1/metrics/targets`
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Targets {
    /// `HOST:PORT`
    pub targets: Vec<String>,
    /// The group's labels. `__scheme__` and `__metrics_path__` specify how to scrape it.
    pub labels: BTreeMap<String, String>,
}
