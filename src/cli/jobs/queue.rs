//! `narun queue`. Wiring, plus pure table formatting.

use clap::{Args, Subcommand};

use narun_client::wire::jobs::{Queue as Row, QueueChange};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;

#[derive(Subcommand, Debug)]
pub(crate) enum Queue {
    List(List),
    Pause(Named),
    Resume(Named),
    Set(Set),
    Limit(super::queue_limit::Limit),
}

/// List queues and their job counts
///
/// Columns and JSON keys: QUEUE STATE QUEUED RUNNING ENDED KEEP. JSON has paused instead of the state, and also
/// keep_seconds.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun queue list")]
pub(crate) struct List {}

/// Pause or resume a queue
///
/// A paused queue starts no new jobs; running jobs continue. The queue does not need to have any jobs yet.
#[derive(Args, Debug)]
#[command(after_long_help = "Examples:\n  narun queue pause builds\n  narun queue resume builds")]
pub(crate) struct Named {
    /// Name of the queue
    queue: String,
}

/// Set how long a queue keeps finished jobs
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun queue set builds --keep 500 --keep-for 30d")]
pub(crate) struct Set {
    /// Name of the queue
    queue: String,
    /// Number of finished jobs to keep, with their output
    #[arg(long, value_name = "N", required_unless_present = "keep_for")]
    keep: Option<u32>,
    /// How long to keep finished jobs, such as `12h` or `30d`
    #[arg(long, value_name = "TIME", value_parser = words::duration)]
    keep_for: Option<std::time::Duration>,
}

impl Queue {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let (queue, change) = match self {
            Self::List(List {}) => {
                let queues = client.queues().await?;
                if queues.is_empty() {
                    note(match client.session().await.is_ok_and(|session| !session.scope.is_empty()) {
                        true => "no queues in this token's scope; all tokens share `default`, so it is not listed",
                        false => "no queues: `narun job submit` creates them",
                    });
                }
                return output.answer(&queues, || text(&queues));
            }
            Self::Limit(limit) => return limit.run(&client, output).await,
            Self::Pause(Named { queue }) => (queue, QueueChange { paused: Some(true), ..QueueChange::default() }),
            Self::Resume(Named { queue }) => (queue, QueueChange { paused: Some(false), ..QueueChange::default() }),
            Self::Set(Set { queue, keep, keep_for }) => {
                let keep_seconds = keep_for.map(|span| span.as_secs());
                (queue, QueueChange { paused: None, keep, keep_seconds })
            }
        };
        let changed = client.change_queue(&queue, &change).await?;
        if (changed.queued, changed.running, changed.ended) == (0, 0, 0) {
            crate::console::output::note(format!("note: the queue `{}` has no jobs", changed.queue));
        }
        output.answer(&changed, || text(std::slice::from_ref(&changed)))
    }
}

fn text(queues: &[Row]) -> String {
    let row = |queue: &Row| {
        let kept = format!("{} for {}", queue.keep, words::age(std::time::Duration::from_secs(queue.keep_seconds)));
        [
            queue.queue.clone(),
            if queue.paused { "paused" } else { "open" }.to_owned(),
            queue.queued.to_string(),
            queue.running.to_string(),
            queue.ended.to_string(),
            kept,
        ]
    };
    table(["QUEUE", "STATE", "QUEUED", "RUNNING", "ENDED", "KEEP"], queues.iter().map(row))
}
