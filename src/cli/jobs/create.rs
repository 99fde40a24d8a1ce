//! `narun job create`: maps the three job types of k1s to a job, a schedule or a service. Wiring.

use clap::{ArgAction, Args, ValueEnum};
use serde_json::{Map, json};

use narun_client::wire::jobs::{ID_KEY, NewJob};
use narun_client::{Client, ClientError, wire};
use narun_core::refusal::RefusalCode;
use narun_spec::ServiceSpec;

use super::options::Options;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::deploy::{follows_0_12, has_deploy_rules};

/// Create a one-time, periodic or continuous job
///
/// A one-time job is an ordinary job, and its ID is printed. A periodic job becomes a schedule, and a continuous job
/// becomes a service that can run on any node; manage them with `narun cron` and `narun service`. Fails if a
/// different service or schedule with the same name exists.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun job create one-time -- ./import --all
  narun job create periodic -r 60 -i sync -- /usr/bin/rsync -a /srv/a/ /srv/b/
  narun job create continuous -i worker -e QUEUE=mail -- ./worker")]
pub(crate) struct Create {
    /// Type of job
    #[arg(value_name = "TYPE")]
    kind: Kind,
    /// Interval between runs of a periodic job, in seconds
    #[arg(short = 'r', long, value_name = "SECONDS", required_if_eq("kind", "periodic"))]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    period: Option<u64>,
    /// Number of retries after a failure; -1 means no limit [default: 0; no limit for a continuous job]
    #[arg(short = 'm', long, value_name = "N", alias = "max-retry", allow_hyphen_values = true)]
    retries: Option<i64>,
    /// Name of the job, which also serves as the ID of a one-time job [default: the program's name]
    #[arg(short = 'i', long, visible_alias = "name", value_name = "NAME")]
    id: Option<String>,
    /// Environment variable; can be repeated
    #[arg(short = 'e', long, visible_alias = "env", value_name = "NAME=VALUE", action = ArgAction::Append)]
    environment: Vec<String>,
    /// Working directory
    #[arg(short = 'w', long, alias = "workingDirectory", value_name = "PATH")]
    working_directory: Option<String>,
    /// Program to run, as an alternative to COMMAND
    #[arg(short = 'x', long, value_name = "PATH", conflicts_with = "command")]
    executable: Option<String>,
    /// Arguments for the program, as one space-separated string
    #[arg(short = 'a', long, value_name = "TEXT", requires = "executable", allow_hyphen_values = true)]
    arguments: Option<String>,
    /// Program and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    #[arg(required_unless_present = "executable")]
    command: Vec<String>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Runs once
    #[value(alias = "one-off", alias = "onetime")]
    OneTime,
    /// Runs repeatedly, with a fixed interval between starts
    #[value(alias = "cron")]
    Periodic,
    /// Runs continuously and is restarted when it exits
    Continuous,
}

impl Create {
    pub(crate) async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let arguments = self.arguments.iter().flat_map(|text| text.split_whitespace()).map(str::to_owned);
        let command = match self.executable {
            Some(executable) => std::iter::once(executable).chain(arguments).collect(),
            None => self.command,
        };
        let metadata = self.id.iter().map(|id| (ID_KEY.to_owned(), id.clone())).collect();
        let options = Options::of_command(command, self.environment, self.working_directory).named(self.id);
        // A negative count means unlimited, so use the maximum.
        let retries = self.retries.map(|retries| u64::try_from(retries).unwrap_or(narun_spec::RETRIES_MAX));
        let mut fields = Map::new();
        if let Some(retries) = retries.filter(|_| self.kind != Kind::Continuous) {
            fields.insert("jobMaxRetries".to_owned(), json!(retries));
        }
        match self.kind {
            Kind::OneTime => {
                fields.insert("runMode".to_owned(), json!("job"));
                let new = options.draft(client, fields, NewJob { metadata, ..NewJob::default() }).await?;
                let submitted = client.submit_job(&new).await?;
                return output.answer(&submitted, || format!("{}\n", submitted.job_id));
            }
            Kind::Periodic => {
                fields.insert("runMode".to_owned(), json!("cron"));
                fields.insert("cronSchedule".to_owned(), json!(format!("@every {}s", self.period.unwrap_or(60))));
            }
            Kind::Continuous => {
                if let Some(retries) = self.retries.filter(|retries| *retries >= 0) {
                    fields.insert("maxRestarts".to_owned(), json!(retries));
                }
            }
        }
        fields.insert("nodes".to_owned(), json!([{ "name": "any" }]));
        let new = options.draft(client, fields, NewJob::default()).await?;
        let has_rules = has_deploy_rules(client).await?;
        if !has_rules {
            refuse_taken_name(client, &new.spec).await?;
        }
        let deploy = wire::Deploy {
            spec: new.spec,
            images: new.images,
            acks: 1,
            timeout_ms: 0,
            dry_run: false,
            first_lines: Default::default(),
            stopped: false,
            files: new.files,
            create: has_rules,
            given: None,
        };
        let revised = match client.deploy(&deploy).await {
            Err(ClientError::Refused(words)) if words.code == RefusalCode::Conflict.word() => {
                repeat(client, deploy).await?.ok_or(ClientError::Refused(words))?
            }
            result => result?,
        };
        output.answer(&revised, || {
            let service = &revised.service;
            format!("`{service}` is deployed; see `narun service info {service}`\n")
        })
    }
}

/// Deploys to a name that is in use, if that changes nothing or the cluster follows 0.12.1.
async fn repeat(client: &Client, deploy: wire::Deploy) -> Result<Option<wire::Revised>, ClientError> {
    let deploy = wire::Deploy { create: false, ..deploy };
    let dry_run = wire::Deploy { dry_run: true, ..deploy.clone() };
    match follows_0_12(client).await || client.deploy(&dry_run).await.is_ok_and(|revised| !revised.changed) {
        true => client.deploy(&deploy).await.map(Some),
        false => Ok(None),
    }
}

/// Looks up the name first, for a node that is too old to refuse it.
async fn refuse_taken_name(client: &Client, spec: &str) -> Result<(), Failure> {
    let name = ServiceSpec::parse(spec).map_err(Failure::failed)?.name;
    match client.service(name.as_str()).await {
        Ok(_) => Err(Failure::failed(format!("a service or schedule named `{name}` already exists"))
            .hint(format!("choose another name, or delete it first with `narun service delete {name}`"))),
        Err(error) if error.is_not_found() => Ok(()),
        Err(error) => Err(error.into()),
    }
}
