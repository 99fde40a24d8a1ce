//! Tracks the clients attached to each terminal. Pure.
//!
//! All clients see the same output, so all their terminals answer a program's terminal queries. The program must get
//! only one answer: that of the client that typed or attached last. That client also sets the size; when it leaves, the
//! previous client's size applies.

use std::collections::BTreeMap;

use narun_core::ids::InstanceId;
use narun_core::terminal::Size;

/// The clients attached to the terminals of this node's jobs.
#[derive(Debug, Default)]
pub(super) struct Present {
    at: BTreeMap<InstanceId, Terminal>,
    next: u64,
}

#[derive(Debug, Default)]
struct Terminal {
    /// The client that typed or attached most recently is last.
    people: Vec<Person>,
    /// The terminal's size, once a client has sent one.
    size: Option<Size>,
}

#[derive(Debug)]
struct Person {
    number: u64,
    size: Option<Size>,
}

impl Present {
    /// Registers a client and returns its number. A client counts once it types or sends a size; until then it only
    /// watches and answers no queries.
    pub(super) fn come(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Whether a client's input should reach the program.
    pub(super) fn may_type(&mut self, instance: &InstanceId, number: u64, keys: &[u8]) -> bool {
        let people = &mut self.at.entry(instance.clone()).or_default().people;
        if is_report(keys) {
            return people.last().is_none_or(|last| last.number == number);
        }
        to_end(people, number);
        true
    }

    /// Records a client's new window size.
    pub(super) fn resize(&mut self, instance: &InstanceId, number: u64, size: Size) {
        let terminal = self.at.entry(instance.clone()).or_default();
        terminal.size = Some(size);
        to_end(&mut terminal.people, number).size = Some(size);
    }

    /// Removes a client. Returns the terminal's new size if it changes.
    pub(super) fn leave(&mut self, instance: &InstanceId, number: u64) -> Option<Size> {
        let Terminal { people, size } = self.at.get_mut(instance)?;
        let count = people.len();
        people.retain(|person| person.number != number);
        if people.is_empty() {
            self.at.remove(instance);
            return None;
        }
        if people.len() == count {
            return None;
        }
        let of_others = people.iter().rev().find_map(|person| person.size)?;
        (size.replace(of_others) != Some(of_others)).then_some(of_others)
    }
}

fn to_end(people: &mut Vec<Person>, number: u64) -> &mut Person {
    let place = people.iter().position(|person| person.number == number);
    let person = place.map_or(Person { number, size: None }, |place| people.remove(place));
    people.push(person);
    people.last_mut().expect("one was put there just now")
}

/// Whether the bytes are a terminal's report (cursor position, capabilities, colours) instead of a key.
fn is_report(keys: &[u8]) -> bool {
    match keys {
        [0x1b, b'[', parameters @ .., last] => {
            let is_plain = parameters.iter().all(|byte| (0x20..=0x3f).contains(byte));
            is_plain && !parameters.is_empty() && matches!(last, b'R' | b'c' | b'n' | b't' | b'y' | b'x')
        }
        [0x1b, b']' | b'P', ..] => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use narun_core::ids::ServiceName;

    use super::*;

    #[test]
    fn one_terminal_answers_and_gives_the_size() {
        let instance = InstanceId { service: ServiceName::new("job").unwrap(), index: 0 };
        let mut present = Present::default();
        let [one, other] = [(), ()].map(|()| present.come());
        let [large, small] = [(100, 30), (80, 24)].map(|(columns, rows)| Size { columns, rows });
        present.resize(&instance, one, large);
        present.resize(&instance, other, small);
        let report = b"\x1b[12;40R";
        assert!(!present.may_type(&instance, one, report) && present.may_type(&instance, other, report));
        for keys in [&b"\x1b[A"[..], b"R", b"\x1b", b"\x1b[15~"] {
            assert!(present.may_type(&instance, one, keys), "{keys:?}");
        }
        assert!(present.may_type(&instance, one, report) && !present.may_type(&instance, other, report));
        // A client that only follows the job, and whose terminal answers nothing.
        let onlooker = present.come();
        assert!(present.may_type(&instance, one, report));
        assert_eq!(present.leave(&instance, onlooker), None);
        present.may_type(&instance, other, b"a");
        assert_eq!(present.leave(&instance, other), Some(large));
        assert_eq!(present.leave(&instance, one), None);
        assert!(present.at.is_empty());
    }
}
