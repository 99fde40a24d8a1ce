//! `narun service maintenance`: makes the routes of a service return a page. Wiring.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use narun_client::Client;
use narun_client::wire::routes::Maintenance as Request;
use narun_crdt::traffic::PAGE_LEN_MAX;

use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::local::input_file;

/// Turn maintenance mode on or off
///
/// While it is on, the routes of the service respond with status 503 and a page. Instances keep running, `connect`
/// still reaches them, and deploys do not change the mode. JSON keys: service, maintenance, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun service maintenance web on --page maintenance.html
  narun service maintenance web off")]
pub(crate) struct Maintenance {
    /// Name of the service
    service: String,
    /// Whether the mode is on
    #[arg(value_name = "MODE", value_parser = ["on", "off"])]
    mode: String,
    /// HTML file to respond with, or - for standard input [default: a plain notice]
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

impl Maintenance {
    pub(super) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Self { service, mode, page } = self;
        let on = mode == "on";
        if page.is_some() && !on {
            return Err(Failure::usage("`--page` requires `on`"));
        }
        let read = |path: PathBuf| {
            let failed = |why| Failure::failed(format!("cannot read {}: {why}", input_file::shown(&path)));
            input_file::read(&path, PAGE_LEN_MAX as u64).map_err(failed)
        };
        let request = Request { on, page: page.map(read).transpose()? };
        let changed = client.set_maintenance(&service, &request).await?.changed;
        let value = json!({ "service": service, "maintenance": on, "changed": changed });
        output.answer(&value, || format!("maintenance mode of `{service}` is {mode}\n"))
    }
}
