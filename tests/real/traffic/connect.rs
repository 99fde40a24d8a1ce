//! Service addresses, with Redis and its own client.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use super::fixture;
use crate::cluster::{Cluster, WAIT_MAX, eventually, program};
use crate::skip::skip;

fn deploy(cluster: &Cluster, fields: &str, script: &str) {
    let (spec, script) = (cluster.file("spec.yaml", format!("{{tag: v1, {fields}}}")), cluster.file("program", script));
    cluster[0].ok(&["deploy", "--config", &spec, "--wait", &script]);
}

/// Runs Redis on a node, with the node's name in the setting `dbfilename`.
fn deploy_redis(cluster: &Cluster, node: &str) {
    let fields = format!("name: db, ports: [{{name: redis}}], health: {{tcp: {{}}}}, nodes: [{{name: {node}}}]");
    let server = r#"redis-server --bind 127.0.0.1 --port "$NARUN_PORT_REDIS" --dbfilename "$NARUN_NODE_ID" --save ''"#;
    deploy(cluster, &fields, &format!("#!/bin/sh\nexec {server}\n"));
}

/// The node of the Redis server at the other end of a connection.
fn node_of(connection: &TcpStream) -> Option<String> {
    connection.set_read_timeout(Some(WAIT_MAX)).ok()?;
    (&mut &*connection).write_all(b"CONFIG GET dbfilename\r\n").ok()?;
    BufReader::new(connection).lines().nth(4)?.ok()
}

#[test]
fn an_address_outlives_both_nodes_and_follows_its_service() {
    if program("redis-server").is_none() || program("redis-cli").is_none() {
        return skip("an_address_outlives_both_nodes_and_follows_its_service", "redis-server is not installed");
    }
    let (mut cluster, _) = fixture::cluster(3, 0);
    deploy_redis(&cluster, "n2");
    // The first command must already succeed: programs do not retry.
    let client = r#"#!/bin/sh
echo "$(redis-cli -h "$NARUN_CONNECT_DB_HOST" -p "$NARUN_CONNECT_DB_PORT" ping 2>&1) from $DATABASE"
exec sleep 1000
"#;
    let env = "[{name: DATABASE, value: '${NARUN_CONNECT_DB_ADDRESS}'}]";
    deploy(&cluster, &format!("name: web, connect: [db], env: {env}, nodes: [{{name: n1}}]"), client);
    let line = eventually("the client's line", || {
        cluster[0].messages(&["web"]).into_iter().find(|line| line.contains(" from "))
    });
    let address = line.strip_prefix("PONG from ").unwrap_or_else(|| panic!("{line}"));
    let open = TcpStream::connect(address).unwrap();
    assert_eq!(node_of(&open).as_deref(), Some("n2"));

    for name in ["n1", "n2"] {
        cluster.named(name).crash();
    }
    assert_eq!(node_of(&open).as_deref(), Some("n2"));
    assert_eq!(node_of(&TcpStream::connect(address).unwrap()).as_deref(), Some("n2"));
    for name in ["n1", "n2"] {
        cluster.named(name).start();
    }
    cluster.settled();
    assert_eq!(node_of(&open).as_deref(), Some("n2"));

    deploy_redis(&cluster, "n3");
    let at = || node_of(&TcpStream::connect(address).unwrap());
    eventually("the address to lead to n3", || at().filter(|node| node == "n3"));
    eventually("the end of the old connection", || node_of(&open).is_none().then_some(()));
}
