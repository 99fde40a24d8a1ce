//! Snapshots of volumes: real databases under load, the freeze, schedules and holders.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, program, text};
use crate::host::{has_groups, is_root};
use crate::skip::skip;

/// Deploys the script as `db` on n1, with the volume `data`.
fn deploy(cluster: &Cluster, script: &str, backup: &str, more: &str) {
    let volumes = format!("volumes: [{{name: data, path: data, backup: {backup}}}]");
    let spec = cluster.file("db.yaml", format!("name: db\ntag: v1\nnodes: [{{name: n1}}]\n{volumes}\n{more}\n"));
    cluster[0].ok(&["deploy", "--config", &spec, &cluster.script("db", script), "--wait", "--timeout", "3m"]);
    for node in &cluster.nodes {
        eventually("the volume to be known", || node.json(&["volume", "list"]).get(0).map(drop));
    }
}

fn volume(node: &Node) -> PathBuf {
    node.layout.volumes().join("db-0/data")
}

fn take(node: &Node, options: &[&str]) -> Value {
    node.json(&[&["volume", "snapshot", "db-0"][..], options].concat())[0].clone()
}

fn snapshots(node: &Node) -> Vec<Value> {
    node.json(&["volume", "snapshots", "list"]).as_array().unwrap().clone()
}

fn restore(cluster: &Cluster, node: &Node, snapshot: &Value) -> PathBuf {
    let id = text(&snapshot["id"]);
    let folder = cluster.dir().join(&id);
    node.ok(&["volume", "restore", "db-0/data", "--snapshot", &id, "--to", folder.to_str().unwrap()]);
    folder
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Moves money between accounts without end, in both journal modes. The sum of each database stays zero.
const SQLITE_WRITER: &str = r#"
transfer() {
    sqlite3 data/$1.db "pragma journal_mode = $1;
        create table if not exists account (id integer primary key, balance, note);
        with recursive n(i) as (select 1 union all select i + 1 from n where i < 2000)
        insert or ignore into account select i, 0, randomblob(1000) from n;
        create index if not exists rich on account(balance)"
    touch data/$1.ready
    yes "begin; update account set balance = balance + 1, note = randomblob(1000) where id % 100 = 3;
        update account set balance = balance - 1 where id % 100 = 77; commit;" | sqlite3 data/$1.db
}
transfer wal >/dev/null & transfer delete >/dev/null
"#;

#[test]
fn every_snapshot_of_sqlite_under_a_writer_is_a_sound_database() {
    if program("sqlite3").is_none() || !has_groups() {
        return skip("every_snapshot_of_sqlite_under_a_writer_is_a_sound_database", "needs sqlite3 and cgroups");
    }
    let mut cluster = Cluster::start(2);
    deploy(&cluster, SQLITE_WRITER, "{freezeMaxSeconds: 120}", "");
    let is_ready = |mode: &str| volume(&cluster[0]).join(format!("{mode}.ready")).exists();
    eventually("the databases", || (is_ready("wal") && is_ready("delete")).then_some(()));
    let taken = ["freeze", "freeze", "freeze", "stop"].map(|how| take(&cluster[1], &["--consistency", how]));
    assert!(taken.iter().all(|it| it["local"] == false && it["holders"].as_array().unwrap().contains(&json!("n2"))));
    let checked = cluster[0].ok(&["volume", "snapshots", "check", "db-0"]);
    assert_eq!(checked.matches("on n2: ok").count(), taken.len(), "{checked}");
    cluster[0].running("db", 1);

    cluster.named("n1").die();
    for mode in ["wal", "delete"].map(|mode| format!("{mode}.db")) {
        let transfers = taken.each_ref().map(|snapshot| {
            let folder = cluster.dir().join(text(&snapshot["id"]));
            let file = if folder.exists() { folder } else { restore(&cluster, &cluster[1], snapshot) }.join(&mode);
            let query = |sql: &str| output(Command::new("sqlite3").arg(&file).arg(sql));
            assert_eq!(query("pragma integrity_check; select sum(balance), count(*) from account"), "ok\n0|2000");
            query("select max(balance) from account").parse::<u64>().unwrap()
        });
        assert!(transfers.is_sorted() && transfers[0] < transfers[3], "{mode}: {transfers:?}");
    }
}

pub(crate) fn postgres_programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").ok()?;
    versions.filter_map(|version| Some(version.ok()?.path().join("bin"))).find(|bin| bin.join("pgbench").exists())
}

/// Recovers a cluster in single-user mode, and returns the value of each query.
fn postgres_values(bin: &Path, folder: &Path, queries: &[&str]) -> Vec<String> {
    // The server's user cannot enter the test's directory, so it gets a mount of its own.
    let script = r#"mount --bind "$1" /mnt && rm -f /mnt/pg/postmaster.pid && printf '%s\n' "$3" |
        setpriv --reuid postgres --regid postgres --clear-groups "$2/postgres" --single -D /mnt/pg \
            -c fsync=off -c exit_on_error=on postgres"#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script, "sh"]).args([folder, bin]).arg(queries.join("\n")).current_dir("/");
    let printed = output(&mut command);
    printed.split(" = \"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect()
}

#[test]
fn every_snapshot_of_postgresql_under_pgbench_is_a_sound_database() {
    let Some(bin) = postgres_programs().filter(|_| is_root() && has_groups()) else {
        return skip("every_snapshot_of_postgresql_under_pgbench_is_a_sound_database", "needs postgresql and root");
    };
    let cluster = Cluster::start(1);
    // Small buffers and frequent checkpoints keep the data files changing, not only the log.
    let script = format!(
        r#"export PATH={}:$PATH PGHOST=$PWD
initdb --no-sync --data-checksums -D data/pg >/dev/null
(until pgbench --initialize postgres; do sleep 0.2; done; touch data/ready
 while psql --quiet -c checkpoint postgres; do sleep 0.3; done & exec pgbench --client 2 --time 3600 postgres) &
exec postgres -D data/pg -h '' -k "$PWD" -c shared_buffers=2MB -c fsync=off"#,
        bin.display()
    );
    deploy(&cluster, &script, "{freezeMaxSeconds: 300}", "user: postgres\nstopSignal: SIGINT");
    eventually("pgbench to start", || volume(&cluster[0]).join("ready").exists().then_some(()));
    let taken = [(); 3].map(|()| take(&cluster[0], &[]));
    cluster[0].ok(&["service", "stop", "db", "--wait"]);

    let queries = [
        "create extension amcheck",
        "select count(*) from pgbench_accounts",
        "select count(*) from verify_heapam('pgbench_accounts')",
        "select count(bt_index_parent_check(indexrelid, true)) from pg_index \
         where indrelid::regclass::text ~ 'pgbench'",
        "select (select sum(abalance) from pgbench_accounts) - (select sum(tbalance) from pgbench_tellers)",
        "select (select sum(bbalance) from pgbench_branches) - (select coalesce(sum(delta), 0) from pgbench_history)",
        "select count(*) from pgbench_history",
    ];
    let transactions = taken.each_ref().map(|snapshot| {
        let values = postgres_values(&bin, &restore(&cluster, &cluster[0], snapshot), &queries);
        assert_eq!(values[..5], ["100000", "0", "3", "0", "0"]);
        values[5].parse::<u64>().unwrap()
    });
    assert!(transactions.is_sorted() && transactions[0] < transactions[2], "{transactions:?}");
}

#[test]
fn a_schedule_runs_its_commands_applies_retention_and_reports_a_failure() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let commands = "before: [sh, -c, 'test ! -e data/refuse && echo dump >data/dump'], after: [rm, -f, data/dump]";
    deploy(
        &cluster,
        "exec sleep 600",
        &format!("{{schedule: '@every 1s', keep: 2, consistency: none, {commands}}}"),
        "",
    );
    let first = eventually("a scheduled snapshot", || snapshots(node).first().map(|it| it["id"].clone()));
    eventually("retention", || Some(snapshots(node)).filter(|all| all.len() == 2 && all[0]["id"] != first));
    let asked = node.run(&["volume", "snapshot", "db"]);
    assert!(asked.stderr.contains("this is no backup"), "{asked:?}");
    let kept = snapshots(node).into_iter().find(|it| it["cause"] == "request").unwrap();
    assert_eq!(fs::read_to_string(restore(&cluster, node, &kept).join("dump")).unwrap(), "dump\n");

    fs::write(volume(node).join("refuse"), "").unwrap();
    let has_failed = || node.run(&["status"]).stdout.contains("the backup of volume `data` failed: `before` failed");
    eventually("the problem", || has_failed().then_some(()));
    node.run(&["volume", "snapshot", "db-0"]).refused(1, &["`before` failed"]);
    fs::remove_file(volume(node).join("refuse")).unwrap();
    eventually("the problem to end", || (!has_failed()).then_some(()));

    node.run(&["volume", "snapshot", "db", "--to", "nowhere"]).refused(1, &["no backup target is named `nowhere`"]);
    assert_eq!(node.ok(&["volume", "snapshots", "delete", &text(&kept["id"]), "-y"]), "deleted 1 snapshot\n");
    node.ok(&["volume", "snapshots", "check"]);
}

#[test]
fn a_departing_holder_hands_its_snapshots_over_and_check_finds_damage() {
    let mut cluster = Cluster::start(2);
    deploy(&cluster, "head -c 3000000 /dev/urandom >data/file; exec sleep 600", "{consistency: none}", "");
    eventually("the file", || fs::metadata(volume(&cluster[0]).join("file")).ok().filter(|it| it.len() == 3_000_000));
    let [first, second] = [(); 2].map(|()| take(&cluster[0], &[]));
    assert!(first["added"].as_u64() > Some(3_000_000) && second["added"].as_u64() < Some(100_000), "{first} {second}");
    let holders = |node: &Node| snapshots(node).iter().map(|it| it["holders"].clone()).collect::<Vec<_>>();
    let are_on = |node: &Node, name: &str| holders(node) == [json!([name]), json!([name])];
    eventually("only n2 to hold them", || are_on(&cluster[0], "n2").then_some(()));
    cluster[0].ok(&["image", "gc"]);

    cluster.add();
    cluster[1].ok(&["leave", "-y"]);
    eventually("n3 to hold them", || are_on(&cluster[0], "n3").then_some(()));
    cluster[0].ok(&["volume", "snapshots", "check"]);

    let files = output(Command::new("find").arg(cluster[2].layout.blobs()).args(["-type", "f", "-size", "+500k"]));
    for pack in files.lines() {
        let mut bytes = fs::read(pack).unwrap();
        bytes[100_000] ^= 1;
        fs::remove_file(pack).and_then(|()| fs::write(pack, bytes)).unwrap();
    }
    let checked = cluster[2].run(&["volume", "snapshots", "check"]);
    assert!(checked.code == 1 && checked.stdout.contains("on n3: pack"), "{checked:?}");
    let full = take(&cluster[0], &["--full"]);
    cluster[0].ok(&["volume", "snapshots", "check", &text(&full["id"])]);
}

mod freeze {
    use std::time::Duration;

    use narun_core::ids::RunId;
    use narun_core::plan::{LaunchPlan, ProcessEvent};
    use narun_exec::keeper::client::Processes;

    use crate::host::{Host, Node, eventually, has_groups};
    use crate::skip::skip;

    async fn response(node: &mut Node, name: RunId) -> Option<String> {
        node.when(|event| match event {
            ProcessEvent::Checked { run, error } if *run == name => Some(error.clone()),
            _ => None,
        })
        .await
    }

    async fn freeze(node: &mut Node, number: u8, plan: &LaunchPlan, seconds: u64) -> Option<String> {
        node.client.freeze(RunId([number; 16]), plan.instance.clone(), Duration::from_secs(seconds));
        response(node, RunId([number; 16])).await
    }

    async fn thaw(node: &mut Node, number: u8, plan: &LaunchPlan) -> Option<String> {
        node.client.thaw(RunId([number; 16]), plan.instance.clone());
        response(node, RunId([number; 16])).await
    }

    #[tokio::test]
    async fn the_keeper_thaws_at_the_limit_without_its_node_and_for_a_stop() {
        let mut host = Host::new();
        let mut node = host.node().await;
        let plan = host.script("db", "(while :; do echo >>count; sleep 0.01; done) & wait");
        node.launch(&plan).await;
        if !has_groups() {
            assert!(freeze(&mut node, 201, &plan, 1).await.unwrap().contains("consistency: stop"));
            return skip("the_keeper_thaws_at_the_limit_without_its_node_and_for_a_stop", "needs cgroups");
        }
        let count = || std::fs::metadata(plan.work_dir.join("count")).map_or(0, |found| found.len());
        let continues = async || {
            let before = count();
            eventually("the program to continue", || (count() > before).then_some(())).await;
        };
        continues().await;

        assert_eq!(freeze(&mut node, 201, &plan, 600).await, None);
        let frozen_at = count();
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(count(), frozen_at);
        assert_eq!(thaw(&mut node, 202, &plan).await, None);
        continues().await;

        freeze(&mut node, 203, &plan, 1).await;
        continues().await;
        assert!(thaw(&mut node, 204, &plan).await.unwrap().contains("`freezeMaxSeconds` (1 s)"));

        assert_eq!(freeze(&mut node, 205, &plan, 600).await, None);
        node.vanish().await;
        continues().await;
        let mut node = host.node().await;
        assert!(thaw(&mut node, 206, &plan).await.is_some());

        assert_eq!(freeze(&mut node, 207, &plan, 600).await, None);
        node.client.signal(plan.run, libc::SIGTERM, None);
        node.exit(&plan).await;
        assert!(thaw(&mut node, 208, &plan).await.unwrap().contains("stopped during the freeze"));
    }
}
