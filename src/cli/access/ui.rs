//! `narun ui`: opens the web UI in a browser. Wiring.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use nix::unistd::{Uid, User};
use serde_json::json;

use narun_client::Client;
use narun_client::wire::Hidden;
use narun_client::wire::access::PAGE_SUFFIX;
use narun_client::wire::access::{NewLink, NewToken};

use super::tunnel::Tunnel;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;
use crate::ssh::relay::Ssh;

/// The default session lifetime: a working day.
const TTL_DEFAULT: Duration = Duration::from_secs(12 * 3600);

/// Open the web UI in a browser
///
/// Prints a sign-in link that can be used once, within one minute. On a desktop, the link opens automatically. Over
/// `ssh://`, the link leads to a port of this computer, and the command relays it until Ctrl-C.
///
/// The web UI shows the whole cluster live and offers most operations of the commands. --role sets its permissions.
/// If NARUN_TOKEN is set and none of --role, --run-as and --ttl is given, the session has that token's permissions.
/// JSON keys: url, good_for_seconds.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun ui
  narun ui --role read --ttl 30d       for a wall display
  narun ui --api ssh://root@n1")]
pub(crate) struct Ui {
    /// Role of the session: read, operate, approve or admin [default: admin]
    #[arg(long, value_name = "ROLE", ignore_case = true, value_parser = ["read", "operate", "approve", "admin"])]
    role: Option<String>,
    /// User that an `operate` session may run programs as; can be repeated
    #[arg(long, value_name = "USER")]
    run_as: Vec<String>,
    /// How long the session stays signed in [default: 12h]
    #[arg(long, value_name = "TIME", value_parser = words::duration)]
    ttl: Option<Duration>,
    /// Print the link without opening a browser
    #[arg(long)]
    no_open: bool,
}

impl Ui {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let (client, relay) = connection.client_and_relay()?;
        let no_open = self.no_open || connection.wants_json();
        let (new, created) = self.token(&client).await?;
        let printed = print_link(&client, &new, relay, output).await;
        if let (Err(_), Some(id)) = (&printed, created)
            && let Err(error) = client.revoke_token(&id).await
        {
            note(format!("warning: cannot revoke the unused token `{id}`: {error}"));
        }
        let (url, tunnel) = printed?;
        // A link works only on the node that has created it, and the route may lead to any ingress node.
        if client.page().is_none()
            && let Ok(routes) = client.routes().await
            && let Some(route) = routes.iter().find(|route| route.service.is_none())
        {
            let scheme = if route.tls == "off" { "http" } else { "https" };
            note(format!("from another host, open {scheme}://{}/ and sign in with a token", route.host));
        }
        if !no_open && let Some(why) = open(&url) {
            note(why);
        }
        match tunnel {
            Some(tunnel) => tunnel.serve().await,
            None => Ok(()),
        }
    }

    /// The token for the browser: the caller's token, or a new one for this session only, with its ID.
    async fn token(self, client: &Client) -> Result<(NewLink, Option<String>), Failure> {
        let is_plain = self.role.is_none() && self.run_as.is_empty() && self.ttl.is_none();
        if let Some(token) = client.token().filter(|_| is_plain) {
            return Ok((NewLink { token: Hidden::new(token), temporary: false }, None));
        }
        let user =
            User::from_uid(Uid::effective()).ok().flatten().map_or_else(|| "unknown".to_owned(), |user| user.name);
        let new = NewToken {
            scope: Vec::new(),
            allow: Vec::new(),
            holder: format!("{user}{PAGE_SUFFIX}"),
            role: self.role.unwrap_or_else(|| "admin".to_owned()),
            run_as: self.run_as,
            ttl_seconds: self.ttl.unwrap_or(TTL_DEFAULT).as_secs().max(1),
        };
        let made = client.create_token(&new).await?;
        Ok((NewLink { token: Hidden::new(made.token), temporary: true }, Some(made.id)))
    }
}

/// Creates and prints a sign-in link, and returns its URL, with the tunnel that it leads to.
async fn print_link(
    client: &Client,
    new: &NewLink,
    relay: Option<Arc<Ssh>>,
    output: &mut Output,
) -> Result<(String, Option<Tunnel>), Failure> {
    let link = client.create_link(new).await?;
    let url = client.page().or_else(|| link.url.as_ref().map(ToString::to_string)).ok_or_else(|| {
        Failure::failed("the web UI is unavailable: this node has no HTTP listener")
            .hint("enable it with `narun start --http 127.0.0.1:7471`; choose another port if that one is in use")
    })?;
    let (tunnel, url) = match relay {
        Some(relay) => Tunnel::open(relay, &url).await.map(|(tunnel, url)| (Some(tunnel), url))?,
        None => (None, url),
    };
    let url = format!("{url}#code={}", link.code);
    output.answer(&json!({ "url": url, "good_for_seconds": link.good_for_seconds }), || format!("{url}\n"))?;
    output.flush()?;
    Ok((url, tunnel))
}

/// Opens a browser if there is a desktop session. Returns a message if that fails.
///
/// Every user of the host can read command-line arguments, and the link signs in its first visitor. The browser
/// therefore gets a private file that redirects to the link.
fn open(url: &str) -> Option<String> {
    let has = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    // Both directories belong to the user alone.
    let (opener, folder, has_desktop) = match cfg!(target_os = "macos") {
        true => ("open", "TMPDIR", !has("SSH_CONNECTION")),
        false => ("xdg-open", "XDG_RUNTIME_DIR", has("DISPLAY") || has("WAYLAND_DISPLAY")),
    };
    let folder = PathBuf::from(std::env::var_os(folder).filter(|_| has_desktop && !Uid::effective().is_root())?);
    let path = folder.join("narun-ui.html");
    let page =
        format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\"><a href=\"{url}\">narun</a>\n");
    // An existing file may have different permissions.
    drop(std::fs::remove_file(&path));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(page.as_bytes())) {
        return Some(format!("cannot open a browser: {}: {error}", path.display()));
    }
    let opened =
        Command::new(opener).arg(&path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    opened.err().map(|error| format!("cannot open a browser: `{opener}`: {error}"))
}

#[cfg(test)]
mod tests {
    use narun_api::testing::{Api, view};
    use narun_core::time::Wall;
    use narun_engine::effect::Response;
    use narun_engine::input::Request;

    #[tokio::test]
    async fn a_failed_link_leaves_no_token() {
        let api = Api::start(view(), |request| match request {
            Request::CreateToken(_) => Ok(Response::TokenMade { expires: Wall(1) }),
            _ => Ok(Response::Revoked),
        })
        .await;
        let line = format!("--api unix:{} ui --no-open", api.client.socket().unwrap().display());
        assert_eq!(crate::tests::run(&line).await.0.unwrap_err().code(), 1);
        let asked = api.asked();
        assert!(matches!(&asked[..], [Request::CreateToken(_), Request::RevokeToken { .. }]), "{}", asked.len());
    }
}
