//! Members that are not kept.

use super::*;

#[tokio::test]
async fn a_member_that_is_not_kept_is_dialled_for_a_stream_and_disconnected_after_it() {
    let (mut one, mut two) = (Node::start().await, Node::start().await);
    let mut incoming = two.transport.accept(Protocol::Usage);
    for node in [&one, &two] {
        node.transport.network().keep(Some(BTreeSet::new()));
    }
    acquaint(&[&one, &two]);
    assert!(timeout(2 * IDLE_CHECK_EVERY, one.inputs.recv()).await.is_err(), "nobody dials");

    let mut stream = one.transport.open(two.key(), Protocol::Usage).await.unwrap();
    stream.write_u8(1).await.unwrap();
    stream.flush().await.unwrap();
    let (_, mut inside) = incoming.next().await.unwrap();
    assert_eq!(inside.read_u8().await.unwrap(), 1);
    one.connected(&[two.key()]).await;
    assert!(timeout(3 * IDLE_CHECK_EVERY, inside.read_u8()).await.is_err(), "a silent stream stays open");
    drop((stream, inside));
    while !matches!(one.event().await, NetworkEvent::Broken(_)) {}
    while !matches!(two.event().await, NetworkEvent::Broken(_)) {}
    assert!(timeout(2 * IDLE_CHECK_EVERY, one.inputs.recv()).await.is_err(), "nobody redials");

    one.transport.network().keep(Some(BTreeSet::from([two.key()])));
    two.connected(&[one.key()]).await;
}

#[tokio::test]
async fn a_failed_dial_on_demand_is_reported_to_the_engine_and_not_to_the_operator() {
    let mut one = Node::start().await;
    let absent = Identity::generate().key();
    one.transport.network().keep(Some(BTreeSet::new()));
    one.transport.set_members(vec![Peer { key: absent, addresses: Vec::new() }]);
    assert!(matches!(one.transport.open(absent, Protocol::Usage).await, Err(OpenError::Unreachable { .. })));
    assert!(matches!(one.event().await, NetworkEvent::Unreachable(key) if key == absent));
    assert!(one.transport.notices().unreachable.is_empty());
}
