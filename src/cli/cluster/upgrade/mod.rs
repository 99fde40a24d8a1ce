//! `narun upgrade`: uploads new binaries of narun, and follows the cluster while it switches to them. Wiring.

mod fetch;
mod text;

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use narun_client::Client;
use narun_client::wire::states::{UpgradeNodeState, UpgradeState};
use narun_client::wire::upgrade::{self as wire, NewUpgrade, UpgradeBinary, UpgradeStarted};
use narun_core::feature::Feature;
use narun_spec::ServiceSpec;

use super::power::{POLL_INTERVAL, patiently};
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::words;

/// The default timeout, and what a cluster too large for it gets for each node.
const UPGRADED_WITHIN: Duration = Duration::from_secs(3600);
const NODE_UPGRADED_WITHIN: Duration = Duration::from_secs(12);

/// Upgrade narun on all nodes
///
/// Pass one binary for each platform in the cluster. Each needs a minisign signature by a key in the setting
/// `upgrade.keys`, or a digest. Every node fetches and tests its binary. Then the nodes switch one at a time, the
/// ledger's leader last. Instances keep running, except singletons, which restart. If a node is not healthy with the
/// new binary, it returns to the old one, the upgrade stops, and the command exits with 1. The same command retries.
///
/// The upgrade continues without this command. Nodes that are down follow when they are back.
///
/// Columns: NAME VERSION STATE REASON. JSON keys: state (none, running, stopped, waiting, complete), id, version,
/// started_at, platforms, waits_for, nodes (the columns).
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun upgrade narun-0.14.0-linux-amd64 narun-0.14.0-linux-arm64
  narun upgrade https://example.com/narun-0.14.0-linux-amd64 --digest sha256:9f86d0...
  narun upgrade --status")]
pub(crate) struct Upgrade {
    /// Binary of narun
    #[arg(value_name = "FILE|URL", required_unless_present_any = ["status", "cancel"])]
    binaries: Vec<String>,
    /// Expected digest, as `sha256:HEX` or `blake3:HEX`; one for each binary, in the same order
    #[arg(long, value_name = "DIGEST", requires = "binaries")]
    digest: Vec<String>,
    /// Signature; one for each binary, in the same order [default: the binary's name with `.minisig`]
    #[arg(long, value_name = "FILE|URL", requires = "binaries")]
    signature: Vec<String>,
    /// Only upload and verify the binaries, and check that the cluster could upgrade
    #[arg(long, requires = "binaries")]
    dry_run: bool,
    /// Do not wait until the nodes have switched
    #[arg(long, requires = "binaries")]
    no_wait: bool,
    /// Show the progress of the latest upgrade
    #[arg(long, conflicts_with_all = ["binaries", "cancel"])]
    status: bool,
    /// Let no further node switch; nodes that have switched keep the new version
    #[arg(long, conflicts_with = "binaries")]
    cancel: bool,
}

impl Upgrade {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        for (option, given) in [("--digest", &self.digest), ("--signature", &self.signature)] {
            if !given.is_empty() && given.len() != self.binaries.len() {
                return Err(Failure::usage(format!("`{option}` must be given once for each binary")));
            }
        }
        let client = connection.client()?;
        if !Feature::Upgrades.is_in(&client.version().await?.version) {
            return Err(Failure::failed("the node runs a version of narun that cannot upgrade itself")
                .hint("install the new version on each host, and restart its node"));
        }
        if self.cancel {
            let cancelled = client.cancel_upgrade().await?;
            let text = if cancelled.existed { "the upgrade is cancelled\n" } else { "there is no upgrade\n" };
            return output.answer(&cancelled, || text.to_owned());
        }
        if self.status {
            let upgrade = client.upgrade_status().await?;
            return output.answer(&upgrade, || format!("{}\n{}", text::summary(&upgrade), text::nodes(&upgrade)));
        }
        let UpgradeStarted { changed, mut upgrade } = self.start(&client).await?;
        if changed && upgrade.state == UpgradeState::Running {
            warn_of_singletons(&client).await;
        }
        if upgrade.state == UpgradeState::Complete {
            note("note: no node switches, because only a higher version replaces a node's binary");
        }
        if self.dry_run {
            let text = format!("the cluster can upgrade to {}; nothing was changed\n", text::version(&upgrade));
            return output.answer(&json!({ "dry_run": true, "changed": changed, "version": upgrade.version }), || text);
        }
        if !self.no_wait {
            let default = UPGRADED_WITHIN.max(NODE_UPGRADED_WITHIN * upgrade.nodes.len() as u32);
            upgrade = follow(&client, upgrade, connection.timeout().unwrap_or(default)).await?;
        }
        output.answer(&upgrade, || text::summary(&upgrade) + "\n")
    }

    async fn start(&self, client: &Client) -> Result<UpgradeStarted, Failure> {
        let mut all = Vec::new();
        for (at, binary) in self.binaries.iter().enumerate() {
            all.push(fetch::fetch(binary, self.signature.get(at).map(String::as_str), !self.digest.is_empty()).await?);
        }
        let mut binaries = Vec::new();
        for (at, fetched) in all.into_iter().enumerate() {
            note(format!("uploading {}", fetched.name));
            fetched.content.upload(client).await?;
            let (hash, digest) = (fetched.content.hash.to_string(), self.digest.get(at).cloned());
            binaries.push(UpgradeBinary { hash, signature: fetched.signature.clone(), digest });
        }
        Ok(client.start_upgrade(&NewUpgrade { binaries, dry_run: self.dry_run }).await?)
    }
}

async fn warn_of_singletons(client: &Client) {
    let services = client.services().await.unwrap_or_default();
    let singletons =
        services.iter().filter(|it| ServiceSpec::from_yaml(&it.revision.spec).is_ok_and(|spec| spec.singleton));
    let names: Vec<String> = singletons.map(|service| format!("`{}`", service.service)).collect();
    if !names.is_empty() {
        note(format!("note: singletons restart when their node switches: {}", names.join(", ")));
    }
}

/// Prints the changes of the nodes' states until the upgrade has nothing more to do for now.
async fn follow(client: &Client, mut upgrade: wire::Upgrade, within: Duration) -> Result<wire::Upgrade, Failure> {
    let deadline = Instant::now() + within;
    while upgrade.state == UpgradeState::Running {
        if Instant::now() >= deadline {
            let text = format!("not finished after {}: {}", words::span(within), text::summary(&upgrade));
            return Err(Failure::failed(text).hint("`narun upgrade --status` shows the progress"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let next = patiently(deadline, || client.upgrade_status()).await?;
        if next.id != upgrade.id {
            return Err(Failure::failed(format!("the upgrade was cancelled or replaced; {}", text::summary(&next))));
        }
        let is_news = |node: &&wire::UpgradeNode| {
            let is_routine = matches!(node.state, UpgradeNodeState::Preparing | UpgradeNodeState::Ready);
            !upgrade.nodes.contains(node) && (!is_routine || node.reason.is_some())
        };
        let mut news: Vec<&wire::UpgradeNode> = next.nodes.iter().filter(is_news).collect();
        // One node's turn ends before the next begins.
        news.sort_by_key(|node| node.state == UpgradeNodeState::Switching);
        news.into_iter().map(text::node).for_each(note);
        upgrade = next;
    }
    if upgrade.state != UpgradeState::Stopped {
        return Ok(upgrade);
    }
    let failed = upgrade.nodes.iter().filter(|node| node.state == UpgradeNodeState::Failed);
    let failed: String = failed.map(|node| format!("\n  {}", text::node(node))).collect();
    Err(Failure::failed(text::summary(&upgrade) + &failed)
        .hint("see the node's log; the same command retries, and `narun upgrade --cancel` gives up"))
}
