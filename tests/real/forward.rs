//! `narun forward`: a local port that leads to a service.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Command, Stdio};

use serde_json::json;

use crate::api::Beside;
use crate::backups::postgres_programs;
use crate::cluster::{Answer, Cluster, Node, WAIT_MAX, eventually, text};
use crate::containers::fixture::TestImage;
use crate::rights::{client, words};
use crate::upgrade::in_own_network;

/// A running `narun forward`, and the address that it has printed.
pub(crate) fn listening(mut child: Child) -> (Beside, String) {
    let line = BufReader::new(child.stdout.as_mut().unwrap()).lines().next();
    (Beside(child), line.expect("an address").unwrap())
}

fn forward(node: &Node, line: &str) -> (Beside, String) {
    listening(node.command(&words(line)).stdout(Stdio::piped()).spawn().unwrap())
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    stream
}

#[test]
fn psql_and_pg_dump_reach_a_database_on_another_node_until_the_token_is_revoked() {
    in_own_network(&["psql", "pg_dump"], || {
        let mut cluster = Cluster::start(2);
        let (url, bin) = (cluster[1].answer_at("127.0.0.1:4433"), postgres_programs().unwrap());
        let script = format!(
            "export PATH={}:$PATH; [ -d pg ] || initdb --no-sync -A trust -D pg >/dev/null
             exec postgres -D pg -h 127.0.0.1 -p $NARUN_PORT_SQL -k '' -c fsync=off",
            bin.display()
        );
        let fields = "user: postgres, stopSignal: SIGINT, ports: [{name: sql}], health: {tcp: {}}, nodes: [{name: n1}]";
        let spec = cluster.file("db.yaml", format!("{{name: db, tag: v1, {fields}}}"));
        cluster[0].ok(&["deploy", "--config", &spec, &cluster.script("db", &script), "--wait"]);
        cluster[1].running("db", 1);

        let anna = client(&cluster[0], &url, "--for anna --role operate --run-as postgres --allow program.exec");
        let (mut open, address) = listening(anna.spawn(&words("forward db 5432:sql")));
        assert_eq!(address, "127.0.0.1:5432");
        let tool = |name: &str| {
            let mut command = Command::new(name);
            command.args(["-h", "127.0.0.1", "-U", "postgres"]);
            command
        };
        let sql = |query: &str| Answer::of(tool("psql").args(["-XAtc", query]));
        eventually("the database", || (sql("select 1").code == 0).then_some(()));
        sql("create table t as select i, md5(i::text) from generate_series(1, 100000) i").done();
        let dump = Answer::of(&mut tool("pg_dump")).done();
        sql("drop table t").done();
        Answer::of(tool("psql").args(["-Xv", "ON_ERROR_STOP=1", "-f", &cluster.file("dump.sql", dump)])).done();
        assert_eq!(sql("select count(*) from t where md5 = md5(i::text)").done(), "100000\n");

        // The port stays open while the instance is replaced and the node is restarted.
        cluster[0].ok(&words("service restart db --wait"));
        cluster[1].crash();
        cluster[1].start();
        eventually("the database again", || (sql("select 1").code == 0).then_some(()));

        anna.run(&words("forward db 5432:sql")).refused(1, &["5432"]);
        anna.run(&words("forward db 22")).refused(1, &["`sql`"]);
        for options in ["--role read", "--role operate --run-as nobody", "--role operate --run-as postgres --scope x"] {
            client(&cluster[0], &url, &format!("--for bob {options}")).run(&words("forward db")).refused(1, &[]);
        }
        let entries = cluster[1].json(&words("audit --holder anna --action program.exec --name db"));
        assert!(entries.as_array().unwrap().iter().any(|entry| text(&entry["detail"]).contains("db-0")), "{entries}");

        let mut session = Beside::start(tool("psql").args(["-Xc", "select pg_sleep(600)"]).stderr(Stdio::null()));
        let count = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
        eventually("the session", || (sql(count).stdout == "1\n").then_some(()));
        cluster[0].ok(&["token", "revoke", &anna.token]);
        assert_eq!(eventually("the forward to end", || open.0.try_wait().unwrap()).code(), Some(1));
        assert!(!eventually("the session to end", || session.0.try_wait().unwrap()).success());
    });
}

#[test]
fn any_port_of_an_own_network_is_reached_and_only_a_whole_response_ends_cleanly() {
    in_own_network(&["busybox", "nft"], || {
        let cluster = Cluster::start(2);
        let line =
            "busybox httpd -p 127.0.0.1:80 -h /etc; exec busybox nc -ll -p 7 -e sh -c 'echo; exec busybox wc -c'";
        let config = json!({ "Cmd": ["sh", "-c", line], "StopSignal": "SIGKILL" });
        TestImage::busybox().unwrap().config(config).load(&cluster[0], "localhost:1/app");
        let spec = cluster.file("app.yaml", "{name: app, tag: v1, image: 'localhost:1/app', nodes: [{name: n1}]}");
        cluster[0].ok(&["deploy", "--config", &spec, "--wait"]);
        cluster[1].running("app", 1);
        let exchange = |address: &str, request: &[u8]| {
            let (mut stream, mut response) = (connect(address), String::new());
            stream.write_all(request)?;
            stream.shutdown(Shutdown::Write)?;
            stream.read_to_string(&mut response).map(|_| response)
        };
        let [(_web, web), (_count, count), (_closed, closed)] =
            [80, 7, 9].map(|port| forward(&cluster[1], &format!("forward app 0:{port}")));
        assert!(exchange(&web, b"GET /hostname HTTP/1.0\r\n\r\n").unwrap().ends_with("app-0\n"));
        assert_eq!(exchange(&count, &vec![7; 20 << 20]).unwrap().trim(), (20 << 20).to_string());
        // Many connections leave room for other sessions.
        let mut open = Vec::new();
        for number in 0..110 {
            open.push(connect(&count));
            // `nc` has a backlog of one, so wait for its greeting.
            if number < 100 {
                open[number].peek(&mut [0]).unwrap();
            }
        }
        open.iter_mut().for_each(|stream| stream.write_all(b"x").unwrap());
        let processes = || {
            cluster[1].ok(&[
                "exec",
                "app",
                "--",
                "sh",
                "-c",
                "busybox ps -o args | busybox grep -c '^busybox wc'; true",
            ])
        };
        eventually("100 connections", || (processes() == "100\n").then_some(()));
        for mut stream in open {
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(std::io::read_to_string(&mut stream).unwrap(), "\n1\n");
        }
        assert_eq!(connect(&closed).read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        cluster[1].run(&words("forward app")).refused(1, &[]);
    });
}
