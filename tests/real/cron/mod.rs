//! Cron on five real nodes under faults: each slot runs once, or narun reports that it did not run.
//!
//! Runs record themselves outside narun (`stamps`), the test injects faults (`field`) and collects narun's history
//! (`history`), and an independent checker (`checker`) compares them. Start delays are printed but not asserted.
//!
//! Requires root, `ip` and `nft` (see `netns`). `NARUN_CRON_MINUTES=n cargo test --test real cron:: -- --nocapture`
//! runs for longer, with random faults seeded by `NARUN_CRON_SEED`.

mod checker;
mod field;
mod history;
mod loopback;
mod stamps;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use self::checker::{Evidence, Plan, Series, Told, judge};
use self::field::{Field, Trouble, millis};
use self::history::{Books, is_over};
use crate::cluster::{WAIT_MAX, within};
use crate::netns::Network;
use crate::skip::skip;

/// The number of nodes, equal to the maximum number of voters.
const NODES: u8 = 5;

/// Seconds between a deploy and the first checked slot. By then every node knows the spec, and one node holds its
/// lease.
const BEGIN_S: u64 = 10;

/// Minimum pause between faults. Most faults, but not all, hit a cluster that has settled.
const REST: Duration = Duration::from_secs(3);

/// A cron spec of this test, as described to the checker and to narun.
struct Spec {
    plan: Plan,
    schedule: String,
    /// How long a run takes, in seconds.
    work: &'static str,
    fields: &'static str,
}

/// Returns a spec that runs every `seconds`, allows overlapping runs, and has a starting deadline of one minute.
fn every(seconds: u64, name: &str, work: &'static str, fields: &'static str) -> Spec {
    let schedule = match seconds {
        1 => "* * * * * *".to_owned(),
        // `@every` slots are multiples of the period since the Unix epoch.
        _ => format!("@every {seconds}s"),
    };
    let plan = Plan {
        name: name.to_owned(),
        period: seconds,
        deadline: 60,
        is_concurrent: true,
        is_everywhere: false,
        attempts: 1,
        is_rerun: false,
        deployed: 0,
        judged: 0..=0,
    };
    Spec { plan, schedule, work, fields }
}

/// Covers all policies that decide whether and where a slot runs.
fn specs() -> Vec<Spec> {
    let mut specs = vec![
        every(1, "second-a", "0.2", "concurrencyPolicy: allow\ncatchUp: none"),
        every(1, "second-b", "0.2", "concurrencyPolicy: allow\ncatchUp: none"),
        every(1, "second-c", "1.5", "concurrencyPolicy: allow\ncatchUp: none"),
        every(2, "skips", "2.5", "catchUp: none"),
        every(2, "strict", "0.1", "concurrencyPolicy: allow\ncatchUp: none\nstartingDeadlineSeconds: 5"),
        every(2, "latest", "0.1", "concurrencyPolicy: allow\ncatchUp: latest\nstartingDeadlineSeconds: 5"),
        every(3, "retries", "0.1", "concurrencyPolicy: allow\njobMaxRetries: 1\njobRetryBackoffSeconds: 1"),
        every(3, "rerun", "1", "concurrencyPolicy: allow\nonNodeLoss: rerun"),
        every(
            5,
            "everywhere",
            "0.1",
            "concurrencyPolicy: allow\ncronScope: node\ncatchUp: none\nstartingDeadlineSeconds: 5",
        ),
    ];
    for spec in &mut specs {
        let plan = &mut spec.plan;
        plan.is_concurrent = spec.fields.contains("concurrencyPolicy: allow");
        plan.is_everywhere = spec.fields.contains("cronScope: node");
        plan.is_rerun = spec.fields.contains("onNodeLoss: rerun");
        plan.attempts = if spec.fields.contains("jobMaxRetries: 1") { 2 } else { 1 };
        plan.deadline = if spec.fields.contains("startingDeadlineSeconds: 5") { 5 } else { 60 };
    }
    specs
}

/// The hosts and the specs that run on them.
struct Trial {
    field: Field,
    specs: Vec<Spec>,
    books: Books,
    program: String,
    stamps: PathBuf,
    deploys: u32,
}

impl Trial {
    fn start() -> Self {
        let field = Field::start(NODES);
        let stamps = field.cluster.dir().join("stamps");
        std::fs::write(&stamps, "").expect("a file in a temporary directory");
        let program = field.cluster.script("stamps", &stamps::script(&stamps));
        let mut trial = Self { field, specs: specs(), books: Books::default(), program, stamps, deploys: 0 };
        for at in 0..trial.specs.len() {
            trial.specs[at].plan.deployed = millis() / 1_000;
            trial.deploy(at, 0);
        }
        trial
    }

    /// Deploys a new revision of a spec.
    fn deploy(&mut self, at: usize, host: usize) {
        self.deploys += 1;
        let Spec { plan, schedule, work, fields } = &self.specs[at];
        let config = format!(
            "name: {name}\ntag: v1\nnodes: [{{name: {place}}}]\ncronSchedule: '{schedule}'\nhistoryLimit: {rows}\n{fields}\n\
             env: [{{name: SPEC, value: {name}}}, {{name: WORK, value: '{work}'}}, {{name: NEEDED, value: '{needed}'}}, \
             {{name: DEPLOY, value: '{deploy}'}}]\n",
            name = plan.name,
            place = if plan.is_everywhere { "all" } else { "any" },
            rows = history::ROWS,
            needed = plan.attempts,
            deploy = self.deploys,
        );
        let config = self.field.cluster.file("spec.yaml", config);
        self.field.cluster[host].ok(&["deploy", "--config", &config, &self.program]);
    }

    fn series(&self) -> Vec<Series> {
        let nodes = &self.field.faults.nodes;
        let of = |spec: &Spec| {
            let name = spec.plan.name.clone();
            match spec.plan.is_everywhere {
                true => nodes.iter().map(|node| Series { name: name.clone(), node: Some(node.clone()) }).collect(),
                false => vec![Series { name, node: None }],
            }
        };
        self.specs.iter().flat_map(of).collect()
    }

    /// Injects one fault and then pauses. During the pause, redeploys one spec and reads the history.
    fn suffer(&mut self, trouble: &Trouble, lasts: Duration) {
        self.field.suffer(trouble, lasts);
        let rest = Instant::now() + REST;
        let spec = self.deploys as usize % self.specs.len();
        self.deploy(spec, self.deploys as usize % self.field.count());
        let series = self.series();
        self.books.read(&self.field.cluster[0], &series);
        std::thread::sleep(rest.saturating_duration_since(Instant::now()));
    }

    /// Waits until every slot so far has a final record, and runs the checker.
    fn end(mut self) {
        let until = millis() / 1_000;
        for spec in &mut self.specs {
            spec.plan.judged = spec.plan.deployed + BEGIN_S..=until;
        }
        let series = self.series();
        // Poll, because narun may record a slot before the run writes its stamp.
        within(WAIT_MAX, || {
            self.books.read(&self.field.cluster[0], &series);
            let told = self.books.told();
            let is_reported = |series: &Series| {
                let rows = told.get(series)?;
                let last = rows.iter().map(last_slot).max()?;
                (last >= until && rows.iter().all(|row| first_slot(row) > until || is_over(row))).then_some(())
            };
            series.iter().all(|one| is_reported(one).is_some()).then_some(())
        });
        let evidence = Evidence {
            plans: self.specs.iter().map(|spec| spec.plan.clone()).collect(),
            nodes: self.field.faults.nodes.clone(),
            stamps: stamps::read(&self.stamps),
            told: self.books.told(),
            faults: self.field.faults.clone(),
        };
        let verdict = judge(&evidence);
        eprintln!("{} troubles, {} deploys; {verdict}", self.field.faults.all.len(), self.deploys);
        if !verdict.is_clean() {
            let folder = self.keep(&evidence);
            // The node logs are saved in full; printing their last lines would only bury the verdict.
            drop(self);
            panic!("{verdict}the evidence is saved in {}", folder.display());
        }
        assert!(verdict.ran * 2 > verdict.slots, "hardly anything ran");
    }

    /// Saves the evidence and the node logs for debugging.
    fn keep(&self, evidence: &Evidence) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("narun-cron-{}", std::process::id()));
        let keep = |name: &str, content: String| std::fs::write(folder.join(name), content);
        let kept = std::fs::create_dir_all(&folder).and_then(|()| keep("evidence", format!("{evidence:#?}")));
        let logs = self.field.cluster.nodes.iter().map(|node| keep(&format!("{}.log", node.name), node.log()));
        if let Err(error) = kept.and_then(|()| logs.collect::<std::io::Result<()>>()) {
            eprintln!("cannot save all evidence: {error}");
        }
        folder
    }
}

fn first_slot(told: &Told) -> u64 {
    match told {
        Told::Run { slot: first, .. } | Told::Gap { first, .. } => *first,
    }
}

fn last_slot(told: &Told) -> u64 {
    match told {
        Told::Run { slot, .. } => *slot,
        // An approximation is enough: the next slot follows within seconds.
        Told::Gap { first, count, .. } => first + count - 1,
    }
}

/// Injects one fault of each kind, most of them on the leader.
fn one_of_each(trial: &mut Trial) {
    let seconds = Duration::from_secs;
    let leader = |trial: &Trial| trial.field.leader().unwrap_or(0);
    let other = |host: usize| (host + 1) % usize::from(NODES);
    let host = leader(trial);
    trial.suffer(&Trouble::Cut(vec![host, other(host)]), seconds(7));
    trial.suffer(&Trouble::Frozen(leader(trial)), seconds(5));
    trial.suffer(&Trouble::Mute(leader(trial)), seconds(6));
    trial.suffer(&Trouble::Crashed(leader(trial)), seconds(3));
    trial.suffer(&Trouble::Deaf(other(leader(trial))), seconds(6));
    trial.suffer(&Trouble::Shattered, seconds(8));
    trial.suffer(&Trouble::Full, seconds(6));
    trial.suffer(&Trouble::Dead(leader(trial)), seconds(4));
    let host = leader(trial);
    trial.suffer(&Trouble::OneWay(host, other(host)), seconds(5));
}

/// Returns a random fault on a random host.
fn any(random: &mut ChaCha8Rng) -> Trouble {
    let hosts = usize::from(NODES);
    let (host, step) = (random.random_range(0..hosts), random.random_range(1..hosts));
    let other = (host + step) % hosts;
    match random.random_range(0..10) {
        0 => Trouble::Cut(vec![host]),
        1 => Trouble::Cut(vec![host, other]),
        2 => Trouble::Shattered,
        3 => Trouble::Mute(host),
        4 => Trouble::Deaf(host),
        5 => Trouble::OneWay(host, other),
        6 => Trouble::Frozen(host),
        7 => Trouble::Crashed(host),
        8 => Trouble::Dead(host),
        _ => Trouble::Full,
    }
}

fn number(variable: &str) -> Option<u64> {
    let value = std::env::var(variable).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not `{value}`")))
}

#[test]
fn every_slot_is_run_once_or_owned_up_to_whatever_befalls_the_hosts() {
    if let Some(why) = Network::missing() {
        return skip("cron on hosts that suffer", &why);
    }
    let begun = Instant::now();
    let mut trial = Trial::start();
    // Let some slots run without faults first.
    std::thread::sleep(Duration::from_secs(BEGIN_S + 5));
    one_of_each(&mut trial);
    if let Some(minutes) = number("NARUN_CRON_MINUTES") {
        let seed = number("NARUN_CRON_SEED").unwrap_or(1);
        eprintln!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        while begun.elapsed() < Duration::from_secs(60 * minutes) {
            let lasts = Duration::from_millis(random.random_range(500..12_000));
            trial.suffer(&any(&mut random), lasts);
        }
    }
    std::thread::sleep(Duration::from_secs(5));
    trial.end();
}
