//! `narun ledger`: recovery after the permanent loss of a majority of the voters. Wiring.

use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_core::ids::NodeKey;
use narun_ledger::raft::store::recover::Remains;
use narun_node::recovery::Recovery;
use narun_node::recovery_guard::{self, Sight};

use crate::connection::Connection;
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::Output;

#[derive(Subcommand, Debug)]
pub(crate) enum Ledger {
    Recover(Recover),
}

impl Ledger {
    pub(crate) fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let Self::Recover(recover) = self;
        recover.run(connection, output)
    }
}

/// Recover the ledger after permanently losing a majority of its voters
///
/// Makes this host's stopped node the only voter. Use this command only if the majority will not come back; if it does,
/// missed slots are caught up according to their policy. Run it on exactly one host whose node was a voter (`narun
/// status` lists the voters), then start that node. Other nodes become voters within seconds.
///
/// The command first queries the other members, and changes nothing if one of them leads the ledger. The node repeats
/// this check when it starts, before it runs any slot.
///
/// All claims, runs and history stored on this node are kept. A slot that the lost voters granted just before they were
/// lost may run a second time if this node did not learn of it. If a majority of the lost voters returns, they run
/// slots independently until they reach this node, and then follow it. To prevent that, run `narun node remove` for
/// each of them. JSON keys: recovered, log_index, specs, voters_before.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun stop\n  narun ledger recover\n  narun start")]
pub(crate) struct Recover {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Start with an empty ledger if no voter is left: all cron history is lost
    #[arg(long)]
    anew: bool,
}

impl Recover {
    fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let dir = connection.data_dir()?;
        let recovery = Recovery::of(&dir).map_err(Failure::failed)?;
        let remains = recovery.remains().map_err(Failure::failed)?;
        if remains.is_none() && !self.anew {
            return Err(Failure::failed("this node has no ledger data: it was never a voter")
                .hint("run this on a former voter, or use --anew to start an empty ledger if none is left"));
        }
        let sight = sight(&dir)?;
        if let Some(leader) = &sight.leader {
            return Err(Failure::failed(format!(
                "nothing to recover: the ledger is available, and `{leader}` is its leader"
            ))
            .hint("run `narun start` to follow that leader; a second ledger would run every slot twice"));
        }
        if !confirmed(&question(recovery.own(), remains.as_ref(), &sight.silent), self.yes)? {
            return Err(Failure::failed("the ledger was not changed"));
        }
        recovery_guard::keep(&dir).map_err(|error| Failure::failed(format!("cannot back up the ledger: {error}")))?;
        recovery.carry_out().map_err(Failure::failed)?;
        let (index, specs) = remains.as_ref().map_or((0, 0), |remains| (remains.last, remains.cron_jobs));
        let voters: Vec<String> = remains.iter().flat_map(|remains| &remains.voters).map(NodeKey::to_string).collect();
        let answer = json!({ "recovered": true, "log_index": index, "specs": specs, "voters_before": voters });
        output.answer(&answer, || {
            "this node is now the ledger's only voter; run `narun start`, and other nodes become voters within seconds\n".to_owned()
        })
    }
}

/// Queries all other members concurrently for the ledger's leader.
fn sight(dir: &Path) -> Result<Sight, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot query the other members: {error}")))?;
    Ok(runtime.block_on(recovery_guard::look(dir)))
}

fn question(own: NodeKey, remains: Option<&Remains>, silent: &[String]) -> String {
    let unseen = match silent {
        [] => String::new(),
        some => {
            format!(
                " No response from {}: if a majority of the voters is running there, slots will run twice.",
                some.join(", ")
            )
        }
    };
    let Some(remains) = remains else {
        let text = "This starts an empty ledger: the cron history is lost, and all past slots count as decided.";
        return format!("{text}{unseen}");
    };
    if remains.voters == [own] {
        let text = "This node is already the only voter of its ledger. It needs a recovery only if its data is a copy.";
        return format!("{text}{unseen}");
    }
    let voters: Vec<String> = remains.voters.iter().map(NodeKey::short).collect();
    format!(
        "This makes this node the ledger's only voter, using its local data: {} specs, log index {}. The voters were {}. If their majority is \
         not permanently lost, slots may run twice.{unseen}",
        remains.cron_jobs,
        remains.last,
        voters.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_question_says_what_is_there_and_what_is_at_stake() {
        let remains = Remains { last: 77, cron_jobs: 2, voters: vec![NodeKey([1; 32]), NodeKey([2; 32])] };
        let text = question(NodeKey([1; 32]), Some(&remains), &["n2".to_owned()]);
        assert!(
            text.ends_with("No response from n2: if a majority of the voters is running there, slots will run twice."),
            "{text}"
        );
        assert!(text.contains("2 specs, log index 77") && text.contains(&NodeKey([2; 32]).short()), "{text}");
        assert!(text.contains("may run twice"), "{text}");
        assert!(question(NodeKey([1; 32]), None, &[]).contains("empty ledger"));
        let alone = Remains { voters: vec![NodeKey([1; 32])], ..remains };
        assert!(!question(NodeKey([1; 32]), Some(&alone), &[]).contains("twice"));
    }
}
