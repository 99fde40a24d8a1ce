//! `narun keeper`: the process that owns a node's instances. Only the node starts it.

use std::time::Duration;

use clap::Args;

use narun_exec::keeper::{self, KeeperDir, KeeperLog, Options};

use crate::connection::Connection;
use crate::console::failure::Failure;

/// Run the keeper for the node in `--data-dir`
#[derive(Args, Debug)]
pub(crate) struct Keeper {
    /// How long instances that other nodes can take over keep running without their node
    #[arg(long, value_name = "MILLISECONDS")]
    orphan_grace_ms: Option<u64>,
    /// The keeper's number among the keepers of the data directory
    #[arg(long, default_value_t = 0, hide = true)]
    number: u32,
    /// Only send the inherited listening sockets to the node
    #[arg(long, hide = true)]
    send_sockets: bool,
    /// Limit the keeper protocol to this version
    #[arg(long, value_name = "VERSION", hide = true)]
    speak_at_most: Option<u32>,
    /// Log level
    #[arg(long, value_name = "LEVEL", default_value = "info", hide = true)]
    log: tracing::Level,
}

impl Keeper {
    /// Runs until the node stops the keeper. Must be called before any thread or runtime exists, because the keeper
    /// forks.
    pub(crate) fn run(self, connection: &Connection) -> Result<(), Failure> {
        if self.send_sockets {
            return keeper::client::send_sockets().map_err(Failure::failed);
        }
        let mut options = Options { number: self.number, ..Options::default() };
        if let Some(millis) = self.orphan_grace_ms {
            options.orphan_grace = Duration::from_millis(millis);
        }
        if let Some(version) = self.speak_at_most {
            options.speak_at_most = version;
        }
        let data_dir = connection.data_dir()?;
        let log = KeeperLog::new(&KeeperDir::new(&data_dir, self.number).log());
        // No other subscriber is installed in this process.
        let _ = tracing_subscriber::fmt().with_max_level(self.log).with_writer(log).with_ansi(false).try_init();
        keeper::run(&data_dir, options).map_err(Failure::failed)
    }
}
