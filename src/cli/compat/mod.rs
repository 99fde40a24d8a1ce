//! `narun compat`: the command lines and the listeners of other tools. Wiring around `narun_compat`.
//!
//! Their options collide with narun's, so each tool has a parser of its own.

mod airunner;
mod k1s;
mod srun;

use std::ffi::OsString;
use std::path::Path;

use clap::{Args, Parser};
use tokio::net::TcpListener;

use narun_client::Client;
use narun_compat::listener;
use narun_compat::origin::Origin;
use narun_sys::cause::why_not_bound;

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};

/// The names under which the binary acts as another tool, with the words that each stands for.
const PROGRAMS: [(&str, &[&str]); 7] = [
    ("airunner", &["airunner"]),
    ("airunner-cli", &["airunner"]),
    ("airunner-server", &["airunner"]),
    ("k1s", &["k1s"]),
    ("k1s-client", &["k1s"]),
    ("k1s-server", &["k1s", "server"]),
    ("srun", &["srun"]),
];

/// Run the command lines and listeners of airunner, k1s and srun
///
/// The words after TOOL are that tool's own; `narun compat TOOL --help` lists them. Options of narun go before TOOL.
/// A link to narun that is named airunner-cli, airunner-server, k1s, k1s-server or srun acts as that program.
///
/// A listener runs in the foreground, and needs a token with the role `operate` and one user other than root.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun compat airunner submit --command make https://git.example.com/shop.git
  narun compat k1s -c get-all-jobs
  narun compat k1s server -c config.toml
  narun compat srun -port=8080")]
pub(crate) struct Compat {
    /// `airunner`, `k1s` or `srun`, and its arguments
    #[arg(value_name = "TOOL", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

impl Compat {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        match words[..] {
            ["airunner", ..] => Box::pin(parsed::<airunner::Airunner>(&words)?.run(connection, output)).await,
            ["k1s", "server", ..] => parsed::<k1s::Server>(&words[1..])?.run(connection).await,
            ["k1s", ..] => Box::pin(parsed::<k1s::K1s>(&words)?.run(connection, output)).await,
            ["srun", ..] => parsed::<srun::Srun>(&srun::with_double_dashes(&words))?.run(connection).await,
            _ => Err(Failure::usage(format!("unknown tool `{}`: expected `airunner`, `k1s` or `srun`", words[0]))),
        }
    }
}

/// Expands a command line whose program is named after another tool.
pub(crate) fn by_program_name(mut words: Vec<OsString>) -> Vec<OsString> {
    let name = words.first().and_then(|program| Path::new(program).file_name());
    if let Some((_, tool)) = PROGRAMS.iter().find(|(known, _)| name.is_some_and(|name| name == *known)) {
        words.splice(..1, ["narun", "compat"].iter().chain(*tool).map(OsString::from));
    }
    words
}

fn parsed<T: Parser>(words: &[impl AsRef<str>]) -> Result<T, Failure> {
    T::try_parse_from(words.iter().map(AsRef::as_ref)).map_err(Failure::Clap)
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

/// The user that the token allows, if it allows exactly one. The other tools have no option for it.
async fn only_user(client: &Client) -> Result<Option<String>, Failure> {
    let mut users = client.session().await?.run_as;
    Ok(users.pop().filter(|_| users.is_empty()))
}

/// A listener that has passed the checks of its token.
struct Listener {
    socket: TcpListener,
    client: Client,
    origin: Origin,
    user: String,
}

impl Listener {
    /// `scope` is the one that the tool's jobs need. `is_open` says that the listener's clients do not authenticate.
    async fn open(connection: &Connection, address: &str, scope: &str, is_open: bool) -> Result<Self, Failure> {
        // Progress reports would be about the requests of others.
        let client = connection.client()?.within(connection.timeout().unwrap_or(crate::connection::TIMEOUT_DEFAULT));
        let session = client.session().await?;
        let user = listener::user_of(&session, is_open).map_err(|lack| {
            Failure::failed(format!("cannot start the listener: {lack}")).hint(format!(
                "set NARUN_API to a node's URL, and NARUN_TOKEN to the output of `narun token create --for listener \
                 --role operate --run-as USER --scope '{scope}'`"
            ))
        })?;
        let port = address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_default();
        let cannot = |error| Failure::failed(format!("cannot listen on `{address}`: {}", why_not_bound(port, &error)));
        let socket = TcpListener::bind(address).await.map_err(cannot)?;
        let bound = socket.local_addr().map_err(cannot)?;
        note(format!("listening on {bound}; programs run as `{user}`"));
        if is_open {
            let who = if bound.ip().is_loopback() { "every user of this host" } else { "anyone who can connect" };
            note(format!("warning: {who} can run programs as `{user}`"));
        }
        Ok(Self { socket, client, origin: Origin::listener(&session.holder), user })
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_parsers_are_consistent() {
        [airunner::Airunner::command(), k1s::K1s::command(), k1s::Server::command(), srun::Srun::command()]
            .into_iter()
            .for_each(clap::Command::debug_assert);
    }

    #[test]
    fn the_name_of_the_program_selects_the_tool() {
        let expanded = |line: &str| by_program_name(line.split(' ').map(Into::into).collect()).join(" ".as_ref());
        assert_eq!(expanded("/usr/bin/k1s-server -c a.toml"), "narun compat k1s server -c a.toml");
        assert_eq!(expanded("./airunner-cli list"), "narun compat airunner list");
        assert_eq!(expanded("/opt/k1s/narun status"), "/opt/k1s/narun status");
    }
}
