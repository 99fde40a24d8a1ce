//! One engine with the members and the catalog of a large cluster. The test plays the other members, so it can reach
//! sizes that `capacity` cannot. It prints how long some turns take on this machine.

use std::time::Instant;

use narun_blobs::event::BlobEvent;
use narun_core::ids::NodeName;
use narun_core::plan::ProcessEvent;
use narun_core::time::Now;
use narun_crdt::admission::{Role, Signed};
use narun_crdt::roster::{Record, Roster, Stamp, Subject};
use narun_engine::Engine;
use narun_engine::effect::{Committed, Effect, Table};
use narun_engine::input::{Input, Request};
use narun_engine::view::{InstanceState, NodeStatus};
use narun_gossip::event::{Admit, NetworkEvent};
use narun_gossip::membership::{Believed, Liveness};
use narun_gossip::message::Message;
use narun_node::runtime::BATCH_MAX;

use super::super::scale::{large, nodes, size};
use super::capacity::{SERVICES_VARIABLE, deployment};
use super::*;
use crate::host::key_of;
use crate::signatures::SimSignatures;

const SECRET: [u8; 32] = [9; 32];

/// An engine whose clock stands still, so that the silence of the other members has no effect.
struct Driven {
    engine: Engine,
    now: Now,
    /// The number of requests and of records so far.
    count: u64,
}

impl Driven {
    /// Returns the real time that the turns take.
    fn feed(&mut self, inputs: impl IntoIterator<Item = Input>) -> Duration {
        let (mut inputs, begun) = (inputs.into_iter().collect::<Vec<_>>(), Instant::now());
        while !inputs.is_empty() {
            let mut turn =
                self.engine.handle(self.now, inputs.drain(..inputs.len().min(BATCH_MAX)).collect::<Vec<_>>());
            turn.pending.take_changes();
            for effect in turn.now.into_iter().chain(turn.pending.release(&Committed::after_sync())) {
                match effect {
                    Effect::Synced(write) => inputs.push(Input::Synced(write)),
                    Effect::Reply { response, .. } => drop(response.unwrap()),
                    _ => {}
                }
            }
        }
        begun.elapsed()
    }

    fn ask(&mut self, requests: impl IntoIterator<Item = Request>) -> Duration {
        let input = |request| {
            self.count += 1;
            Input::Request { id: self.count, request }
        };
        let inputs: Vec<Input> = requests.into_iter().map(input).collect();
        self.feed(inputs)
    }

    fn hear(&mut self, message: &Message) -> Duration {
        self.feed([Input::Network(NetworkEvent::Message { from: member(1), bytes: message.encode() })])
    }

    /// Lets members report this content.
    fn hear_records(&mut self, records: impl IntoIterator<Item = (NodeKey, Subject)>, content: &[u8]) -> Duration {
        let sign = |(node, subject)| {
            self.count += 1;
            let stamp = Stamp { boot: 1, version: self.count };
            Roster::default().write_encoded(&SimSignatures(node), subject, stamp, content.to_vec()).unwrap()
        };
        let records = records.into_iter().map(sign).collect();
        self.hear(&Message::Repair { documents: Vec::new(), records, more: false })
    }
}

fn member(number: usize) -> NodeKey {
    key_of(&format!("n{number}"))
}

fn admission(number: usize) -> Request {
    let (name, addresses) = (NodeName::new(&format!("n{number}")).unwrap(), vec![format!("n{number}:7470")]);
    let version = env!("CARGO_PKG_VERSION").into();
    Request::Admit(Admit { key: member(number), name, addresses, secret: SECRET, version })
}

/// The content of one of the first host's records.
fn reported(world: &World, subject: &Subject) -> Vec<u8> {
    let rows = world.hosts[0].platter().table(Table::Roster);
    let record = |row: &Vec<u8>| minicbor::decode::<Record>(&minicbor::decode::<Signed>(row).unwrap().body).unwrap();
    rows.values().map(record).find(|record| record.subject == *subject).unwrap().content
}

#[test]
fn a_change_of_a_member_moves_no_instance() {
    let (members, services) = (nodes(), size(SERVICES_VARIABLE, 100));
    large("a_change_of_a_member_moves_no_instance", 1, Mode::Streams, async |mut world| {
        world.found(1).await;
        deployed(&mut world, 0, deployment(0)).await;
        at_rest(&mut world, &[]).await;
        let [facts, report] = [Subject::facts(), Subject::service(&service_name("s0"))].map(|it| reported(&world, &it));
        world.crash(0).await;

        let mut node = Driven { engine: world.hosts[0].engine().0, now: world.hosts[0].clock.read(), count: 0 };
        let blobs = (0..services).map(deployment).map(|deployment| (deployment.blob, deployment.size));
        let blobs = blobs.collect::<BTreeSet<_>>().into_iter().collect();
        node.feed([Input::Blob(BlobEvent::Holding(blobs)), Input::Process(ProcessEvent::Holding(Vec::new()))]);
        let (ttl, uses) = (Duration::from_secs(600), members as u32);
        node.ask([Request::CreateTicket { ttl, uses, role: Role::MEMBER, secret: SECRET }]);
        node.ask((1..members).map(admission));
        node.hear_records((1..members).map(|number| (member(number), Subject::facts())), &facts);
        let alive = Believed { boot_id: 1 << 24, incarnation: 0, liveness: Liveness::Alive };
        let states = (1..members).map(|number| (member(number), alive)).collect();
        node.hear(&Message::States { states, renew: Vec::new() });
        assert!(node.engine.view().nodes.iter().all(|node| node.status == NodeStatus::Alive));

        let deploys = node.ask((1..services).map(|number| Operation::Deploy(deployment(number)).request(1)));
        let placed = node.engine.view().instances.clone();
        let mut others = placed.iter().filter(|it| it.node_key != member(0));
        let subject = |it: &narun_engine::view::InstanceView| (it.node_key, Subject::service(&it.service));
        let last = others.next().map(subject);
        node.hear_records(others.map(subject), &report);
        let one_report = node.hear_records(last, &report);
        let before = node.engine.view().instances.clone();
        assert_eq!(before.len(), services.div_ceil(2));
        assert!(before.iter().all(|it| it.state == InstanceState::Running || it.node_key == member(0)));

        let restart = node.hear_records([(member(1), Subject::facts())], &facts);
        assert!(node.engine.view().instances == before);
        eprintln!(
            "{members} members and {services} services: a deploy takes {:?}, a report {one_report:?}, and a change of a \
             member {restart:?}",
            deploys / services as u32
        );
    });
}
