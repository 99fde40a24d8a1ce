//! The tickets that this node created. Pure.
//!
//! Each use is recorded on this node's disk before the join server responds. No other node redeems these tickets.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::admission::Role;
use narun_crdt::ticket::ticket_id;

use crate::effect::Table;
use crate::out::Out;
use crate::view::TicketView;

/// The maximum validity of a ticket. A ticket that is still valid after this is more likely lost than needed.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The maximum number of members that one ticket admits.
pub(crate) const USES_MAX: u32 = 1_000;

/// The maximum number of valid tickets. No operator can keep track of more.
const TICKETS_MAX: usize = 1_000;

/// How long an expired or used-up ticket is remembered, so that its bearer gets a specific error. At the limit, it is
/// forgotten earlier.
const REMEMBER: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a ticket grants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) ttl: Duration,
    /// How many members the ticket admits.
    pub(crate) uses: u32,
    /// The role of those members.
    pub(crate) role: Role,
}

#[derive(Clone, Copy, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
struct Held {
    #[n(0)]
    expires: Wall,
    #[n(1)]
    uses_left: u32,
    #[n(2)]
    #[cbor(default)]
    role: Role,
}

impl Held {
    fn is_valid(&self, now: Wall) -> bool {
        self.expires > now && self.uses_left > 0
    }
}

/// Tickets by their public ID. Secrets are not stored; the ID is derived from the secret's hash.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    held: BTreeMap<String, Held>,
}

impl Tickets {
    /// Loads a stored row.
    pub(crate) fn restore(&mut self, key: &[u8], row: &[u8]) {
        if let (Ok(id), Ok(held)) = (std::str::from_utf8(key), minicbor::decode(row)) {
            self.held.insert(id.to_owned(), held);
        }
    }

    /// Stores a new ticket.
    pub(crate) fn create(
        &mut self,
        now: Wall,
        secret: &[u8; 32],
        grant: Grant,
        out: &mut Out,
    ) -> Result<Wall, Refusal> {
        let Grant { ttl, uses, role } = grant;
        if ttl.is_zero() || ttl > TTL_MAX {
            return Err(Refusal::invalid("a ticket must be valid for at least one second and at most 30 days"));
        }
        if uses == 0 || uses > USES_MAX {
            return Err(Refusal::invalid(format!("a ticket admits 1 to {USES_MAX} nodes, not {uses}")));
        }
        self.drop_old(now, out);
        if self.held.len() >= TICKETS_MAX {
            return Err(Refusal::limit(format!("too many tickets: the limit is {TICKETS_MAX}"))
                .hint("see `narun ticket list` and revoke unused tickets"));
        }
        let held = Held { expires: now.plus(ttl), uses_left: uses, role };
        self.put(ticket_id(secret), held, out);
        Ok(held.expires)
    }

    /// Checks a ticket's secret and consumes one use. Returns the ticket's ID and the role that it grants.
    pub(crate) fn redeem(&mut self, now: Wall, secret: &[u8; 32], out: &mut Out) -> Result<(String, Role), Refusal> {
        let id = ticket_id(secret);
        let refuse = |what: &str| {
            Err(Refusal::not_allowed(format!("this ticket {what}"))
                .hint("create a new ticket with `narun ticket create` on a member"))
        };
        let Some(held) = self.held.get(&id).copied() else {
            return refuse("was revoked or was not issued by this node");
        };
        if held.expires <= now {
            return refuse(&format!("expired at {}", held.expires));
        }
        let Some(uses_left) = held.uses_left.checked_sub(1) else { return refuse("is used up") };
        self.put(id.clone(), Held { uses_left, ..held }, out);
        Ok((id, held.role))
    }

    pub(crate) fn revoke(&mut self, id: &str, out: &mut Out) -> Result<(), Refusal> {
        if self.held.remove(id).is_none() {
            return Err(Refusal::not_found(format!("this node has not issued a ticket `{id}`"))
                .hint("list and revoke a ticket on the node that issued it"));
        }
        out.remove(Table::Tickets, id.as_bytes());
        Ok(())
    }

    /// The tickets that are still valid.
    pub(crate) fn view(&self, now: Wall) -> Vec<TicketView> {
        let good = self.held.iter().filter(|(_, held)| held.is_valid(now));
        let view = |(id, held): (&String, &Held)| TicketView {
            id: id.clone(),
            expires: held.expires,
            uses_left: held.uses_left,
            role: held.role,
        };
        good.map(view).collect()
    }

    fn put(&mut self, id: String, held: Held, out: &mut Out) {
        out.put(Table::Tickets, id.as_bytes(), minicbor::to_vec(held).expect("encoding into memory cannot fail"));
        self.held.insert(id, held);
    }

    fn drop_old(&mut self, now: Wall, out: &mut Out) {
        let old = |held: &Held| held.expires.plus(REMEMBER) <= now;
        let mut ids: Vec<String> = self.held.iter().filter(|(_, held)| old(held)).map(|(id, _)| id.clone()).collect();
        if ids.is_empty() && self.held.len() >= TICKETS_MAX {
            let invalid = self.held.iter().filter(|(_, held)| !held.is_valid(now));
            ids.extend(invalid.min_by_key(|(_, held)| held.expires).map(|(id, _)| id.clone()));
        }
        for id in ids {
            self.held.remove(&id);
            out.remove(Table::Tickets, id.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn grant(ttl: Duration, uses: u32) -> Grant {
        Grant { ttl, uses, role: Role::MEMBER }
    }

    #[test]
    fn uses_are_counted_and_time_runs_out() {
        let (mut tickets, mut out) = (Tickets::default(), Out::default());
        tickets.create(Wall(0), &[1; 32], grant(HOUR, 2), &mut out).unwrap();
        assert_eq!(tickets.view(Wall(1)).len(), 1);
        tickets.redeem(Wall(1), &[1; 32], &mut out).unwrap();
        tickets.redeem(Wall(1), &[1; 32], &mut out).unwrap();
        let refusal = tickets.redeem(Wall(1), &[1; 32], &mut out).unwrap_err();
        assert!(refusal.message.contains("used up"));
        tickets.create(Wall(0), &[2; 32], grant(HOUR, 1), &mut out).unwrap();
        let refusal = tickets.redeem(Wall(3_600_000), &[2; 32], &mut out).unwrap_err();
        assert!(refusal.message.contains("expired at 1970-01-01T01:00:00"));
        assert!(tickets.redeem(Wall(1), &[3; 32], &mut out).is_err());
        assert!(tickets.view(Wall(3_600_000)).is_empty());
    }

    #[test]
    fn only_valid_tickets_count_toward_the_limit() {
        let (mut tickets, mut out) = (Tickets::default(), Out::default());
        let secret = |number: usize| *blake3::hash(&number.to_be_bytes()).as_bytes();
        tickets.create(Wall(0), &secret(0), grant(HOUR, 1), &mut out).unwrap();
        for number in 1..TICKETS_MAX {
            tickets.create(Wall(0), &secret(number), grant(TTL_MAX, 1), &mut out).unwrap();
        }
        assert!(tickets.create(Wall(1), &[1; 32], grant(HOUR, 1), &mut out).is_err());
        let later = Wall(0).plus(HOUR);
        tickets.create(later, &[1; 32], grant(HOUR, 1), &mut out).expect("a ticket has expired");
        assert!(tickets.create(later, &[2; 32], grant(HOUR, 1), &mut out).is_err());
        tickets.redeem(later, &secret(1), &mut out).unwrap();
        tickets.create(later, &[2; 32], grant(HOUR, 1), &mut out).expect("a ticket is used up");
        assert_eq!((tickets.view(later).len(), tickets.held.len()), (TICKETS_MAX, TICKETS_MAX));
    }

    #[test]
    fn a_revoked_ticket_is_worthless() {
        let (mut tickets, mut out) = (Tickets::default(), Out::default());
        tickets.create(Wall(0), &[1; 32], grant(HOUR, 1), &mut out).unwrap();
        tickets.revoke(&ticket_id(&[1; 32]), &mut out).unwrap();
        assert!(tickets.redeem(Wall(1), &[1; 32], &mut out).is_err());
        assert!(tickets.revoke("nonsense", &mut out).is_err());
    }

    #[test]
    fn nonsense_is_refused() {
        let (mut tickets, mut out) = (Tickets::default(), Out::default());
        assert!(tickets.create(Wall(0), &[1; 32], grant(Duration::ZERO, 1), &mut out).is_err());
        assert!(tickets.create(Wall(0), &[1; 32], grant(HOUR, 0), &mut out).is_err());
        assert!(tickets.create(Wall(0), &[1; 32], grant(TTL_MAX + HOUR, 1), &mut out).is_err());
    }
}
