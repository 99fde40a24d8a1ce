//! Members that accept no inbound connections.

use super::*;

/// Makes the nodes members that know no address of the first `hidden` ones.
fn acquaint_hiding(nodes: &[&Node], hidden: usize) {
    let mut peers: Vec<Peer> = nodes.iter().map(|node| node.peer()).collect();
    peers[..hidden].iter_mut().for_each(|peer| peer.addresses.clear());
    nodes.iter().for_each(|node| node.transport.set_members(peers.clone()));
}

/// Sends more than any buffer holds in one direction, and then a response after the end of the request.
async fn exchange(from: &Node, to: &Node) {
    let mut incoming = to.transport.accept(Protocol::Logs);
    let mut near = from.transport.open(to.key(), Protocol::Logs).await.unwrap();
    let (opener, mut far) = timeout(PATIENCE, incoming.next()).await.unwrap().unwrap();
    assert_eq!(opener, from.key());
    let (request, mut received, mut response) = (vec![7; 1 << 20], Vec::new(), Vec::new());
    let send = async { near.write_all(&request).await.and(near.shutdown().await) };
    tokio::try_join!(send, far.read_to_end(&mut received)).unwrap();
    far.write_all(b"done").await.and(far.shutdown().await).unwrap();
    drop(far);
    near.read_to_end(&mut response).await.unwrap();
    assert!(received == request && response == b"done");
}

#[tokio::test]
async fn a_third_member_relays_between_two_that_cannot_be_dialled() {
    let (one, two, mut relay) = (Node::start().await, Node::start().await, Node::start().await);
    acquaint_hiding(&[&one, &two, &relay], 2);
    relay.connected(&[one.key(), two.key()]).await;
    until("a link to the relay", || !one.transport.shared.outboxes.lock().is_empty()).await;
    exchange(&one, &two).await;
    assert!(matches!(one.transport.open(two.key(), Protocol::Usage).await, Err(OpenError::Unsupported(_))));
    assert!(matches!(one.transport.open(two.key(), Protocol::Ledger).await, Err(OpenError::Unreachable { .. })));

    // The target decides who is a member.
    let mut incoming = two.transport.accept(Protocol::Logs);
    let mut open = one.transport.open(two.key(), Protocol::Logs).await.unwrap();
    let _inside = incoming.next().await;
    two.transport.set_members(vec![relay.peer()]);
    assert!(matches!(two.transport.open(one.key(), Protocol::Logs).await, Err(OpenError::NotMember(_))));
    assert!(matches!(one.transport.open(two.key(), Protocol::Logs).await, Err(OpenError::Unreachable { .. })));

    relay.transport.stop().await;
    assert!(ends_without_a_byte(&mut open).await);
}

#[tokio::test]
async fn a_member_that_is_reached_through_its_neighbor_dials_back() {
    let (hidden, mut opener, mut neighbor) = (Node::start().await, Node::start().await, Node::start().await);
    hidden.transport.network().keep(Some(BTreeSet::from([neighbor.key()])));
    neighbor.transport.network().keep(Some(BTreeSet::from([hidden.key()])));
    opener.transport.network().keep(Some(BTreeSet::new()));
    acquaint_hiding(&[&hidden, &opener, &neighbor], 1);
    neighbor.connected(&[hidden.key()]).await;
    exchange(&opener, &hidden).await;
    opener.connected(&[hidden.key()]).await;
}
