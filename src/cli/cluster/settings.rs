//! `narun settings`: the settings that change while the nodes run. Wiring, plus pure text formatting.

use std::path::Path;

use clap::{Args, Subcommand};

use narun_client::wire::operations::{NewSetting, Setting, SettingChanged, SettingValue};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::local::input_file;

/// The size limit of a value on standard input, in bytes. The node accepts less, and explains why.
const VALUE_LEN_MAX: u64 = 64 << 10;

#[derive(Subcommand, Debug)]
pub(crate) enum Settings {
    List(List),
    Get(Get),
    Set(Set),
    Unset(Unset),
}

/// List all settings with their values
///
/// Columns: NAME VALUE SOURCE PURPOSE. The source is `default`, a start option, `cluster` or `node NAME`.
/// JSON keys: name, purpose, expected, is_per_node, is_secret, default, start_option, cluster and nodes (each with
/// value, changed_at and changed_by).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun settings list")]
pub(crate) struct List {}

/// Print the value of a setting
///
/// Prints nothing if the setting has no value. JSON keys: the same as for `settings list`.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun settings get jobs.slots --node n1")]
pub(crate) struct Get {
    /// Name of the setting
    name: String,
    /// Print the value that applies to this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

/// Set a setting for the cluster or for one node
///
/// The value applies without a restart, and overrides the options of `narun start`. A node's own value overrides the
/// cluster's. JSON keys: name, node, changed, warning.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun settings set placement.replace-after 2m
  narun settings set node.log-level debug --node n1")]
pub(crate) struct Set {
    /// Name of the setting
    name: String,
    /// The value; `-` reads it from standard input
    value: String,
    /// Set the value only for this node, which may be down
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

/// Remove the value of a setting
///
/// JSON keys: name, node, changed.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun settings unset node.log-level --node n1")]
pub(crate) struct Unset {
    /// Name of the setting
    name: String,
    /// Remove this node's value instead of the cluster's
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

impl Settings {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        match self {
            Self::List(List {}) => {
                let settings = client.settings().await?;
                output.answer(&settings, || list_text(&settings))
            }
            Self::Get(Get { name, node }) => {
                if let Some(node) = &node {
                    client.node(node).await?;
                }
                let setting = client.setting(&name).await?;
                let set = node.and_then(|node| setting.nodes.get(&node)).or(setting.cluster.as_ref());
                let value = set.map(shown).or_else(|| setting.default.clone());
                if let (None, Some(option), false) = (&value, &setting.start_option, output.json) {
                    note(format!("`{}` is not set: each node's `{option}` applies", setting.name));
                }
                output.answer(&setting, || value.map_or_else(String::new, |value| value + "\n"))
            }
            Self::Set(Set { name, mut value, node }) => {
                if value == "-" {
                    value = input_file::read(Path::new("-"), VALUE_LEN_MAX)
                        .map_err(|why| Failure::failed(format!("cannot read standard input: {why}")))?;
                }
                let changed = client.set_setting(&name, &NewSetting { value, node }).await?;
                changed.warning.iter().for_each(|warning| note(format!("warning: {warning}")));
                output.answer(&changed, || changed_text(&changed, ["is set", "already has this value"]))
            }
            Self::Unset(Unset { name, node }) => {
                let changed = client.unset_setting(&name, node.as_deref()).await?;
                output.answer(&changed, || changed_text(&changed, ["is unset", "was not set"]))
            }
        }
    }
}

fn shown(set: &SettingValue) -> String {
    set.value.clone().unwrap_or_else(|| "(secret)".to_owned())
}

fn changed_text(SettingChanged { name, node, changed, .. }: &SettingChanged, [done, unchanged]: [&str; 2]) -> String {
    let scope = node.as_ref().map_or_else(|| "the cluster".to_owned(), |node| format!("node `{node}`"));
    format!("`{name}` {} for {scope}\n", if *changed { done } else { unchanged })
}

fn list_text(settings: &[Setting]) -> String {
    let rows = settings.iter().flat_map(|setting| {
        let (value, source) = match (&setting.cluster, &setting.start_option) {
            (Some(set), _) => (shown(set), "cluster".to_owned()),
            (None, Some(option)) => (String::new(), option.clone()),
            (None, None) => (setting.default.clone().unwrap_or_default(), "default".to_owned()),
        };
        let nodes = setting.nodes.iter();
        let nodes = nodes.map(|(node, set)| [setting.name.clone(), shown(set), format!("node {node}"), String::new()]);
        std::iter::once([setting.name.clone(), value, source, setting.purpose.clone()]).chain(nodes)
    });
    table(["NAME", "VALUE", "SOURCE", "PURPOSE"], rows)
}
