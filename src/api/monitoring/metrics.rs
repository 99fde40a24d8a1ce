//! Prometheus metrics for this node's instances, runs and network, and for the cluster. Wiring.
//!
//! A node reports only its own activity, so sums over all nodes are correct. Cluster-wide values, such as a service's
//! desired instances, are reported by every node; aggregate them with `max`. Label values are names of services,
//! schedules, queues, nodes and routes, so their cardinality is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::IntoResponse;
use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use narun_client::wire::Problem;
use narun_client::wire::events::Event;
use narun_core::ids::{InstanceId, ServiceName, WorkflowName};
use narun_core::time::Wall;
use narun_core::traffic::RouteStatistics;
use narun_crdt::access::Named;
use narun_engine::view::{InstanceState, View};
use narun_exec::usage::Usage;
use narun_ledger::job::{JobState, QueueCounts};
use narun_ledger::question::{Answer, Happened, Question};
use narun_ledger::run::{GapReason, Run, Trigger};
use narun_sys::clock;

use crate::monitoring::registry::{Labels, counter, float, gauge, label_value};
use crate::state::{ApiState, State};

/// Timeout of a ledger query. It is short because the scraper waits for it.
const LEDGER_WITHIN: Duration = Duration::from_secs(1);

/// Histogram buckets for the start delay of runs, in seconds.
const DELAYS: [f64; 9] = [0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0];

type Totals = Family<Labels, Counter<u64>>;

/// The counters that persist between scrapes.
pub(crate) struct Metrics {
    /// When counting started. Earlier events were counted by the previous process.
    began: Wall,
    /// The log index up to which the ledger has been read. Locked while reading, so that nothing is counted twice.
    known: tokio::sync::Mutex<u64>,
    runs: Totals,
    jobs: Totals,
    slots: Totals,
    delays: Family<Labels, Histogram>,
    workflows: Mutex<BTreeMap<WorkflowName, WorkflowCounts>>,
    /// Out-of-memory exits by service and instance.
    kills: Mutex<BTreeMap<(ServiceName, String), u64>>,
    /// The schedules that have metrics, each with the Unix time of its last successful run.
    schedules: Mutex<BTreeMap<ServiceName, Option<f64>>>,
}

/// What this node has counted of one workflow while it led the ledger.
#[derive(Clone, Default)]
struct WorkflowCounts {
    /// Finished runs by state.
    runs: BTreeMap<String, u64>,
    /// Slots without a run, by reason.
    slots: BTreeMap<&'static str, u64>,
    /// The Unix time of the last successful run, which every node knows.
    last_success: Option<f64>,
}

impl Default for Metrics {
    fn default() -> Self {
        let delays = Family::new_with_constructor((|| Histogram::new(DELAYS)) as fn() -> Histogram);
        let (known, schedules, kills, workflows) = Default::default();
        let began = clock::now();
        Self {
            began,
            known,
            runs: Totals::default(),
            jobs: Totals::default(),
            slots: Totals::default(),
            delays,
            workflows,
            kills,
            schedules,
        }
    }
}

/// `GET /metrics`, in OpenMetrics or the Prometheus text format
pub(crate) async fn scrape(State(state): State<ApiState>, headers: HeaderMap) -> impl IntoResponse {
    let text = current(&state).await;
    let text = match state.access.scope() {
        Some(scope) => text
            .split_inclusive('\n')
            .filter(|line| names_in(line).all(|(kind, name)| scope.covers(Named::of(kind), name)))
            .collect(),
        None => text,
    };
    let accepted = headers.get(ACCEPT).and_then(|accepted| accepted.to_str().ok()).unwrap_or_default();
    match accepted.contains("openmetrics") {
        true => ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text),
        false => ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], as_plain(&text)),
    }
}

/// All metrics in OpenMetrics.
pub(super) async fn current(state: &ApiState) -> String {
    let view = state.node.view();
    state.feature::<Metrics>().count(state, &view).await;
    let queues = match state.ledger.ask_within(Question::Queues, LEDGER_WITHIN).await {
        Answer::Queues(queues) => queues,
        _ => Vec::new(),
    };
    let problems = crate::cluster::status::now(state).await.problems;
    let (used, routes) = tokio::join!(state.usage.own(), state.usage.own_requests());
    text(state, &view, &problems, &queues, &used, routes)
}

/// The services, schedules, workflows and queues that the labels of a sample name.
fn names_in(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let labels = line.split(['{', ',']).skip(1).filter_map(|label| label.split_once("=\""));
    let named = labels.filter(|(key, _)| ["service", "schedule", "workflow", "queue"].contains(key));
    named.filter_map(|(kind, rest)| Some((kind, rest.split('"').next()?)))
}

/// Converts OpenMetrics to the older Prometheus text format, in which a counter is named like its samples.
fn as_plain(text: &str) -> String {
    let counters: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let mut plain = String::with_capacity(text.len());
    for line in text.lines().filter(|line| *line != "# EOF") {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(kind), Some(name), Some(rest)) if counters.contains(name) => {
                plain.extend(["# ", kind, " ", name, "_total ", rest]);
            }
            _ => plain.push_str(line),
        }
        plain.push('\n');
    }
    plain
}

fn of_cluster(registry: &mut Registry, state: &ApiState, view: &View, problems: &[Problem]) {
    let version = ("version", env!("CARGO_PKG_VERSION").to_owned());
    let name = ("node", view.me.name.as_ref().map(ToString::to_string).unwrap_or_default());
    gauge(registry, "node_info", "Name and version of this node", [(vec![version, name], 1.0)]);
    let mut nodes: BTreeMap<&str, u64> = ["alive", "suspect", "down"].map(|word| (word, 0)).into();
    view.nodes.iter().for_each(|node| *nodes.entry(node.status.word()).or_default() += 1);
    let nodes = nodes.into_iter().map(|(status, count)| (vec![("status", status.to_owned())], float(count)));
    gauge(registry, "nodes", "Number of members by status, as seen by this node", nodes);
    gauge(registry, "problems", "Number of problems in `narun status`", [(vec![], float(problems.len()))]);
    let labels = |Problem { code, kind, subject, .. }: &Problem| {
        vec![("code", code.clone()), ("kind", kind.clone()), ("subject", label_value(subject))]
    };
    gauge(registry, "problem", "1 for each problem in `narun status`", problems.iter().map(|one| (labels(one), 1.0)));
    let traffic = state.blobs.traffic();
    counter(registry, "blob_sent_bytes", "Bytes of blobs sent to members", [(vec![], float(traffic.sent))]);
    counter(
        registry,
        "blob_received_bytes",
        "Bytes of blobs received from members",
        [(vec![], float(traffic.received))],
    );

    let mut ready: BTreeMap<&ServiceName, u64> = BTreeMap::new();
    for instance in view.instances.iter().filter(|one| one.wanted && one.counts_as_ready()) {
        *ready.entry(&instance.service).or_default() += 1;
    }
    let of = |name: &ServiceName| vec![("service", name.to_string())];
    let desired = |service: &narun_engine::view::ServiceView| -> u64 {
        service.wanted.iter().map(|wanted| u64::from(wanted.desired)).sum()
    };
    let rows = view.services.iter().map(|service| (of(&service.name), float(desired(service))));
    gauge(registry, "service_instances_desired", "Number of desired instances of a service", rows);
    let rows = view
        .services
        .iter()
        .map(|service| (of(&service.name), float(ready.get(&service.name).copied().unwrap_or_default())));
    gauge(registry, "service_instances_ready", "Number of ready instances of a service", rows);

    let standing = state.ledger.standing();
    let leads = standing.leader == Some(view.me.key);
    gauge(registry, "ledger_leads", "1 if this node leads the ledger", [(vec![], f64::from(u8::from(leads)))]);
    let has_leader = standing.leader.is_some();
    let rows = (!standing.voters.is_empty()).then_some((vec![], f64::from(u8::from(has_leader))));
    gauge(
        registry,
        "ledger_has_leader",
        "1 if this voter knows a leader; without one, no slot fires and no job is accepted",
        rows,
    );
    let events =
        state.network.counted().into_iter().map(|(name, count)| (vec![("event", name.to_owned())], float(count)));
    counter(registry, "network_events", "Connections and messages refused, dropped or lost", events);
    if let Some(usage) = state.usage.own_host() {
        super::host::register(registry, &usage);
    }
    if let Some((cpu, memory)) = own_usage() {
        counter(registry, "node_cpu_seconds", "CPU time of the node process", [(vec![], cpu)]);
        gauge(registry, "node_memory_bytes", "Resident memory of the node process", [(vec![], memory)]);
    }
}

/// This process's CPU time in seconds and resident memory in bytes (proc_pid_stat(5)).
fn own_usage() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    let unit = |name| nix::unistd::sysconf(name).ok().flatten().and_then(|unit| u64::try_from(unit).ok());
    let ticks = unit(nix::unistd::SysconfVar::CLK_TCK)?;
    let page = unit(nix::unistd::SysconfVar::PAGE_SIZE)?;
    Some((float(number(11)? + number(12)?) / float(ticks), float(number(21)? * page)))
}

/// One sample for each service on a host, so that a token with a scope gets its own.
fn of_certificates(registry: &mut Registry, view: &View) {
    let hosts = view.certificates.hosts.iter().filter_map(|row| Some((row, row.description.as_ref()?.not_after)));
    let rows = hosts.flat_map(|(row, not_after)| {
        let services = row.services.iter().map(ToString::to_string).chain(row.services.is_empty().then(String::new));
        services.map(move |it| (vec![("host", label_value(&row.host)), ("service", it)], float(not_after.0 / 1_000)))
    });
    gauge(registry, "certificate_expiry_timestamp_seconds", "Unix time at which a host's certificate expires", rows);
}

fn of_queues(registry: &mut Registry, queues: &[QueueCounts]) {
    let rows = queues.iter().flat_map(|queue| {
        let row =
            |word: &str, count| (vec![("queue", queue.name.to_string()), ("state", word.to_owned())], float(count));
        [row("queued", queue.queued), row("running", queue.running)]
    });
    gauge(registry, "queue_jobs", "Number of queued and running jobs", rows);
}

fn of_instances(registry: &mut Registry, view: &View, used: &[(InstanceId, Usage)]) {
    let own: Vec<_> = view.instances.iter().filter(|one| one.node_key == view.me.key).collect();
    let of = |service: &ServiceName, index: u32| {
        vec![("service", service.to_string()), ("narun_instance", format!("{service}-{index}"))]
    };
    let rows =
        own.iter().map(|one| (of(&one.service, one.index), f64::from(u8::from(one.state == InstanceState::Running))));
    gauge(registry, "instance_up", "1 if an instance on this node is running", rows);
    let rows = own.iter().map(|one| (of(&one.service, one.index), f64::from(one.restarts)));
    counter(registry, "instance_restarts", "Restarts of an instance after it exited", rows);
    let rows = |value: fn(&Usage) -> Option<f64>| {
        used.iter().filter_map(|(id, usage)| Some((of(&id.service, id.index), value(usage)?))).collect::<Vec<_>>()
    };
    gauge(
        registry,
        "instance_memory_bytes",
        "Memory of an instance and its child processes",
        rows(|usage| usage.memory.map(float)),
    );
    let cpu = rows(|usage| usage.cpu_us.map(|micros| float(micros) / 1e6));
    counter(registry, "instance_cpu_seconds", "CPU time of an instance since its last start", cpu);
}

impl Metrics {
    fn register(&self, registry: &mut Registry) {
        registry.register("schedule_runs", "Cron runs finished on this node, by state", self.runs.clone());
        registry.register(
            "schedule_delay_seconds",
            "Delay between the due time and the start of a run on this node",
            self.delays.clone(),
        );
        registry.register(
            "schedule_slots_passed",
            "Slots without a run, reported by the ledger's leader",
            self.slots.clone(),
        );
        registry.register("jobs", "Jobs finished on this node, by state", self.jobs.clone());
        self.register_workflows(registry);
        let kills = self.kills.lock().clone();
        let rows = kills.into_iter().map(|((service, instance), count)| {
            (vec![("service", service.to_string()), ("narun_instance", instance)], float(count))
        });
        counter(registry, "instance_out_of_memory", "Out-of-memory exits of an instance", rows);
        let schedules = self.schedules.lock().clone();
        let rows = schedules.into_iter().filter_map(|(name, at)| Some((vec![("schedule", name.to_string())], at?)));
        gauge(
            registry,
            "schedule_last_success_timestamp_seconds",
            "Time of the last successful run on this node",
            rows,
        );
    }

    fn register_workflows(&self, registry: &mut Registry) {
        let workflows = self.workflows.lock().clone();
        let of = |name: &WorkflowName| ("workflow", name.to_string());
        let rows = workflows.iter().flat_map(|(name, counts)| {
            counts.runs.iter().map(move |(state, count)| (vec![of(name), ("state", state.clone())], float(*count)))
        });
        counter(registry, "workflow_runs", "Finished workflow runs by state, reported by the ledger's leader", rows);
        let rows = workflows.iter().flat_map(|(name, counts)| {
            counts.slots.iter().map(move |(why, count)| (vec![of(name), ("reason", (*why).to_owned())], float(*count)))
        });
        counter(registry, "workflow_slots_passed", "Slots without a run, reported by the ledger's leader", rows);
        let rows = workflows.iter().filter_map(|(name, counts)| Some((vec![of(name)], counts.last_success?)));
        gauge(registry, "workflow_last_success_timestamp_seconds", "Time of the last successful run", rows);
    }

    fn count_workflow(&self, name: &WorkflowName, count: impl FnOnce(&mut WorkflowCounts)) {
        count(self.workflows.lock().entry(name.clone()).or_default());
    }

    /// Counts the ledger's events since the last scrape.
    async fn count(&self, state: &ApiState, view: &View) {
        let mut known = self.known.lock().await;
        let leads = state.ledger.standing().leader == Some(view.me.key);
        while let Answer::Happened(page) =
            state.ledger.ask_within(Question::Happened { since: *known }, LEDGER_WITHIN).await
        {
            *known = page.upto;
            for one in &page.told {
                let is_new = one.at >= self.began;
                match &one.what {
                    Happened::RunEnded { cron_job: Some(cron_job), .. } if cron_job.is_workflow => {}
                    Happened::WorkflowRun { workflow, state, .. } if state != "waiting" => {
                        self.count_workflow(workflow, |counts| {
                            *counts.runs.entry(state.clone()).or_default() += u64::from(leads && is_new);
                            if state == "succeeded" {
                                counts.last_success = Some(float(one.at.0) / 1e3);
                            }
                        });
                    }
                    Happened::RunEnded { cron_job, run } if run.node == Some(view.me.key) => {
                        let schedule = cron_job.as_ref().map(|cron_job| &cron_job.name);
                        self.note_success(schedule, run);
                        if is_new {
                            self.count_run(schedule, run);
                        }
                    }
                    Happened::Passed { cron_job, gap } if leads && is_new => {
                        let reason = REASONS[match gap.reason {
                            GapReason::Skipped(_) => 0,
                            GapReason::Missed => 1,
                            GapReason::Suspended => 2,
                            GapReason::CaughtUp(_) => 3,
                        }];
                        if cron_job.is_workflow {
                            let add =
                                |counts: &mut WorkflowCounts| *counts.slots.entry(reason).or_default() += gap.count;
                            self.count_workflow(&WorkflowName::from_service_name(&cron_job.name), add);
                            continue;
                        }
                        self.schedules.lock().entry(cron_job.name.clone()).or_default();
                        let labels = vec![("schedule", cron_job.name.to_string()), ("reason", reason.to_owned())];
                        self.slots.get_or_create(&labels).inc_by(gap.count);
                    }
                    _ => {}
                }
            }
            if page.told.is_empty() {
                break;
            }
        }
        // In the view of a token with a scope, everything else looks deleted.
        if state.access.scope().is_none() {
            self.forget_deleted(view);
        }
    }

    fn count_run(&self, schedule: Option<&ServiceName>, run: &Run) {
        let Some(end) = &run.end else { return };
        let state = JobState::of_end(end.status);
        let label = ("state", state.word().to_owned());
        let Some(schedule) = schedule else {
            self.jobs.get_or_create(&vec![label]).inc();
            return;
        };
        let of = ("schedule", schedule.to_string());
        self.runs.get_or_create(&vec![of.clone(), label]).inc();
        if let (Trigger::Slot(_), Some(started)) = (run.trigger, run.started) {
            self.delays.get_or_create(&vec![of]).observe(started.since(run.scheduled).as_secs_f64());
        }
    }

    fn note_success(&self, schedule: Option<&ServiceName>, run: &Run) {
        let (Some(schedule), Some(end)) = (schedule, &run.end) else { return };
        let mut schedules = self.schedules.lock();
        let last = schedules.entry(schedule.clone()).or_default();
        if JobState::of_end(end.status) == JobState::Succeeded {
            *last = Some(float(end.at.0) / 1e3);
        }
    }

    /// Counts the out-of-memory exits of this node's instances.
    pub(crate) fn count_kills(&self, view: &View, events: &[Event]) {
        let me = view.me.name.as_ref().map(|name| name.as_str());
        let killed =
            events.iter().filter(|event| event.kind == "instance-out-of-memory" && event.node.as_deref() == me);
        let mut kills = self.kills.lock();
        for event in killed {
            if let Some(service) = event.service.as_ref().and_then(|name| ServiceName::new(name).ok()) {
                *kills.entry((service, event.subject.clone())).or_default() += 1;
            }
        }
    }

    /// Drops the metrics of deleted services and schedules, so that label cardinality stays bounded.
    fn forget_deleted(&self, view: &View) {
        let mut workflows = self.workflows.lock();
        workflows.retain(|name, _| view.workflows.iter().any(|workflow| workflow.name == *name));
        let mut kills = self.kills.lock();
        kills.retain(|(service, _), _| view.service(service.as_str()).is_some());
        let mut schedules = self.schedules.lock();
        schedules.retain(|name, _| {
            let is_there = view.service(name.as_str()).is_some();
            if !is_there {
                let of = ("schedule", name.to_string());
                for state in JobState::ALL {
                    self.runs.remove(&vec![of.clone(), ("state", state.word().to_owned())]);
                }
                for reason in REASONS {
                    self.slots.remove(&vec![of.clone(), ("reason", reason.to_owned())]);
                }
                self.delays.remove(&vec![of]);
            }
            is_there
        });
    }
}

/// Why a slot has no run.
const REASONS: [&str; 4] = ["skipped", "missed", "suspended", "caught-up"];

fn text(
    state: &ApiState,
    view: &View,
    problems: &[Problem],
    queues: &[QueueCounts],
    used: &[(InstanceId, Usage)],
    routes: Vec<RouteStatistics>,
) -> String {
    let mut registry = Registry::with_prefix("narun");
    of_cluster(&mut registry, state, view, problems);
    of_queues(&mut registry, queues);
    of_certificates(&mut registry, view);
    of_instances(&mut registry, view, used);
    crate::monitoring::routes::register(&mut registry, routes);
    state.feature::<Metrics>().register(&mut registry);
    let mut text = String::new();
    // Writing into memory cannot fail.
    let _ = encode(&mut text, &registry);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_older_form_names_counters_by_their_samples() {
        let text = "# HELP a Some.\n# TYPE a counter\na_total 1\n# HELP b None.\n# TYPE b gauge\nb 1\n# EOF\n";
        let plain = "# HELP a_total Some.\n# TYPE a_total counter\na_total 1\n# HELP b None.\n# TYPE b gauge\nb 1\n";
        assert_eq!(as_plain(text), plain);
    }
}
