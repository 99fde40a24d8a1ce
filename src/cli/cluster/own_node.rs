//! Keeps `stop` and `leave`, which are meant for this host, from reaching another node by accident. Wiring.

use std::io::{self, IsTerminal};

use narun_client::Client;
use narun_core::layout::Layout;

use crate::connection::{Connection, TIMEOUT_DEFAULT};
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::local::node::keeper_lives;

/// Checks a node that only `NARUN_API` selects. Fails if the command could also mean a node of this host. Otherwise it
/// names the node, and asks on a terminal if `may_ask` is set.
pub(super) async fn check_target(
    connection: &Connection,
    client: &Client,
    command: &str,
    may_ask: bool,
) -> Result<(), Failure> {
    let Some(api) = connection.api_variable() else { return Ok(()) };
    let selected = match client.status().await {
        // The command reports that.
        Err(error) if error.is_absent() => return Ok(()),
        status => status.ok(),
    };
    let name = selected.as_ref().and_then(|status| status.node.as_ref());
    let described = name.map_or_else(|| format!("the node at `{api}`"), |name| format!("node `{name}` at `{api}`"));
    if let Ok(dir) = connection.data_dir() {
        let layout = Layout::new(&dir);
        let own = Client::new(layout.api_socket(), TIMEOUT_DEFAULT).status().await.ok();
        if own.as_ref().zip(selected.as_ref()).is_some_and(|(own, selected)| own.key == selected.key) {
            return Ok(());
        }
        // A default directory may be left from an experiment, so it counts only while something runs there.
        if own.is_some() || keeper_lives(&dir) || (connection.names_data_dir() && layout.identity().exists()) {
            let dir = dir.display();
            return Err(Failure::usage(format!(
                "nothing was done: NARUN_API selects {described}, but this host's node is in `{dir}`"
            ))
            .hint(format!("run `narun {command} --data-dir {dir}` or `narun {command} --api {api}`")));
        }
    }
    let text = format!("`narun {command}` acts on {described}, which NARUN_API selects");
    if !may_ask || !io::stdin().is_terminal() {
        note(format!("warning: {text}"));
    } else if !confirmed(&format!("{text}."), false)? {
        return Err(Failure::failed("nothing was done"));
    }
    Ok(())
}
