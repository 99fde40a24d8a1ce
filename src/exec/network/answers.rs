//! The responses to DNS queries for the names in a run's network. Pure.

use std::net::IpAddr;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE, header_buffer};

use narun_core::network::Hosts;

/// How long a response may be cached, in seconds. The address of a service never changes, but an alias can move.
const TTL_SECONDS: u32 = 10;

pub(super) enum Answer {
    Known(Vec<u8>),
    /// Other servers must be asked. Has the response for the case that none responds.
    Unknown {
        failure: Vec<u8>,
    },
}

/// `None` for a message that is no query.
pub(super) fn answer(message: &[u8], hosts: &Hosts) -> Option<Answer> {
    if header_buffer::has_flags(message, PacketFlag::RESPONSE).ok()? {
        return None;
    }
    let mut response = Packet::new_reply(header_buffer::id(message).ok()?);
    response.set_flags(PacketFlag::RECURSION_AVAILABLE);
    // Another server may understand a query of a type that is unknown here.
    let query =
        Packet::parse(message).ok().filter(|it| it.opcode() == OPCODE::StandardQuery && it.questions.len() == 1);
    if query.as_ref().is_some_and(|query| query.has_flags(PacketFlag::RECURSION_DESIRED)) {
        response.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    let question = query.and_then(|mut query| query.questions.pop());
    response.questions.extend(question.clone());
    let Some((address, question)) = question.and_then(|it| Some((hosts.address_of(&it.qname.to_string())?, it))) else {
        *response.rcode_mut() = RCODE::ServerFailure;
        return Some(Answer::Unknown { failure: response.build_bytes_vec().ok()? });
    };
    let data = match (question.qtype, address) {
        (QTYPE::TYPE(TYPE::A) | QTYPE::ANY, IpAddr::V4(address)) => Some(RData::A(address.into())),
        (QTYPE::TYPE(TYPE::AAAA) | QTYPE::ANY, IpAddr::V6(address)) => Some(RData::AAAA(address.into())),
        _ => None,
    };
    response.answers.extend(data.map(|data| ResourceRecord::new(question.qname, CLASS::IN, TTL_SECONDS, data)));
    response.build_bytes_vec_compressed().ok().map(Answer::Known)
}

/// Whether the next server should be asked after this response.
pub(super) fn is_failure(response: &[u8]) -> bool {
    !matches!(header_buffer::rcode(response), Ok(RCODE::NoError | RCODE::NameError))
}

#[cfg(test)]
mod tests {
    use narun_core::network::OwnNetwork;
    use proptest::prelude::*;
    use simple_dns::{Name, Question};

    use super::*;

    fn hosts() -> Hosts {
        OwnNetwork { hostname: "my_db".to_owned(), ..OwnNetwork::default() }
            .hosts([10, 0, 0, 2].into(), [10, 0, 0, 1].into())
    }

    fn query(name: &str, kind: TYPE) -> Vec<u8> {
        let mut query = Packet::new_query(7);
        query.questions.push(Question::new(Name::new_unchecked(name), kind.into(), CLASS::IN.into(), false));
        query.build_bytes_vec().unwrap()
    }

    #[test]
    fn a_name_of_the_network_reaches_no_other_server_with_any_type() {
        let count = |name, kind| match answer(&query(name, kind), &hosts()).unwrap() {
            Answer::Known(response) => Some(Packet::parse(&response).unwrap().answers.len()),
            Answer::Unknown { failure } => (!is_failure(&failure)).then_some(9),
        };
        let found =
            [count("My_DB", TYPE::A), count("my_db", TYPE::AAAA), count("my_db", TYPE::MX), count("x", TYPE::A)];
        assert_eq!(found, [Some(1), Some(0), Some(0), None]);
    }

    proptest! {
        #[test]
        fn no_message_panics(at in 0..23_usize, byte: u8, len in 0..24_usize) {
            let mut message = query("my_db", TYPE::A);
            message[at] = byte;
            message.truncate(len);
            answer(&message, &hosts());
            is_failure(&message);
        }
    }
}
