//! Tests of the cron routes against a fake ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use narun_client::wire::LogEvent;
use narun_client::wire::cron::{HistoryWanted, RunNow};
use narun_client::wire::states::CronStatus;
use narun_core::ids::{NodeKey, RunId};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{NodeStatus, View};
use narun_ledger::command::Command;
use narun_ledger::question::{Account, LedgerStatus, Question};
use narun_ledger::run::{Run, RunStatus};

use crate::testing::cron::*;
use crate::testing::{Api, followed, keys, name, node, refused, revised, view};

fn idle(_: &Request) -> Result<Response, Refusal> {
    Ok(Response::OwnRuns(Vec::new()))
}

async fn started(view: View, held: Held) -> (Api, Arc<FakeLedger>) {
    let ledger = FakeLedger::holding(held);
    (Api::start_with(view, revised, ledger.clone()).await, ledger)
}

fn everything() -> HistoryWanted {
    HistoryWanted::default()
}

#[tokio::test]
async fn a_history_has_runs_and_gaps_newest_first() {
    let (api, _) = started(with_cron(""), held()).await;
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    let rows: Vec<_> = found.rows.iter().map(|row| (row.status.as_str(), row.count)).collect();
    assert_eq!(rows, [("missed", 3), ("success", 1)]);
    assert_eq!(found.rows[1].node.as_deref(), Some("n1"));
    assert_eq!((found.jobs[0].holder.as_deref(), found.jobs[0].known), (Some("n1"), true));
    assert_eq!(found.barred.iter().map(|barred| barred.node.as_str()).collect::<Vec<_>>(), ["n2"], "it is down");
    let one = HistoryWanted { limit: Some(1), node: None };
    assert_eq!(api.client.cron_history("nightly", &one).await.unwrap().rows.len(), 1);
}

#[tokio::test]
async fn the_keys_around_cron_are_a_contract() {
    let (api, _) = started(with_cron(""), held()).await;
    let get = async |path: &str| api.raw(&format!("GET {path} HTTP/1.0\r\nhost: n\r\n\r\n")).await.1;
    let history: Value = get("/v1/cron/nightly/history").await;
    assert_eq!(keys(&history), ["service", "jobs", "rows", "barred", "only_node"]);
    assert_eq!(history["only_node"], Value::Null);
    assert_eq!(
        keys(&history["jobs"][0]),
        ["node", "known", "holder", "decided_until", "last_success", "asked", "as_of"]
    );
    assert_eq!(keys(&history["barred"][0]), ["node", "reason"]);
    assert_eq!(
        keys(&history["rows"][0]).join(" "),
        "run_id scheduled_at started_at ended_at status state exit_code attempts error attempts_max node trigger count \
         last_scheduled_at revision request"
    );
    let ledger = get("/v1/ledger").await;
    assert_eq!(keys(&ledger), ["voters", "learners", "leader", "quorum", "in_reach", "fires", "why"]);
    assert_eq!(keys(&ledger["voters"][0]), ["node", "status"]);
    assert_eq!(get("/v1/status").await["cron_fires"], true);
}

#[tokio::test]
async fn a_history_that_may_be_old_says_how_old() {
    let mut held = held();
    held.accounts.get_mut(&cron_job(None)).unwrap().as_of = Some(Wall(5_000));
    let (api, _) = started(with_cron(""), held).await;
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    assert_eq!(found.jobs[0].as_of.as_deref(), Some("1970-01-01T00:00:05.000Z"));
}

#[tokio::test]
async fn with_nobody_in_reach_the_reason_is_named() {
    let nobody = || Arc::new(FakeLedger(Mutex::new(None)));
    let api = Api::start_with(with_cron("cronScope: node"), own, nobody()).await;
    let n2 = HistoryWanted { node: Some("n2".into()), limit: None };
    let words = refused(api.client.cron_history("nightly", &n2).await.unwrap_err());
    assert_eq!(words.code, "unavailable");
    assert!(words.message.contains("cannot read the history of `nightly`: no ledger voter has responded"), "{words:?}");
    let api = Api::start_with(with_cron(""), idle, nobody()).await;
    let words = refused(api.client.cron_history("gone", &everything()).await.unwrap_err());
    assert!(
        words.message.contains("cannot read the history of `gone`: no ledger voter"),
        "the ledger may know it: {words:?}"
    );
    let words = refused(api.client.cron_run("nightly", &RunNow::default()).await.unwrap_err());
    assert!(words.message.contains("cannot request a run of `nightly`: no ledger voter"), "{words:?}");
    let status = api.client.status().await.unwrap();
    assert!(!status.cron_fires && status.ledger.why.is_some());
}

#[tokio::test]
async fn an_isolated_node_lists_its_own_runs_with_a_notice() {
    for fields in ["", "cronScope: node"] {
        let ledger = Arc::new(FakeLedger(Mutex::new(None)));
        let api = Api::start_with(with_cron(fields), own, ledger).await;
        let found = api.client.cron_history("nightly", &everything()).await.unwrap();
        assert_eq!((found.only_node.as_deref(), found.jobs.len()), (Some("n1"), 0));
        let rows: Vec<_> = found.rows.iter().map(|row| (row.status.as_str(), row.trigger.as_str())).collect();
        assert_eq!(rows, [("running", ""), ("success", "slot")]);
        assert_eq!(found.rows[0].node.as_deref(), Some("n1"));
        assert_eq!(found.barred.iter().map(|barred| barred.node.as_str()).collect::<Vec<_>>(), ["n2"]);
        assert!(matches!(&api.asked()[..], [Request::OwnRuns { cron }] if *cron == name("nightly")));
        let one = HistoryWanted { limit: Some(1), node: None };
        assert_eq!(api.client.cron_history("nightly", &one).await.unwrap().rows.len(), 1);
    }
    let ledger = Arc::new(FakeLedger(Mutex::new(None)));
    let api = Api::start_with(view(), own, ledger).await;
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    assert_eq!(found.rows.len(), 2, "its spec is deleted, and its runs are known");
}

#[tokio::test]
async fn following_a_cron_run_ends_with_its_last_attempt() {
    let open = Run { id: RunId([0xef; 16]), is_started: true, ..run(300) };
    let mut held = held();
    held.accounts.get_mut(&cron_job(None)).unwrap().runs.push(open);
    let (api, ledger) = started(with_cron(""), held).await;
    let end = async {
        // Let the handler poll the run once before it finishes.
        while !ledger.asked().iter().any(|question| matches!(question, Question::History { .. })) {
            tokio::task::yield_now().await;
        }
        let mut held = ledger.0.lock();
        let account = held.as_mut().unwrap().accounts.get_mut(&cron_job(None)).unwrap();
        account.runs.last_mut().unwrap().end = Some(ended(RunStatus::Success, Some(0)));
    };
    let (events, ()) = tokio::join!(followed(&api, "efef"), end);
    assert_eq!(events, [LogEvent::Live, LogEvent::End]);
    // Also accept an attempt ID, which older versions displayed.
    let attempt = format!("{}00000009", "ef".repeat(12));
    assert_eq!(followed(&api, &attempt).await, [LogEvent::Live, LogEvent::End]);
}

#[tokio::test]
async fn each_node_has_its_own_series_under_that_scope() {
    let on = |node: NodeKey| {
        let run = Run { node: Some(node), ..account().runs[0].clone() };
        (cron_job(Some(node)), Account { runs: vec![run], holder: Some(node), ..account() })
    };
    let each = || Held { accounts: BTreeMap::from([on(N1), on(N2)]), ..held() };
    let (api, ledger) = started(with_cron("cronScope: node"), each()).await;
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    assert_eq!((found.jobs.len(), found.rows.len()), (2, 4));
    assert_eq!(found.rows[0].node.as_deref(), Some("n1"), "a gap is that of its node");
    let n2 = HistoryWanted { node: Some("n2".into()), limit: None };
    let found = api.client.cron_history("nightly", &n2).await.unwrap();
    assert!(found.rows.iter().all(|row| row.node.as_deref() == Some("n2")), "{found:?}");

    ledger.asked();
    let words = refused(api.client.cron_run("nightly", &RunNow::default()).await.unwrap_err());
    assert!(words.message.contains("`cronScope: node`") && words.hint.unwrap().contains("--node"));
    assert!(ledger.asked().is_empty());
    api.client.cron_run("nightly", &RunNow { node: Some("n2".into()) }).await.unwrap();
    let asked = ledger.asked();
    assert!(
        matches!(&asked[..], [Question::Propose(Command::RequestRun { cron_job: asked, .. })] if *asked == cron_job(Some(N2)))
    );
}

#[tokio::test]
async fn a_run_is_asked_for_once_however_often_the_answer_is_lost() {
    let outcome = Some(ended(RunStatus::Success, Some(0)));
    let (api, ledger) = started(with_cron(""), Held { outcome, lost: 2, ..held() }).await;
    let asked = api.client.cron_run("nightly", &RunNow::default()).await.unwrap();
    assert_eq!(ledger.asked().len(), 3);
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    let mine: Vec<_> = found.rows.iter().filter(|row| row.request.as_ref() == Some(&asked.request)).collect();
    assert!(matches!(&mine[..], [row] if row.trigger == "asked" && row.status == CronStatus::Success), "{mine:?}");

    let (api, _) = started(with_cron(""), Held { lost: 9, ..held() }).await;
    let words = refused(api.client.cron_run("nightly", &RunNow::default()).await.unwrap_err());
    assert_eq!(words.code, "timed_out");
}

#[tokio::test]
async fn what_cannot_be_run_or_told_is_refused_by_name() {
    let (api, ledger) = started(with_cron(""), Held { accounts: BTreeMap::new(), ..held() }).await;
    let run = RunNow::default();
    let words = refused(api.client.cron_run("nightly", &run).await.unwrap_err());
    assert!(words.message.contains("no node holds its lease") && words.hint.unwrap().contains("narun why nightly"));
    ledger.asked();
    let on_a_node = RunNow { node: Some("n1".into()) };
    for (service, run, code, told) in [
        ("web", &run, "invalid", "`web` is a service"),
        ("nihgtly", &run, "not_found", "no service `nihgtly`"),
        ("nightly", &on_a_node, "invalid", "`cronScope: cluster`"),
        ("nightly", &RunNow { node: Some("n7".into()) }, "not_found", "no node `n7`"),
    ] {
        let words = refused(api.client.cron_run(service, run).await.unwrap_err());
        assert_eq!(words.code, code);
        assert!(words.message.contains(told), "{words:?}");
    }
    assert!(ledger.asked().is_empty(), "the ledger is not troubled with it");
    let words = refused(api.client.cron_history("web", &everything()).await.unwrap_err());
    assert!(words.message.contains("`web` is a service"));
    assert!(refused(api.client.cron_history("gone", &everything()).await.unwrap_err()).code == "not_found");
    let idle = api.client.cron_history("nightly", &everything()).await.unwrap();
    assert_eq!((idle.jobs[0].known, idle.rows.len()), (false, 0));
}

#[tokio::test]
async fn deleted_schedules_are_listed_while_the_ledger_has_them() {
    let (api, _) = started(view(), held()).await;
    let found = api.client.cron_history("nightly", &everything()).await.unwrap();
    assert_eq!((found.rows.len(), found.barred.len()), (2, 0));
}

#[tokio::test]
async fn pause_and_resume_reach_the_engine() {
    let (api, _) = started(with_cron(""), held()).await;
    let answer = api.client.cron_pause("nightly").await.unwrap();
    assert_eq!((answer.service.as_str(), answer.changed), ("nightly", true));
    api.client.cron_resume("nightly").await.unwrap();
    let asked = api.asked();
    assert!(
        matches!(&asked[..], [Request::Suspend { suspended: true, .. }, Request::Suspend { suspended: false, .. }]),
        "{asked:?}"
    );
}

#[tokio::test]
async fn a_paused_spec_says_so_wherever_it_is_shown() {
    let (api, _) = started(with_cron("suspend: true"), held()).await;
    assert!(api.client.service("nightly").await.unwrap().revision.suspended);
    let status = api.client.status().await.unwrap();
    assert!(status.services.iter().any(|count| count.service == "nightly" && count.stopped));
    assert!(!api.client.service("web").await.unwrap().revision.suspended);
}

#[tokio::test]
async fn a_node_that_does_not_vote_asks_how_the_ledger_stands() {
    let standing =
        LedgerStatus { voters: vec![N1, N2], learners: vec![N2], leader: Some(N1), ..LedgerStatus::default() };
    let (api, ledger) = started(with_cron(""), Held { standing, ..held() }).await;
    let found = api.client.ledger().await.unwrap();
    assert_eq!(ledger.asked(), [Question::Status]);
    assert_eq!((found.quorum, found.in_reach, found.fires), (2, 1, false));
    assert_eq!((found.leader.as_deref(), found.learners), (Some("n1"), vec!["n2".to_owned()]));
    assert_eq!(node("n2", NodeStatus::Down).key, N2);
}
