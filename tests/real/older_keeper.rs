//! A node beside keepers of older protocol versions, which the current binary simulates. `upgrade` tests the real ones.

use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::process::Child;

use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr};

use narun_core::confinement::Protocol;
use narun_core::plan::{Check, GivenSocket, LaunchPlan, Limitation, ProcessEvent, Refresh};
use narun_exec::keeper::{KeeperDir, SHUTDOWN_GRACE_MAX};
use narun_exec::logs::Stream;
use narun_node::shells::Processes;

use crate::cluster::free_port;
use crate::host::{self, Host, Node, eventually, keepers_of, kill, lives};

/// The protocol versions of 0.4.0 and 0.12.1.
const OF_0_4: u8 = 3;
const OF_0_12: u8 = 8;

/// A keeper that is killed and reaped on drop.
struct Older(Child);

impl Older {
    /// Starts a keeper, and has it launch a plan as a node of its own version would.
    async fn holding(host: &Host, number: u32, version: u8, plan: &LaunchPlan) -> Self {
        let keeper =
            Self(host.start_keeper(&["--number", &number.to_string(), "--speak-at-most", &version.to_string()]));
        let address = UnixAddr::new(&KeeperDir::new(host.layout.root(), number).path().join("keeper.sock")).unwrap();
        let fd = socket::socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None).unwrap();
        eventually("the keeper to listen", || socket::connect(fd.as_raw_fd(), &address).ok()).await;
        let send = |message: Vec<u8>| {
            // The packet format, and the flag for an inline message.
            let packet = [vec![1, 0], message].concat();
            socket::send(fd.as_raw_fd(), &packet, MsgFlags::empty()).expect("the keeper reads");
        };
        let mut hello = Vec::new();
        let mut e = minicbor::Encoder::new(&mut hello);
        e.array(2).unwrap().u8(0).unwrap().map(2).unwrap().u8(0).unwrap().u8(1).unwrap();
        e.u8(1).unwrap().u8(version).unwrap();
        send(hello);
        let mut launch = Vec::new();
        let mut e = minicbor::Encoder::new(&mut launch);
        e.array(2).unwrap().u8(1).unwrap().map(1).unwrap().u8(0).unwrap().encode(plan).unwrap();
        send(launch);
        // Wait for the launch: closing a connection with an unread response discards the requests in flight.
        let mut answer = [0; 4096];
        loop {
            let len = socket::recv(fd.as_raw_fd(), &mut answer, MsgFlags::empty()).expect("the keeper answers");
            assert!(len > 0, "the keeper hung up");
            if answer[..len].windows(plan.run.0.len()).any(|part| part == plan.run.0) {
                return keeper;
            }
        }
    }

    fn pid(&self) -> i32 {
        self.0.id().cast_signed()
    }

    async fn exits(&self) {
        eventually("the older keeper to exit", || (!lives(self.pid())).then_some(())).await;
    }
}

impl Drop for Older {
    fn drop(&mut self) {
        // The child may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Stops a run and acknowledges its exit.
async fn stop(node: &mut Node, plan: &LaunchPlan) {
    node.client.signal(plan.run, libc::SIGTERM, None);
    node.exit(plan).await;
    node.client.acknowledge(plan.run);
}

/// Runs a check and returns its error.
async fn check(node: &mut Node, plan: LaunchPlan, refresh: Option<Refresh>) -> Option<String> {
    let name = plan.run;
    node.client.check(LaunchPlan { check: Some(Check { placeholder: None, refresh, probe: None }), ..plan });
    node.when(|event| match event {
        ProcessEvent::Checked { run, error } if *run == name => Some(error.clone()),
        _ => None,
    })
    .await
}

fn socket_on(port: u16) -> Vec<GivenSocket> {
    vec![GivenSocket { name: "http".into(), address: ([127, 0, 0, 1], port).into(), protocol: Protocol::Tcp }]
}

#[tokio::test]
async fn an_older_keeper_gets_no_new_runs_and_exits_when_it_is_empty() {
    let mut host = Host::new();
    let held = host.script("held", "exec sleep 600");
    let older = Older::holding(&host, 0, OF_0_4, &held).await;
    let mut node = host.node().await;
    assert_eq!(node.held.len(), 1);
    let new = host.script("new", "exec sleep 600");
    let pid = node.launch(&new).await;

    let refresh = Refresh { run: held.run, signal: libc::SIGHUP, pid: None };
    let refused = check(&mut node, host.script("held", ""), Some(refresh)).await.unwrap();
    assert!(refused.ends_with("run `narun service restart held`"), "{refused}");
    let limitations = node.client.limitations();
    assert!(limitations.borrow().contains(&Limitation::NotReloaded { service: held.instance.service.clone() }));

    stop(&mut node, &held).await;
    older.exits().await;
    eventually("one keeper", || (node.client.keepers().borrow().len() == 1).then_some(())).await;
    assert!(lives(pid) && limitations.borrow().is_empty());
    assert_eq!(node.run(&host.script("next", "exit 7")).await, (Some(7), None));
    assert_eq!(node.count(|event| matches!(event, ProcessEvent::KeeperLost | ProcessEvent::Lost { .. })), 0);
}

#[tokio::test]
async fn an_empty_older_keeper_is_replaced_in_its_own_directory() {
    let host = Host::new();
    let older = Older(host.start_keeper(&["--speak-at-most", "8"]));
    host.listens().await;
    let _node = host.node().await;
    older.exits().await;
    assert_eq!(keepers_of(host.layout.root()), [host.keeper_pid().unwrap()]);
}

#[tokio::test]
async fn three_keepers_outlive_their_node_and_shut_down_together() {
    let mut host = Host::new();
    let plans = ["first", "second", "third"].map(|name| host.script(name, "exec sleep 600"));
    let _first = Older::holding(&host, 0, OF_0_4, &plans[0]).await;
    let _second = Older::holding(&host, 1, OF_0_12, &plans[1]).await;
    let mut node = host.node().await;
    node.launch(&plans[2]).await;
    let keepers = keepers_of(host.layout.root());
    node.vanish().await;

    let mut node = host.node().await;
    assert_eq!((keepers.len(), node.held.len()), (3, 3));
    assert_eq!(*node.client.keepers().borrow(), keepers);
    node.client.shutdown(SHUTDOWN_GRACE_MAX).await;
    for plan in &plans {
        assert_eq!(node.exit(plan).await.signal, Some(libc::SIGTERM));
    }
    assert!(!narun_exec::keeper::lives(host.layout.root()));
}

#[tokio::test]
async fn a_killed_keeper_takes_only_its_own_runs_along() {
    let mut host = Host::new();
    let [old, first, second] = ["old", "first", "second"].map(|name| host.script(name, "sleep 600; true"));
    let older = Older::holding(&host, 0, OF_0_12, &old).await;
    let mut node = host.node().await;
    let (old_pid, first_pid) = (node.held[0].pid.cast_signed(), node.launch(&first).await);

    kill(keepers_of(host.layout.root())[1]);
    node.when(|event| (*event == ProcessEvent::Lost { run: first.run }).then_some(())).await;
    let second_pid = node.launch(&second).await;
    assert!(lives(old_pid) && !lives(first_pid));

    kill(older.pid());
    node.when(|event| (*event == ProcessEvent::Lost { run: old.run }).then_some(())).await;
    assert!(lives(second_pid) && !lives(old_pid));
    assert_eq!(node.count(|event| matches!(event, ProcessEvent::KeeperLost | ProcessEvent::Lost { .. })), 2);
}

#[tokio::test]
async fn the_leftovers_of_every_dead_keeper_are_killed_when_the_node_starts() {
    let mut host = Host::new();
    let plan = host.script("old", "sleep 600 & echo up; wait");
    let older = Older::holding(&host, 1, OF_0_12, &plan).await;
    eventually("its child", || (host.text(&plan, Stream::Stdout) == ["up"]).then_some(())).await;
    let is_left = || {
        let mut processes = std::fs::read_dir("/proc").unwrap().flatten();
        processes.any(|process| process.path().join("cwd").read_link().is_ok_and(|cwd| cwd == plan.work_dir))
    };
    assert!(is_left());
    drop(older);
    assert_eq!(host.node().await.held, []);
    assert!(!is_left());
}

#[tokio::test]
async fn a_socket_stays_open_when_its_service_moves_to_the_current_keeper() {
    let mut host = Host::new();
    let port = free_port();
    let [old, new] = [(); 2].map(|()| LaunchPlan { sockets: socket_on(port), ..host.script("web", "exec sleep 600") });
    let older = Older::holding(&host, 0, OF_0_12, &old).await;
    let mut node = host.node().await;
    assert_eq!((node.held.len(), node.client.limitations().borrow().len()), (1, 0));
    // The keeper that replaces the current one gets the socket too.
    let bystander = host.script("bystander", "exec sleep 600");
    node.launch(&bystander).await;
    kill(keepers_of(host.layout.root())[1]);
    node.when(|event| (*event == ProcessEvent::Lost { run: bystander.run }).then_some(())).await;
    node.run(&host.script("bystander", "")).await;

    stop(&mut node, &old).await;
    older.exits().await;
    TcpStream::connect(("127.0.0.1", port)).expect("connections wait for the next instance");
    node.launch(&new).await;
    stop(&mut node, &new).await;
    node.client.keep_sockets(Vec::new());
    eventually("the socket to be closed", || TcpListener::bind(("127.0.0.1", port)).ok()).await;
}

#[tokio::test]
async fn a_port_that_an_instance_of_an_older_keeper_has_bound_does_not_block_its_successor() {
    let mut host = Host::new();
    let port = free_port();
    let server = format!("import socket, time\ns = socket.create_server(('127.0.0.1', {port}))\ntime.sleep(600)\n");
    let binary = host.file("web", &server);
    let old = LaunchPlan { interpreter: Some("python3".to_owned()), ..host.plan("web", binary) };
    let _older = Older::holding(&host, 0, OF_0_4, &old).await;
    eventually("the port to be bound", || TcpStream::connect(("127.0.0.1", port)).ok()).await;
    let mut node = host.node().await;
    let successor = LaunchPlan { sockets: socket_on(port), ..host.script("web", "") };
    assert_eq!(check(&mut node, successor, None).await, None);
}

#[tokio::test]
async fn overlapping_runs_under_two_keepers_share_one_log() {
    let mut host = Host::new();
    let script =
        |name| format!("trap 'echo {name} stops; exit' TERM; echo {name} starts; touch {name}; sleep 600 & wait");
    let [old, new] = ["old", "new"].map(|name| host.script("web", &script(name)));
    let _older = Older::holding(&host, 0, OF_0_12, &old).await;
    let mut node = host.node().await;
    node.run(&host.script("web", "echo brief")).await;
    node.launch(&new).await;
    eventually("both", || ["old", "new"].iter().all(|name| new.work_dir.join(name).exists()).then_some(())).await;
    stop(&mut node, &old).await;
    stop(&mut node, &new).await;

    let lines: Vec<_> =
        host.log(&new).into_iter().map(|line| (line.seq, String::from_utf8(line.bytes).unwrap())).collect();
    let expected = (1..).zip(["old starts", "old stops", "brief", "new starts", "new stops"].map(str::to_owned));
    assert_eq!(lines, expected.collect::<Vec<_>>());
}

/// Reruns the tests of this file as a user who cannot write to any cgroup.
#[test]
fn older_keepers_work_for_an_unprivileged_user() {
    host::again_unprivileged(
        "older_keeper::",
        "older_keeper::a_socket_stays_open_when_its_service_moves_to_the_current_keeper",
    );
}
