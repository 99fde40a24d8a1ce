//! Builds a specification from the options of `narun deploy`. Pure.
//!
//! The options are converted to the same tree as a file, so the same code validates both. Errors are then reworded to
//! name the options.

use crate::ServiceSpec;
use crate::mistake::{Mistake, Mistakes};
use crate::tree::{Fields, Node, shortened};

/// The command-line options. Numbers are still text, so that they are validated here like everything else.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Flags {
    /// `--name`.
    pub name: Option<String>,
    /// `--tag`.
    pub tag: Option<String>,
    pub image: Option<String>,
    pub command: Option<String>,
    pub build: Option<String>,
    /// `--node`. By default a service runs on the node that receives the deploy, and a cron spec on any node.
    pub node: Option<String>,
    /// `--replicas`; 1 by default.
    pub replicas: Option<String>,
    /// `--run-mode`.
    pub run_mode: Option<String>,
    /// `--cron-schedule`.
    pub cron_schedule: Option<String>,
    /// `--timezone`.
    pub timezone: Option<String>,
    /// `--job-max-retries`.
    pub job_max_retries: Option<String>,
    /// `--job-timeout-seconds`.
    pub job_timeout_seconds: Option<String>,
    /// `--user`.
    pub user: Option<String>,
    /// Each `--arg`, in order.
    pub args: Vec<String>,
    /// Each `--env`, in order: `NAME=VALUE`.
    pub env: Vec<String>,
}

/// Maps fields to their options.
const OPTIONS: [(&str, &str); 14] = [
    ("nodes[0].name", "--node"),
    ("nodes[0].replicas", "--replicas"),
    ("nodes", "--node"),
    ("name", "--name"),
    ("tag", "--tag"),
    ("replicas", "--replicas"),
    ("runMode", "--run-mode"),
    ("cronSchedule", "--cron-schedule"),
    ("timezone", "--timezone"),
    ("jobMaxRetries", "--job-max-retries"),
    ("jobTimeoutSeconds", "--job-timeout-seconds"),
    ("user", "--user"),
    ("image", "--image"),
    ("args", "--arg"),
];

impl ServiceSpec {
    /// Validates the options of a deploy as [`parse`](Self::parse) validates a file. Each error names its option.
    pub fn from_flags(flags: &Flags) -> Result<Self, Mistakes> {
        let mut pairs: Vec<_> = flags.env.iter().filter_map(|variable| not_a_pair(variable)).collect();
        // Probably an unset shell variable. Without a schedule this would deploy a service.
        if flags.cron_schedule.as_ref().is_some_and(|text| text.trim().is_empty()) {
            pairs.push(Mistake::new("--cron-schedule", "is empty".to_owned()));
        }
        match Self::from_written(Node::Map(tree(flags))) {
            Ok(spec) => Mistakes::check(pairs).map(|()| spec),
            Err(found) => Err(found.map(in_options).and(pairs)),
        }
    }
}

fn tree(flags: &Flags) -> Fields {
    let texts = [
        ("name", &flags.name),
        ("tag", &flags.tag),
        ("image", &flags.image),
        ("command", &flags.command),
        ("build", &flags.build),
        ("runMode", &flags.run_mode),
        ("cronSchedule", &flags.cron_schedule),
        ("timezone", &flags.timezone),
        ("user", &flags.user),
    ];
    let numbers = [("jobMaxRetries", &flags.job_max_retries), ("jobTimeoutSeconds", &flags.job_timeout_seconds)];
    let mut fields = Fields::new();
    let mut put = |name: &str, node: Node| fields.push((name.to_owned(), node));
    for (name, given) in texts {
        if let Some(text) = given {
            put(name, Node::Text(text.clone()));
        }
    }
    for (name, given) in numbers {
        if let Some(text) = given {
            put(name, number(text));
        }
    }
    let cron = flags.cron_schedule.is_some() || flags.run_mode.as_deref() == Some("cron");
    let replicas = flags.replicas.as_deref().map_or_else(|| number("1"), number);
    match &flags.node {
        None if cron => put("replicas", replicas),
        node => {
            let name = Node::Text(node.clone().unwrap_or_else(|| "local".to_owned()));
            let place = Node::Map(vec![("name".to_owned(), name), ("replicas".to_owned(), replicas)]);
            put("nodes", Node::List(vec![place]));
        }
    }
    put("args", Node::List(flags.args.iter().cloned().map(Node::Text).collect()));
    put("env", Node::List(flags.env.iter().filter_map(|pair| variable(pair)).collect()));
    fields
}

fn number(text: &str) -> Node {
    match text.parse::<i128>() {
        Ok(number) => Node::Whole(number, Some(text.to_owned())),
        Err(_) => Node::Text(text.to_owned()),
    }
}

fn variable(pair: &str) -> Option<Node> {
    let (name, value) = pair.split_once('=')?;
    let fields = [("name", name), ("value", value)].map(|(key, text)| (key.to_owned(), Node::Text(text.to_owned())));
    Some(Node::Map(fields.into()))
}

fn not_a_pair(variable: &str) -> Option<Mistake> {
    let message = || format!("`{}` has no `=`, expected `NAME=VALUE`", shortened(variable));
    (!variable.contains('=')).then(|| Mistake::new("--env", message()))
}

/// Rewords an error to name options instead of fields.
fn in_options(mistake: Mistake) -> Mistake {
    let Mistake { path, mut message } = mistake;
    let option = OPTIONS.iter().find(|(field, _)| *field == path).map(|(_, option)| (*option).to_owned());
    let path = option.unwrap_or_else(|| match path.split('[').next() {
        Some("args") => "--arg".to_owned(),
        Some("env") => "--env".to_owned(),
        _ => path,
    });
    // Also replace fields in the message: `runMode: cron` becomes `--run-mode cron`.
    for (field, option) in OPTIONS {
        message = message.replace(&format!("`{field}`"), &format!("`{option}`"));
        message = message.replace(&format!("`{field}: "), &format!("`{option} "));
    }
    Mistake { path, message }
}
