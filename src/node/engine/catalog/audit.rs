//! The audit log. Each node reports the latest changes made through it, and all other nodes keep them. Pure.

use narun_crdt::roster::{Deed, Deeds, Subject};

use crate::Engine;
use crate::effect::Response;
use crate::input::NewDeed;
use crate::out::Out;
use crate::requests::Answer;

/// How many recent changes a node reports. A node that was offline for longer has a gap, and learns how many entries
/// are missing.
const REPORTED_MAX: usize = 32;

impl Engine {
    /// Records a change that a client made through this node.
    pub(crate) fn note_deed(&mut self, new: NewDeed, out: &mut Out) -> Answer {
        let NewDeed { who, from, action, subject } = new;
        let mut deeds = self.known.deeds_on(&self.me).to_vec();
        let number = deeds.last().map_or(1, |last| last.number + 1);
        deeds.push(Deed { number, at: self.now.wall, who, from, action, subject });
        deeds.drain(..deeds.len().saturating_sub(REPORTED_MAX));
        self.say(Subject::deeds(), Some(&Deeds { deeds }), out);
        Ok(Response::Noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Request;
    use crate::tests::{exchange, two_nodes};

    #[test]
    fn every_node_hears_who_changed_what() {
        let (mut a, mut b) = two_nodes();
        for number in 0..REPORTED_MAX + 3 {
            let new = NewDeed {
                who: "token ci".into(),
                from: "10.0.0.1".into(),
                action: "scale-service".into(),
                subject: format!("web-{number}"),
            };
            a.request(Request::NoteDeed(Box::new(new))).unwrap();
        }
        exchange(&mut a, &mut b);
        let view = b.engine.view();
        let deeds = &view.deeds[&a.engine.view().me.key];
        assert_eq!((deeds.len(), deeds[0].number), (REPORTED_MAX, 4));
        assert_eq!(deeds.last().unwrap().subject, format!("web-{}", REPORTED_MAX + 2));
    }
}
