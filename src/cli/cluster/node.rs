//! `narun node`: members, their labels and addresses, and uncordoning. Wiring; `node_text` formats the output, and
//! `drain` implements draining.

use std::collections::{BTreeMap, BTreeSet};

use chrono::Utc;
use clap::{Args, Subcommand};

use narun_client::wire::{Label as LabelRequest, SetAddresses};

use super::drain::Drain;
use super::node_text as text;
use super::remove::Remove;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;

#[derive(Subcommand, Debug)]
pub(crate) enum Node {
    List(List),
    Info(Info),
    Top(super::node_top::Top),
    Label(Label),
    Address(Address),
    Ingress(super::ingress::SwitchIngress),
    Drain(Drain),
    Uncordon(Uncordon),
    Restart(super::power::Restart),
    Poweroff(super::power::Poweroff),
    Remove(Remove),
}

/// List the members of the cluster
///
/// Columns: NAME STATUS PLATFORM VERSION INSTANCES LABELS AGE CPU MEMORY DISK LOAD. Statuses, as seen by the responding
/// node: alive, suspect (did not answer a probe), down, unknown (not seen since the responding node started), and left
/// (for a day; the age is that of the departure). A status may be followed by draining or drained. JSON keys: the
/// columns up to age, which is in seconds, and key, is_me, addresses, since, joined_at, started_at, role, capacity
/// (cores, memory_bytes, kernel, landlock_abi, cgroup, cgroup_controllers, is_root), drain (state, since, asked_at,
/// left), set_addresses, ingress_http, ingress_https, tunnel_port, usage (as for `node top`).
#[derive(Args, Debug)]
#[command(
    after_long_help = "Example:\n  narun node list\n  narun node list -o json | jq '.[] | select(.capacity.cores >= 8)'"
)]
pub(crate) struct List {
    /// Include the nodes that have left in JSON too, with the keys name, key, status, since and removed_by
    #[arg(long)]
    all: bool,
}

/// Show details of a node and its host
///
/// JSON keys: the same as for `node list`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node info n1")]
pub(crate) struct Info {
    /// Name of the node
    node: String,
}

/// Set or remove labels of a node
///
/// These labels override those given with --label when the node started. The command prints the resulting labels. It
/// works from any node, even if the labelled node is down. Services with label `constraints` move accordingly. JSON
/// keys: node, labels, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node label n1 zone=a disk=ssd\n  narun node label n1 disk-")]
pub(crate) struct Label {
    /// Name of the node
    node: String,
    /// `KEY=VALUE` sets a label, `KEY-` removes it
    #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
    labels: Vec<String>,
}

/// Set the addresses at which a node can be reached
///
/// Use this when nodes have lost contact, for example after all hosts changed addresses, or for a node behind a
/// forwarded port. The addresses are used in addition to those that the node reports, and replace any that were set
/// earlier. All nodes connected to the responding node learn them. JSON keys: node, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun node address n2 10.8.0.2:7470
  narun node address n2 --clear")]
pub(crate) struct Address {
    /// Name of the node
    node: String,
    /// Addresses, in order of preference
    #[arg(required_unless_present = "clear", value_name = "HOST:PORT")]
    addresses: Vec<String>,
    /// Remove the addresses that were set
    #[arg(long, conflicts_with = "addresses")]
    clear: bool,
}

/// Return a drained node to service
///
/// The node accepts instances again and starts those that are bound to it. Instances that were moved away do not move
/// back. JSON keys: node, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node uncordon n1")]
pub(crate) struct Uncordon {
    /// Name of the node
    node: String,
}

impl Node {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::List(List { all }) => {
                let client = connection.client()?;
                let nodes = client.nodes().await?;
                // A node of an earlier version has neither.
                let (hosts, departed) = tokio::join!(client.hosts(None), client.departed_nodes());
                let (hosts, departed, now) = (hosts.unwrap_or_default(), departed.unwrap_or_default(), Utc::now());
                let members =
                    nodes.iter().map(|node| text::Listed::Member(Box::new(text::Row::new(node, &hosts, now))));
                let rows: Vec<_> = members.chain(departed.iter().filter(|_| all).map(text::Listed::Departed)).collect();
                output.answer(&rows, || text::list_text(&nodes, &hosts, &departed, now))
            }
            Self::Info(Info { node }) => {
                let client = connection.client()?;
                let node = client.node(&node).await?;
                let (hosts, now) = (client.hosts(Some(&node.name)).await.unwrap_or_default(), Utc::now());
                output.answer(&text::Row::new(&node, &hosts, now), || text::info_text(&node, &hosts, now))
            }
            Self::Top(top) => top.run(connection, output).await,
            Self::Ingress(ingress) => ingress.run(connection, output).await,
            Self::Label(label) => label.run(connection, output).await,
            Self::Address(Address { node, addresses, clear: _ }) => {
                let set = connection.client()?.address_node(&node, &SetAddresses { addresses }).await?;
                output.answer(&set, || match set.changed {
                    true => format!("the addresses of node `{node}` were updated\n"),
                    false => format!("the addresses of node `{node}` are unchanged\n"),
                })
            }
            Self::Drain(drain) => drain.run(connection, output).await,
            Self::Uncordon(Uncordon { node }) => {
                let set = connection.client()?.uncordon_node(&node).await?;
                output.answer(&set, || match set.changed {
                    true => format!("node `{node}` is uncordoned\n"),
                    false => format!("node `{node}` was not drained\n"),
                })
            }
            Self::Restart(restart) => restart.run(connection, output).await,
            Self::Poweroff(poweroff) => poweroff.run(connection, output).await,
            Self::Remove(remove) => remove.run(connection, output).await,
        }
    }
}

impl Label {
    async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let request = label_request(&self.labels)?;
        let labelled = connection.client()?.label_node(&self.node, &request).await?;
        output.answer(&labelled, || format!("{}\n", text::labels(&labelled.labels)))
    }
}

fn label_request(words: &[String]) -> Result<LabelRequest, Failure> {
    let mut set = BTreeMap::new();
    let mut remove = BTreeSet::new();
    for word in words {
        let (key, given_before) = match (word.split_once('='), word.strip_suffix('-')) {
            (Some((key, value)), _) if !key.is_empty() => (key, set.insert(key.to_owned(), value.to_owned()).is_some()),
            (None, Some(key)) if !key.is_empty() => (key, !remove.insert(key.to_owned())),
            _ => {
                let message =
                    format!("invalid label `{word}`: expected KEY=VALUE to set a label, or KEY- to remove it");
                return Err(Failure::usage(message));
            }
        };
        if given_before {
            return Err(Failure::usage(format!("the label `{key}` was given twice")));
        }
    }
    Ok(LabelRequest { set, remove })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(line: &str) -> Result<LabelRequest, Failure> {
        label_request(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn labels_are_set_and_removed_in_one_line() {
        let LabelRequest { set, remove } = request("zone=a disk- note=a-").unwrap();
        assert_eq!(set, BTreeMap::from([("zone".into(), "a".into()), ("note".into(), "a-".into())]));
        assert_eq!(remove, BTreeSet::from(["disk".into()]));
        assert_eq!(request("rack=").unwrap().set["rack"], "");
        for wrong in ["zone", "=a", "-", "a=b a=c", "a- a-"] {
            assert_eq!(request(wrong).unwrap_err().code(), 2, "{wrong}");
        }
    }
}
