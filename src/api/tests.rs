//! Tests of the API over a real socket, with a fake engine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use narun_client::wire::states::WaitOutcome;
use narun_client::wire::{self, LogEvent};
use narun_client::{Client, ClientError};
use narun_core::ids::{BlobHash, ClusterId, NodeKey};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::ticket::Ticket;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{InstanceState, InstanceView, RevisionStatus, RevisionView};
use narun_ledger::question::{Answer as LedgerAnswer, LedgerStatus, Question};
use narun_node::handle::NodeHandle;

use crate::backends::LedgerBackend;
use crate::testing::*;

#[tokio::test]
async fn the_keys_of_the_api_are_a_contract() {
    let api = Api::start(view(), revised).await;
    let get = async |path: &str| api.raw(&format!("GET {path} HTTP/1.0\r\nhost: n\r\n\r\n")).await.1;
    assert_eq!(keys(&get("/v1/version").await), ["version", "api"]);
    assert_eq!(
        keys(&get("/v1/status").await),
        [
            "node",
            "key",
            "cluster",
            "boot",
            "version",
            "nodes",
            "services",
            "leftover_runs",
            "problems",
            "cron_fires",
            "network",
            "ledger"
        ]
    );
    assert_eq!(
        keys(&get("/v1/status").await["services"][0]),
        ["service", "mode", "stopped", "desired", "running", "ready"]
    );
    let status = get("/v1/status").await;
    assert_eq!(status["network"], serde_json::json!({"handshakes_failed": 3}), "what never happened is left out");
    let newer = &status["problems"][0];
    assert_eq!((&newer["subject"], &newer["hint"]), (&"n2".into(), &"upgrade narun on this node".into()));
    assert_eq!(
        keys(&get("/v1/nodes").await[0]["capacity"]),
        ["cores", "memory_bytes", "kernel", "landlock_abi", "cgroup", "cgroup_controllers", "is_root"]
    );
    assert_eq!(
        keys(&get("/v1/nodes").await[0]),
        [
            "name",
            "key",
            "status",
            "since",
            "is_me",
            "os",
            "arch",
            "version",
            "addresses",
            "labels",
            "joined_at",
            "started_at",
            "instances",
            "role",
            "capacity",
            "drain",
            "set_addresses",
            "http",
            "ingress_http",
            "ingress_https",
            "tunnel_port"
        ]
    );
    let service = get("/v1/services/web").await;
    assert_eq!(keys(&service), ["service", "revision", "placements", "instances"]);
    assert_eq!(
        keys(&service["revision"]),
        [
            "revision",
            "id",
            "status",
            "tag",
            "description",
            "mode",
            "cron_schedule",
            "stopped",
            "cause",
            "author",
            "by",
            "commit",
            "at",
            "images",
            "spec",
            "suspended",
            "released",
            "reason",
            "like",
            "health",
            "failure"
        ]
    );
    assert_eq!(
        keys(&service["placements"][0]),
        ["node", "node_status", "node_platform", "desired", "in_spec", "running", "instance_ids"]
    );
    assert_eq!(
        keys(&service["instances"][0]),
        [
            "instance",
            "service",
            "index",
            "node",
            "node_status",
            "state",
            "ready",
            "revision",
            "current",
            "wanted",
            "run",
            "pid",
            "started_at",
            "restarts",
            "exit",
            "error",
            "retry_at",
            "enforced",
            "tag",
            "unhealthy",
            "ports"
        ]
    );
    assert_eq!(
        keys(&get("/v1/images").await[0]),
        ["object_name", "size", "modified", "tag", "os", "arch", "digest", "nodes", "copies_wanted", "used_by"]
    );
    assert_eq!(keys(&get("/v1/tickets").await[0]), ["id", "expires", "uses_left", "role"]);
}

#[tokio::test]
async fn placements_show_what_is_wanted_what_runs_and_what_strays() {
    let api = Api::start(view(), revised).await;
    let service = api.client.service("web").await.unwrap();
    let rows: Vec<_> = service
        .placements
        .iter()
        .map(|row| {
            (
                row.node.as_deref().unwrap(),
                row.node_status.as_ref().map(|status| status.as_str()),
                row.desired,
                row.running,
                row.in_spec,
            )
        })
        .collect();
    assert_eq!(rows, [("n1", Some("alive"), 2, 1, true), ("n9", None, 1, 0, true), ("n2", Some("down"), 0, 1, false)]);
    assert_eq!(service.placements[2].instance_ids, ["web-5"]);
    assert_eq!(api.client.history("web").await.unwrap().iter().map(|r| r.revision).collect::<Vec<_>>(), [2, 1]);
}

#[tokio::test]
async fn an_instance_shows_the_tag_that_it_was_started_with() {
    let mut view = view();
    let current = revision(2, &WEB.replace("v1", "v2"));
    let past = RevisionView { status: RevisionStatus::Past, ..revision(1, WEB) };
    let service = Arc::make_mut(&mut Arc::make_mut(&mut view.services)[0]);
    (service.current, service.history) = (current.clone(), vec![current, past]);
    let old = |revision| InstanceView { revision, current: false, ..instance(1, "n1", InstanceState::Running) };
    view.instances = Arc::new(vec![instance(0, "n1", InstanceState::Running), old(1), old(0)]);
    let api = Api::start(view, revised).await;
    let found = api.client.service("web").await.unwrap();
    let tags: Vec<_> = found.instances.iter().map(|one| one.tag.as_deref()).collect();
    assert_eq!(tags, [Some("v2"), Some("v1"), None], "a revision that is not kept any more has none");
}

#[tokio::test]
async fn what_is_not_there_is_refused_with_the_name_that_was_meant() {
    let api = Api::start(view(), revised).await;
    let words = refused(api.client.service("wbe").await.unwrap_err());
    assert_eq!(words.code, "not_found");
    assert!(words.message.contains("`wbe`") && words.hint.unwrap().contains("`web`"));
    let words = refused(api.client.node("n").await.unwrap_err());
    assert_eq!(words.code, "not_found");
    let words = refused(api.client.service("../nodes").await.unwrap_err());
    assert_eq!(words.code, "not_found", "a name never becomes a step in a path");
}

#[tokio::test]
async fn every_refusal_of_the_engine_arrives_whole() {
    for code in [
        RefusalCode::NotFound,
        RefusalCode::Conflict,
        RefusalCode::Invalid,
        RefusalCode::Limit,
        RefusalCode::NotAllowed,
        RefusalCode::TimedOut,
        RefusalCode::Unavailable,
    ] {
        let status = crate::server::error::status(code);
        assert!(status.is_client_error() || status.is_server_error(), "{status}");
    }
    let api = Api::start(view(), |_| Err(Refusal::conflict("no").hint("try `x`"))).await;
    let words = refused(api.client.restart_service("web").await.unwrap_err());
    assert_eq!(
        (words.code.as_str(), words.message.as_str(), words.hint.as_deref()),
        ("conflict", "no", Some("try `x`"))
    );
    let (status, body) = api.raw("POST /v1/services/web/stop HTTP/1.0\r\nhost: n\r\n\r\n").await;
    assert_eq!(status, 409);
    assert_eq!(keys(&body), ["error"]);
    assert_eq!(keys(&body["error"]), ["code", "message", "hint"]);
}

#[tokio::test]
async fn requests_that_are_not_well_formed_get_our_own_error() {
    let api = Api::start(view(), revised).await;
    for (request, status) in [
        ("GET /v1/nothing HTTP/1.0\r\nhost: n\r\n\r\n", 404),
        ("PUT /v1/nodes HTTP/1.0\r\nhost: n\r\n\r\n", 405),
        ("POST /v1/services HTTP/1.0\r\nhost: n\r\ncontent-length: 3\r\n\r\n{x}", 400),
        ("POST /v1/services HTTP/1.0\r\nhost: n\r\ncontent-length: 2\r\n\r\n{}", 400),
        ("GET /v1/logs?tail=many HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("GET /v1/logs?instance=web HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("GET /v1/logs?stream=stdin HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("GET /v1/logs?run=xyz HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("GET /v1/services/web/wait HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("POST /v1/services/We%20b/stop HTTP/1.0\r\nhost: n\r\n\r\n", 400),
        ("GET /v1/blobs/zz HTTP/1.0\r\nhost: n\r\n\r\n", 400),
    ] {
        let (found, body) = api.raw(request).await;
        assert_eq!(found, status, "{request}");
        assert!(body["error"]["message"].is_string(), "{request}: {body}");
    }
    assert!(api.asked().is_empty(), "nothing of this reached the engine");
}

fn deploy_of(spec: &str, images: Vec<wire::ImageRef>) -> wire::Deploy {
    wire::Deploy {
        spec: spec.into(),
        images,
        acks: 1,
        timeout_ms: 1_000,
        dry_run: false,
        first_lines: [].into(),
        files: vec![],
        stopped: false,
        create: false,
        given: None,
    }
}

fn image_ref(content: &[u8]) -> wire::ImageRef {
    wire::ImageRef {
        os: "linux".into(),
        arch: "amd64".into(),
        hash: BlobHash::of(content).to_string(),
        size: content.len() as u64,
        file_name: "web".into(),
        release: None,
        container: None,
    }
}

fn pieces(content: Vec<io::Result<Bytes>>) -> BoxStream<'static, io::Result<Bytes>> {
    futures::stream::iter(content).boxed()
}

#[tokio::test]
async fn an_upload_and_a_deploy_reach_the_engine() {
    let api = Api::start(view(), revised).await;
    let words = refused(api.client.deploy(&deploy_of(WEB, vec![image_ref(b"nowhere")])).await.unwrap_err());
    assert_eq!(words.code, "not_found", "content that was not uploaded is missed: {}", words.message);

    let image = image_ref(b"web");
    assert_eq!(api.client.blob(BlobHash::of(b"web")).await.unwrap(), None);
    let content = pieces(vec![Ok(Bytes::from_static(b"w")), Ok(Bytes::from_static(b"eb"))]);
    let blob = api.client.upload(content).await.unwrap();
    assert_eq!((blob.hash.as_str(), blob.size), (image.hash.as_str(), 3));
    assert!(blob.no_program.unwrap().contains("text"), "the response says that this is not a program");
    assert_eq!(api.client.blob(BlobHash::of(b"web")).await.unwrap().unwrap().size, 3);

    let answer = api.client.deploy(&deploy_of(WEB, vec![image.clone()])).await.unwrap();
    assert_eq!((answer.service.as_str(), answer.revision, answer.changed), ("web", 2, true));
    let asked = api.asked();
    let [Request::Deploy(deploy)] = asked.as_slice() else { panic!("{asked:?}") };
    assert_eq!(deploy.spec.name.as_str(), "web");
    assert_eq!(deploy.images[0].hash, BlobHash::of(b"web"));
    assert_eq!(deploy.rules.given, Some(narun_spec::inherit::Given::in_file(WEB)));

    let wrong_size = wire::ImageRef { size: 4, ..image.clone() };
    let words = refused(api.client.deploy(&deploy_of(WEB, vec![wrong_size])).await.unwrap_err());
    assert_eq!(words.code, "invalid");
}

#[tokio::test]
async fn the_node_checks_a_deploy_again() {
    let api = Api::start(view(), revised).await;
    let words = refused(api.client.deploy(&deploy_of("name: We b\ntag: v1\n", vec![])).await.unwrap_err());
    assert_eq!(words.code, "invalid");
    assert!(words.message.contains("name"), "{}", words.message);
    let twice = vec![image_ref(b"a"), wire::ImageRef { file_name: "other".into(), ..image_ref(b"b") }];
    let words = refused(api.client.deploy(&deploy_of(WEB, twice)).await.unwrap_err());
    assert!(words.message.contains("`web` and `other`") && words.message.contains("linux/amd64"), "{}", words.message);
    let no_acks = wire::Deploy { acks: 0, ..deploy_of(WEB, vec![]) };
    assert_eq!(refused(api.client.deploy(&no_acks).await.unwrap_err()).code, "invalid");
    assert!(api.asked().is_empty());

    let dry = wire::Deploy { dry_run: true, ..deploy_of(WEB, vec![image_ref(b"not uploaded")]) };
    api.client.deploy(&dry).await.unwrap();
    assert!(matches!(api.asked().as_slice(), [Request::Deploy(deploy)] if deploy.dry_run));
}

#[tokio::test]
async fn an_upload_that_breaks_leaves_nothing() {
    let api = Api::start(view(), revised).await;
    let content = pieces(vec![Ok(Bytes::from_static(b"half")), Err(io::Error::other("cable cut"))]);
    api.client.upload(content).await.unwrap_err();
    assert_eq!(api.client.blob(BlobHash::of(b"half")).await.unwrap(), None);
}

#[tokio::test]
async fn a_full_disk_is_reported_even_while_the_client_still_writes() {
    let api = Api::start(view(), revised).await;
    let piece = Bytes::from(vec![7; 256 * 1024]);
    let content = pieces((0..64).map(|_| Ok(piece.clone())).collect());
    let words = refused(api.client.upload(content).await.unwrap_err());
    assert!(words.message.contains("no space left"), "{}", words.message);
}

#[tokio::test]
async fn changes_are_handed_on_as_asked() {
    let api = Api::start(view(), revised).await;
    api.client.scale("web", &wire::Scale { replicas: 3, node: Some("n1".into()) }).await.unwrap();
    api.client.stop_service("web").await.unwrap();
    api.client.start_service("web").await.unwrap();
    api.client.restart_service("web").await.unwrap();
    api.client.reload_service("web").await.unwrap();
    let asked = api.asked();
    assert!(
        matches!(
            asked.as_slice(),
            [
                Request::Scale { replicas: 3, node: Some(_), .. },
                Request::Stop { .. },
                Request::Start { .. },
                Request::Restart { .. },
                Request::Reload { .. }
            ]
        ),
        "{asked:?}"
    );
    let api = Api::start(view(), |_| Ok(Response::Deleted { existed: false })).await;
    assert!(!api.client.delete("gone", false).await.unwrap().existed);
}

#[tokio::test]
async fn a_ticket_is_made_with_a_fresh_secret_each_time() {
    let api = Api::start(view(), |request| {
        let Request::CreateTicket { ttl, uses, secret, .. } = request else {
            return Ok(Response::Revoked);
        };
        if *ttl > Duration::from_secs(60) || *uses == 0 {
            return Err(Refusal::limit("that is the engine's to say"));
        }
        let (cluster, maker, addresses) = (ClusterId([1; 32]), NodeKey([2; 32]), vec!["127.0.0.1:7470".to_owned()]);
        Ok(Response::Ticket(Ticket { cluster, maker, addresses, secret: *secret, expires: Wall(5_000), uses: *uses }))
    })
    .await;
    let new = wire::NewTicket { ttl_seconds: 60, uses: 2, role: None };
    let first = api.client.create_ticket(&new).await.unwrap();
    let second = api.client.create_ticket(&new).await.unwrap();
    assert_eq!(first.ticket.parse::<Ticket>().unwrap().id(), first.id);
    assert_ne!(first.ticket, second.ticket);
    assert_eq!((first.uses, first.expires.as_str()), (2, "1970-01-01T00:00:05.000Z"));
    api.asked();
    api.client.revoke_ticket(&first.id).await.unwrap();
    api.client.revoke_ticket(&first.ticket).await.unwrap();
    let asked = api.asked();
    let by_id = |request: &Request| matches!(request, Request::RevokeTicket { ticket } if *ticket == first.id);
    assert!(asked.len() == 2 && asked.iter().all(by_id), "it is known by both: {asked:?}");
    let new = |ttl_seconds, uses| wire::NewTicket { ttl_seconds, uses, role: None };
    for wrong in [new(u64::MAX, 1), new(60, 0)] {
        let words = refused(api.client.create_ticket(&wrong).await.unwrap_err());
        assert_eq!((words.code.as_str(), words.message.as_str()), ("limit", "that is the engine's to say"));
    }
}

#[tokio::test]
async fn waiting_ends_when_all_is_in_place() {
    let api = Api::start(view(), revised).await;
    let soon = wire::WaitFor { revision: 2, id: None, timeout_ms: 10 };
    let waited = api.client.wait("web", &soon).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.desired, waited.ready), ("waiting", 3, 1));
    let reasons = waited.reasons.join("\n");
    for missing in ["web-1", "exit code 1", "`n9`", "1 of 2 copies of `web-v1-linux-amd64`"] {
        assert!(reasons.contains(missing), "{missing} is not told in {reasons}");
    }

    let mut scaled_down = settled();
    let surplus = InstanceView { wanted: false, ..instance(2, "n1", InstanceState::Stopping) };
    Arc::make_mut(&mut scaled_down.instances).push(surplus);
    api.view.send_replace(Arc::new(scaled_down));
    let waited = api.client.wait("web", &soon).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.ready), ("waiting", 2));
    assert_eq!(waited.reasons, ["instance `web-2` on node `n1` has not exited"]);

    let long = wire::WaitFor { revision: 2, id: None, timeout_ms: 20_000 };
    let (waited, ()) = tokio::join!(api.client.wait("web", &long), async {
        tokio::task::yield_now().await;
        api.view.send_replace(Arc::new(settled()));
    });
    let waited = waited.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.desired, waited.ready), ("done", 2, 2));
}

#[tokio::test]
async fn waiting_fails_at_once_with_the_instances_own_error() {
    let mut view = settled();
    let hopeless = InstanceView { error: Some("exit code 7".into()), ..instance(1, "n1", InstanceState::CrashLoop) };
    Arc::make_mut(&mut view.instances)[1] = hopeless;
    let api = Api::start(view, revised).await;
    let waited = api.client.wait("web", &wire::WaitFor { revision: 2, id: None, timeout_ms: 20_000 }).await.unwrap();
    assert_eq!(waited.outcome, WaitOutcome::Failed);
    assert_eq!(waited.reasons, ["instance `web-1` on node `n1` is crash-loop: exit code 7"]);

    let mut view = settled();
    let finished = |ready| InstanceView { ready, ..instance(1, "n1", InstanceState::Finished) };
    Arc::make_mut(&mut view.instances)[1] = finished(true);
    api.view.send_replace(Arc::new(view.clone()));
    let waited = api.client.wait("web", &wire::WaitFor { revision: 2, id: None, timeout_ms: 20_000 }).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.ready), ("done", 2), "what has ended well is as good as what is up");
    Arc::make_mut(&mut view.instances)[1] =
        InstanceView { error: Some("exited with code 3".into()), ..finished(false) };
    api.view.send_replace(Arc::new(view));
    let waited = api.client.wait("web", &wire::WaitFor { revision: 2, id: None, timeout_ms: 20_000 }).await.unwrap();
    assert_eq!(waited.reasons, ["instance `web-1` on node `n1` is finished: exited with code 3"]);

    let waited = api.client.wait("web", &wire::WaitFor { revision: 1, id: None, timeout_ms: 20_000 }).await.unwrap();
    assert_eq!(waited.outcome, WaitOutcome::Failed, "another revision took its place");
    let waited = api.client.wait("gone", &wire::WaitFor { revision: 1, id: None, timeout_ms: 20_000 }).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.reasons[0].as_str()), ("failed", "service `gone` was deleted"));
}

#[tokio::test]
async fn what_runs_once_is_waited_for_to_its_end() {
    let once = |state: InstanceState, ready: bool| {
        let mut view = settled();
        let service = Arc::make_mut(&mut Arc::make_mut(&mut view.services)[0]);
        service.current = revision(2, &format!("{WEB}restart: never\n"));
        let error = (state == InstanceState::Finished && !ready).then(|| "exited with code 3".to_owned());
        let last = InstanceView { ready, error, ..instance(1, "n1", state) };
        let first = InstanceView { ready: true, ..instance(0, "n1", InstanceState::Finished) };
        view.instances = Arc::new(vec![first, last]);
        view
    };
    let api = Api::start(once(InstanceState::Running, true), revised).await;
    let waited = api.client.wait("web", &wire::WaitFor { revision: 2, id: None, timeout_ms: 10 }).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.ready, waited.running), ("waiting", 1, Some(1)));
    assert_eq!(waited.reasons, ["instance `web-1` on node `n1` is running"]);
    let long = wire::WaitFor { revision: 2, id: None, timeout_ms: 20_000 };
    api.view.send_replace(Arc::new(once(InstanceState::Finished, false)));
    let waited = api.client.wait("web", &long).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.running), ("failed", Some(0)));
    assert_eq!(waited.reasons, ["instance `web-1` on node `n1` is finished: exited with code 3"]);
    api.view.send_replace(Arc::new(once(InstanceState::Finished, true)));
    let waited = api.client.wait("web", &long).await.unwrap();
    assert_eq!((waited.outcome.as_str(), waited.ready), ("done", 2));
}

#[tokio::test]
async fn a_slow_answer_is_reported_once_with_what_it_waits_for() {
    static TOLD: Mutex<Vec<String>> = Mutex::new(Vec::new());
    /// A ledger that is slow to respond.
    struct Slow;
    impl LedgerBackend for Slow {
        fn ask(&self, _: Question) -> BoxFuture<'_, LedgerAnswer> {
            async {
                tokio::time::sleep(Duration::from_millis(1_200)).await;
                LedgerAnswer::NotLeader { leader: None }
            }
            .boxed()
        }

        fn standing(&self) -> LedgerStatus {
            LedgerStatus::default()
        }
    }
    let api = Api::start_with(view(), revised, Arc::new(Slow)).await;
    let client = api.client.clone().telling(|text| TOLD.lock().push(text.to_owned()));
    client.services().await.unwrap();
    assert!(TOLD.lock().is_empty(), "it was fast");
    client.ledger().await.unwrap();
    client.ledger().await.unwrap();
    assert_eq!(*TOLD.lock(), ["waiting for the ledger's voters"]);
}

#[tokio::test]
async fn lines_arrive_as_they_were_written() {
    let api = Api::start(view(), revised).await;
    let asked =
        wire::Logs { app: Some("web".into()), grep: Some("a&b=c ü".into()), tail: Some(9), ..Default::default() };
    let events: Vec<_> = api.client.logs(&asked).await.unwrap().map(Result::unwrap).collect().await;
    let [
        LogEvent::Line(text),
        LogEvent::Line(bytes),
        LogEvent::Missed { lines: 3, .. },
        LogEvent::Notice { .. },
        LogEvent::End,
    ] = events.as_slice()
    else {
        panic!("{events:?}")
    };
    assert_eq!((text.timestamp.as_str(), text.message.as_str()), ("2023-11-14T22:13:20.123456789Z", "hello"));
    assert_eq!((text.instance_id.as_str(), text.app_name.as_str(), text.node_id.as_str()), ("web-0", "web", "n1"));
    assert_eq!(text.message_base64, None);
    assert_eq!(bytes.message_base64.as_deref(), Some("//4="));
    let queries = api.queries.lock();
    assert_eq!(queries[0].grep.as_deref(), Some("a&b=c ü"));
    assert_eq!(queries[0].tail, Some(9));
}

#[tokio::test]
async fn usage_of_a_service_comes_from_all_nodes() {
    let api = Api::start(view(), revised).await;
    let found = api.client.usage("web").await.unwrap();
    let one = &found.instances[0];
    assert_eq!((one.instance.as_str(), one.node.as_str(), one.run.as_str()), ("web-0", "n1", &*"ab".repeat(16)));
    assert_eq!((one.memory, one.cpu_us, one.pids), (Some(1 << 20), Some(7), None));
    assert_eq!(one.cpu_pressure, Some(wire::Pressure { some_percent: 12.34, full_percent: 0.5 }));
    assert_eq!(found.silent, [wire::Silent { node: "n2".into(), reason: "it is down".into() }]);
    let error = api.client.usage("wbe").await.unwrap_err();
    assert!(error.is_not_found(), "{error}");
}

#[tokio::test]
async fn lines_of_an_unknown_service_come_with_a_word() {
    let api = Api::start(view(), revised).await;
    let asked = wire::Logs { app: Some("gone".into()), ..Default::default() };
    let mut events = api.client.logs(&asked).await.unwrap();
    let first = events.next().await.unwrap().unwrap();
    assert!(matches!(&first, LogEvent::Notice { message } if message.contains("`gone`")), "{first:?}");
}

#[tokio::test]
async fn a_followed_line_is_not_held_back() {
    let api = Api::start(view(), revised).await;
    let asked = wire::Logs { follow: true, ..Default::default() };
    let mut events = api.client.logs(&asked).await.unwrap();
    for _ in 0..4 {
        tokio::time::timeout(Duration::from_secs(20), events.next()).await.unwrap().unwrap().unwrap();
    }
}

#[tokio::test]
async fn following_a_run_ends_with_it() {
    // `web-0` and `web-1` were started as `cdcd…`.
    let api = Api::start(settled(), revised).await;
    let over = async {
        let asked = wire::Logs { run: Some("cdcd".into()), follow: true, ..Default::default() };
        let mut events = api.client.logs(&asked).await.unwrap();
        assert_eq!(events.next().await.unwrap().unwrap(), LogEvent::Live);
        assert!(events.next().now_or_never().is_none(), "it runs");
        let mut view = settled();
        view.instances = Arc::new(vec![instance(0, "n1", InstanceState::Finished)]);
        api.view.send_replace(Arc::new(view));
        events.map(Result::unwrap).collect::<Vec<_>>().await
    };
    let rest = tokio::time::timeout(Duration::from_secs(20), over).await.expect("it does not end with the run");
    assert_eq!(rest, [LogEvent::End]);

    let events = followed(&api, "ab").await;
    assert!(matches!(&events[..], [LogEvent::Line(_), .., LogEvent::Live, LogEvent::End]), "long over: {events:?}");
    let events = followed(&api, "77").await;
    let [LogEvent::Live, LogEvent::Notice { message }, LogEvent::End] = &events[..] else { panic!("{events:?}") };
    assert!(message.contains("no run `77`"), "{message}");
}

#[tokio::test]
async fn a_stream_without_end_does_not_hold_up_the_end() {
    let mut api = Api::start(view(), revised).await;
    let asked = wire::Logs { follow: true, ..Default::default() };
    let mut events = api.client.logs(&asked).await.unwrap();
    events.next().await.unwrap().unwrap();
    api.end();
    let serving = &mut api.serving;
    tokio::time::timeout(Duration::from_secs(20), serving).await.expect("the API does not end").unwrap().unwrap();
    assert!(matches!(api.client.version().await, Err(ClientError::NoNode { .. })));
}

#[tokio::test]
async fn the_word_to_stop_reaches_the_node() {
    let mut api = Api::start(view(), revised).await;
    api.client.stop().await.unwrap();
    api.client.stop().await.unwrap();
    assert_eq!(api.stopped.recv().await, Some(()));
}

#[tokio::test]
async fn without_a_node_the_socket_is_named() {
    let client = Client::new("/nonexistent/narun.sock", Duration::from_secs(1));
    let error = client.status().await.unwrap_err();
    assert!(matches!(error, ClientError::NoNode { .. }));
    assert!(error.to_string().contains("/nonexistent/narun.sock"), "{error}");
}

#[tokio::test]
async fn an_engine_that_is_gone_is_unavailable() {
    let (commands, inbox) = mpsc::channel(1);
    drop(inbox);
    let (_view, shown) = watch::channel(Arc::new(view()));
    let handle = NodeHandle::new(commands, shown);
    let refusal = handle.request(Request::Stop { service: name("web") }).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Unavailable);
}
