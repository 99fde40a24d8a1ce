//! `narun ticket`: join tickets. Wiring, plus pure table formatting.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;

use narun_client::wire::{self, MadeTicket, NewTicket};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;

#[derive(Subcommand, Debug)]
pub(crate) enum Ticket {
    Create(Create),
    List(List),
    Revoke(Revoke),
}

/// Create a ticket that lets hosts join the cluster
///
/// Anyone who has the ticket can join. The ticket is shown only once. It is redeemed at this node, which must be
/// reachable from the joining host. JSON keys: ticket, id, expires, uses.
#[derive(Args, Debug)]
#[command(
    after_long_help = "Example:\n  narun ticket create --ttl 10m --uses 3\n  narun join \"$(narun ticket create)\""
)]
pub(crate) struct Create {
    /// How long the ticket is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = words::duration)]
    ttl: Duration,
    /// Number of hosts that can join with the ticket
    #[arg(long, value_name = "N", default_value_t = 1)]
    uses: u32,
    /// Role of the new members; an operator-only node serves requests but runs and stores nothing
    #[arg(long, value_name = "ROLE", default_value = "member", value_parser = ["member", "operator-only"])]
    role: String,
}

/// List the valid tickets created by this node
///
/// Columns and JSON keys: id, expires, uses_left, role.
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun ticket list")]
pub(crate) struct List {}

/// Revoke a ticket, on the node that created it
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun ticket revoke 3f2a9c1b04de")]
pub(crate) struct Revoke {
    /// Ticket ID, from `narun ticket list`
    id: String,
}

impl Ticket {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Create(create) => {
                // Round up to whole seconds.
                let ttl_seconds = create.ttl.as_secs() + u64::from(create.ttl.subsec_nanos() > 0);
                let made = connection
                    .client()?
                    .create_ticket(&NewTicket { ttl_seconds, uses: create.uses, role: Some(create.role) })
                    .await?;
                output.answer(&made, || made_text(&made))
            }
            Self::List(List {}) => {
                let tickets = connection.client()?.tickets().await?;
                output.answer(&tickets, || list_text(&tickets))
            }
            Self::Revoke(Revoke { id }) => {
                connection.client()?.revoke_ticket(&id).await?;
                output.answer(&json!({ "id": id, "revoked": true }), || format!("ticket `{id}` revoked\n"))
            }
        }
    }
}

/// Prints only the ticket, for use in `$(…)`.
fn made_text(made: &MadeTicket) -> String {
    format!("{}\n", made.ticket)
}

fn list_text(tickets: &[wire::Ticket]) -> String {
    let row = |ticket: &wire::Ticket| {
        let wire::Ticket { id, expires, uses_left, role } = ticket;
        [id.clone(), words::seconds(expires), uses_left.to_string(), role.clone()]
    };
    table(["ID", "EXPIRES", "USES_LEFT", "ROLE"], tickets.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_are_shown_without_their_secret() {
        let ticket = wire::Ticket {
            id: "3f2a9c1b04de".into(),
            expires: "2026-11-21T10:30:00.000Z".into(),
            uses_left: 2,
            role: "member".into(),
        };
        assert_eq!(
            list_text(&[ticket]),
            "ID            EXPIRES               USES_LEFT  ROLE\n3f2a9c1b04de  2026-11-21T10:30:00Z  2          member\n"
        );
        let made = MadeTicket { ticket: "narun1abc".into(), id: "x".into(), expires: String::new(), uses: 1 };
        assert_eq!(made_text(&made), "narun1abc\n");
    }
}
