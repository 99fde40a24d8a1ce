//! `narun node ingress`. Wiring.

use std::net::SocketAddr;

use clap::{Args, ValueEnum};

use narun_client::wire::SetIngress;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;

/// Turn the ingress of a running node on or off
///
/// The setting is stored in the cluster, and takes precedence over the options of `narun start` until it is reset. Open
/// connections are kept. `narun status` shows a port that cannot be opened. JSON keys: node, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun node ingress n1 on
  narun node ingress n1 on --http 0.0.0.0:8080 --https off
  narun node ingress n1 off")]
pub(crate) struct SwitchIngress {
    /// Name of the node
    node: String,
    /// The new state
    state: State,
    /// With `on`, the address for plain HTTP, or `off` [default: [::]:80]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// With `on`, the address for TLS, or `off` [default: [::]:443]
    #[arg(long, value_name = "ADDR")]
    https: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Serve the cluster's routes
    On,
    /// Close both ports
    Off,
    /// Follow the options of `narun start` again
    Reset,
}

impl SwitchIngress {
    pub(super) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self { node, state, http, https } = self;
        let request = match state {
            State::On => {
                let address = |option, given: Option<String>, default| {
                    address_or_off(option, given.as_deref().unwrap_or(default)).map(|it| it.map(|it| it.to_string()))
                };
                let (http, https) = (address("--http", http, "[::]:80")?, address("--https", https, "[::]:443")?);
                SetIngress { http, https, reset: false }
            }
            _ if http.is_some() || https.is_some() => {
                return Err(Failure::usage("`--http` and `--https` require `on`"));
            }
            State::Off | State::Reset => SetIngress { reset: state == State::Reset, ..SetIngress::default() },
        };
        let set = connection.client()?.set_ingress(&node, &request).await?;
        let addresses: Vec<&str> = request.http.iter().chain(&request.https).map(String::as_str).collect();
        output.answer(&set, || match state {
            State::Reset => format!("the ingress of node `{node}` follows its start options\n"),
            _ if addresses.is_empty() => format!("node `{node}` has no ingress\n"),
            _ => format!("node `{node}` has ingress at {}\n", addresses.join(" and ")),
        })
    }
}

pub(super) fn address_or_off(option: &str, text: &str) -> Result<Option<SocketAddr>, Failure> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let example = if option.contains("dns") { "127.0.0.1:5300" } else { "0.0.0.0:8080" };
    text.parse().map(Some).map_err(|_| {
        Failure::usage(format!(
            "`{option}`: invalid address `{text}`: expected an IP address and port, such as `{example}`, or `off`"
        ))
    })
}
