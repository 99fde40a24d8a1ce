//! Members that send forged, excessive or malformed messages.

use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;

use narun_crdt::admission::Signed;
use narun_crdt::roster::Record;
use narun_gossip::message::{Message, Update};
use narun_gossip::transport::{BAN_MIN, FRAME_LEN_MAX, Protocol};

use super::{Attacker, Victim, attack, memory};
use crate::cluster::WAIT_MAX;

/// Sends `bytes` repeatedly until the node reports the problem `told` for the member.
async fn send_until_told(attacker: &Attacker, victim: &Victim, name: &str, bytes: &[u8], told: &str) {
    let deadline = Instant::now() + WAIT_MAX;
    while !victim.problems_of(name).iter().any(|problem| problem.contains(told)) {
        assert!(Instant::now() < deadline, "`{told}` is not reported: {:?}", victim.problems_of(name));
        attacker.send(victim, bytes.to_vec());
        tokio::task::yield_now().await;
    }
}

#[test]
fn what_a_member_makes_up_is_refused_and_its_sender_named() {
    let mut victim = Victim::start();
    attack(async {
        let mut liar = Attacker::member(&mut victim, "liar").await;

        // Capture one of the victim's own signed records.
        let sleeper = victim.cluster.sleeper();
        victim.node().ok(&["deploy", "--name", "first", "--tag", "v1", "--node", "n1", &sleeper]);
        let victims_key = victim.key;
        let record = liar
            .message(|bytes| {
                let Message::Update { news, .. } = Message::decode(bytes)? else { return None };
                let Update::Record(signed) = minicbor::decode(&news).ok()? else { return None };
                let record: Record = minicbor::decode(&signed.body).ok()?;
                (record.node == victims_key).then_some(signed)
            })
            .await;
        let news =
            |signed: Signed| Message::Update { news: Update::Record(signed).encode(), acknowledge: true }.encode();

        send_until_told(&liar, &victim, "liar", b"\xde\xad\xbe\xef", "malformed messages").await;
        let swim = Message::Swim(vec![0x5a; 64]).encode();
        send_until_told(&liar, &victim, "liar", &swim, "malformed membership messages").await;
        let garbled = Message::Update { news: b"\xff\xff".to_vec(), acknowledge: true }.encode();
        send_until_told(&liar, &victim, "liar", &garbled, "malformed updates").await;
        let mut altered: Record = minicbor::decode(&record.body).unwrap();
        altered.stamp.version += 1_000_000;
        let altered = Signed { body: minicbor::to_vec(&altered).unwrap(), signature: record.signature.clone() };
        send_until_told(&liar, &victim, "liar", &news(altered), "tampered records").await;

        // Neither a replayed record nor a message type from a later version counts against the sender.
        let before = victim.problems_of("liar");
        for _ in 0..100 {
            liar.send(&victim, news(record.clone()));
            liar.send(&victim, minicbor::to_vec((1000_u32, "later")).unwrap());
        }
        victim.is_well();
        assert_eq!(victim.problems_of("liar"), before);
        let instances = victim.node().running("first", 1);
        assert_eq!(instances.len(), 1, "nothing was accepted");
    });
}

#[test]
fn a_flood_of_messages_is_read_at_a_rate_and_the_node_works_on() {
    let mut victim = Victim::start();
    attack(async {
        let shouter = Attacker::member(&mut victim, "shouter").await;
        let (swim, garbage) = (Message::Swim(vec![0x5a; 200]).encode(), vec![0x5a; 1000]);
        let (began, mut sent, mut largest) = (Instant::now(), 0_u64, 0);
        let mut checked = began;
        // At least ten thousand messages per second, as fast as the queue accepts them.
        while began.elapsed() < Duration::from_secs(12) {
            for _ in 0..200 {
                shouter.send(&victim, swim.clone());
                shouter.send(&victim, garbage.clone());
                sent += 2;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
            if checked.elapsed() > Duration::from_secs(3) {
                victim.is_well();
                largest = largest.max(memory(victim.node()));
                checked = Instant::now();
            }
        }
        eprintln!("{sent} messages sent; the node took at most {} MiB", largest >> 20);
        victim.until_counted("members_held_back", 1);
        victim.is_well();
        assert_eq!(victim.counted("members_pressing"), 0, "only floods that last minutes count");
    });
}

#[test]
fn a_member_that_breaks_the_frame_s_limit_is_barred_for_longer_each_time() {
    let mut victim = Victim::start();
    attack(async {
        let mut liar = Attacker::member(&mut victim, "liar").await;
        for strike in 1..=3 {
            let deadline = Instant::now() + WAIT_MAX;
            while victim.counted("frames_oversized") < strike {
                assert!(Instant::now() < deadline, "strike {strike} was not counted");
                // Open a second link beside the transport's. It belongs to the same key, whatever process ID its hello
                // has.
                if let Some(mut stream) = liar.open(&victim, Protocol::Gossip).await {
                    let hello = minicbor::to_vec(std::collections::BTreeMap::from([(0_u8, Bytes([3; 16]))])).unwrap();
                    let _ = stream.write_u32(hello.len() as u32).await;
                    let _ = stream.write_all(&hello).await;
                    let _ = stream.write_u32(FRAME_LEN_MAX as u32 + 1).await;
                    let _ = stream.flush().await;
                    tokio::time::sleep(BAN_MIN / 10).await;
                }
            }
        }
        victim.until_counted("members_barred", 1);
        victim.is_well();
        while liar.inputs.try_recv().is_ok() {}
        liar.connected().await;
    });
}

/// Encodes as a byte string; a plain array would encode as a list of numbers.
struct Bytes([u8; 16]);

impl<C> minicbor::Encode<C> for Bytes {
    fn encode<W: minicbor::encode::Write>(
        &self,
        encoder: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        encoder.bytes(&self.0)?;
        Ok(())
    }
}
