use narun_core::ids::NodeName;

use super::{parsed, refused};
use crate::{Flags, ServiceSpec};

/// Asserts that a service with `lines` after its name and tag is rejected with exactly this one error.
fn one_mistake(lines: &str, expected: &str) {
    exactly(&format!("name: web\ntag: v1\n{lines}\n"), &[expected]);
}

/// Like `one_mistake`, but the error need only contain `part`.
fn one_mistake_with(lines: &str, part: &str) {
    let found = refused(&format!("name: web\ntag: v1\n{lines}\n"));
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert!(found.len() == 1 && found[0].contains(part), "{found:#?}\n--- text:\n{lines}");
}

/// Asserts that `text` is rejected with exactly these errors, in any order.
fn exactly(text: &str, expected: &[&str]) {
    let mut found: Vec<String> = refused(text).iter().map(ToString::to_string).collect();
    let mut expected: Vec<String> = expected.iter().map(|&line| line.to_owned()).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected, "\n--- text:\n{text}");
}

#[test]
fn unknown_fields_are_refused_with_a_suggestion() {
    // The earlier narun's own sample has `CPUCores`, so its limit was silently dropped.
    one_mistake("CPUCores: 0.5", "`CPUCores`: unknown field; did you mean `cpuCores`?");
    one_mistake("replcas: 3", "`replcas`: unknown field; did you mean `replicas`?");
    one_mistake("schedule: '@daily'", "`schedule`: unknown field; did you mean `cronSchedule`?");
    one_mistake("ports: [80]", "`ports[0]`: found `80`, expected a map, as in `ports: [{name: http}]`");
    one_mistake(
        "ports: ['8080:80']",
        "`ports[0]`: found text `8080:80`, expected a map, as in `ports: [{name: http}]`",
    );
    one_mistake("job_max_retries: 3", "`job_max_retries`: unknown field; did you mean `jobMaxRetries`?");
    one_mistake(
        "volumes: [a:/b]",
        "`volumes[0]`: found text `a:/b`, expected a map, as in `volumes: [{name: data, path: data}]`",
    );
    one_mistake("env: [{name: A, vlaue: b}]", "`env[0].vlaue`: unknown field; did you mean `value`?");
    one_mistake("nodes: [{name: n1, replica: 2}]", "`nodes[0].replica`: unknown field; did you mean `replicas`?");
    one_mistake("8080: x", "`8080`: unknown field");
    one_mistake("<<: {args: [a]}", "`<<`: YAML merge keys are not supported; write out the fields");
}

#[test]
fn a_field_given_twice_is_refused() {
    one_mistake("tag: v2", "`tag`: given twice");
    one_mistake("env: [{name: A, value: a, value: b}]", "`env[0].value`: given twice");
    exactly(r#"{"name": "web", "tag": "v1", "tag": "v1"}"#, &["`tag`: given twice"]);
}

#[test]
fn a_wrong_type_is_reported_with_what_was_found_and_wanted() {
    for (lines, expected) in [
        ("replicas: three", "`replicas`: found text `three`, expected a whole number"),
        ("replicas: '3'", "`replicas`: found text `3`, expected a whole number (remove the quotes)"),
        ("replicas: 03", "`replicas`: found text `03`, expected a whole number (write it as `3`)"),
        ("replicas: 1_000", "`replicas`: found text `1_000`, expected a whole number (write it as `1000`)"),
        ("replicas: 2.5", "`replicas`: found `2.5`, expected a whole number"),
        ("replicas: 1e3", "`replicas`: found `1e3`, expected a whole number"),
        ("replicas: true", "`replicas`: found `true`, expected a whole number"),
        ("replicas: [1]", "`replicas`: found a list, expected a whole number"),
        ("replicas: {n: 1}", "`replicas`: found a map, expected a whole number"),
        ("args: --port", "`args`: found text `--port`, expected a list"),
        ("args: [[a]]", "`args[0]`: found a list, expected text"),
        ("args: [a, {b: c}]", "`args[1]`: found a map, expected text"),
        ("nodes: n1", "`nodes`: found text `n1`, expected a list, as in `nodes: [{name: n1}]`"),
        ("nodes: [n1]", "`nodes[0]`: found text `n1`, expected a map, as in `nodes: [{name: n1}]`"),
        ("command: {a: b}", "`command`: found a map, expected text"),
        ("singleton: 'true'", "`singleton`: found text `true`, expected `true` or `false` (remove the quotes)"),
        ("singleton: yes", "`singleton`: found text `yes`, expected `true` or `false` (write it as `true`)"),
        ("nonet: 1", "`nonet`: found `1`, expected `true`, `false` or a map"),
        ("runMode: crom", "`runMode`: found text `crom`, expected `service`, `cron` or `job`"),
        ("mode: [exec]", "`mode`: found a list, expected `exec`, `landlock` or `jail`"),
        ("cpuCores: two", "`cpuCores`: found text `two`, expected a number"),
        ("cpuCores: .nan", "`cpuCores`: found `.nan`, expected a number from 0 to 65536"),
    ] {
        one_mistake(lines, expected);
    }
}

#[test]
fn numbers_out_of_range_are_refused() {
    for (lines, expected) in [
        ("replicas: 0", "`replicas`: found `0`, expected a whole number of at least 1"),
        ("replicas: -1", "`replicas`: found `-1`, expected a whole number of at least 1"),
        ("replicas: 1001", "`replicas`: found `1001`, expected a whole number of at most 1000"),
        (
            "replicas: 99999999999999999999999",
            "`replicas`: found `99999999999999999999999`, expected a whole number of at most 1000",
        ),
        (
            "replicas: 340282366920938463463374607431768211455",
            "`replicas`: found `340282366920938463463374607431768211455`, expected a whole number of at most 1000",
        ),
        ("nodes: [{name: n1, replicas: 0}]", "`nodes[0].replicas`: found `0`, expected a whole number of at least 1"),
        ("nodes: [{name: n1, replicas: -2}]", "`nodes[0].replicas`: found `-2`, expected a whole number of at least 1"),
        (
            "cronSchedule: '@daily'\njobMaxRetries: -1",
            "`jobMaxRetries`: found `-1`, expected a whole number of at least 0",
        ),
        ("memoryMB: -1", "`memoryMB`: found `-1`, expected a whole number of at least 0"),
        ("cpuCores: -0.5", "`cpuCores`: found `-0.5`, expected a number from 0 to 65536"),
    ] {
        one_mistake(lines, expected);
    }
}

#[test]
fn names_keep_their_rules() {
    for (name, reason) in [
        ("my web", "contains ` `"),
        ("a/b", "contains `/`"),
        ("Web", "contains `W`"),
        ("-web", "must start and end with a letter or a digit"),
        ("..", "must start and end"),
        ("wéb", "contains `é`"),
        (&"x".repeat(300), "is 300 characters long"),
        (&"x".repeat(64), "is 64 characters long"),
    ] {
        let mistakes = refused(&format!("name: '{name}'\ntag: v1"));
        assert_eq!(mistakes.iter().count(), 1, "{mistakes}");
        let only = mistakes.to_string();
        assert!(only.starts_with("`name`: ") && only.contains(reason), "{name}: {only}");
    }
    exactly(
        "name: \"a\\nb\"\ntag: v1",
        &["`name`: `a\u{fffd}b` contains `\\n`; a name may contain only the letters a-z, digits, `-`, `_` and `.`"],
    );
    exactly("name: ''\ntag: v1", &["`name`: a name must not be empty"]);
    exactly("tag: v1", &["`name`: missing"]);
    exactly("name: web\ntag: #v1", &["`tag`: found nothing; a value that starts with `#` or `&` must be quoted"]);
    exactly("name: web", &["`tag`: missing"]);
    exactly("name: web\ntag: ''", &["`tag`: must not be empty"]);
    exactly("{}", &["`name`: missing", "`tag`: missing"]);
    exactly(
        "name: web\ntag: a b",
        &["`tag`: `a b` contains ` `; allowed characters: the letters a-z and A-Z, digits, `.`, `_`, `+` and `-`"],
    );
    let long = "t".repeat(129);
    exactly(
        &format!("name: web\ntag: {long}"),
        &[&format!("`tag`: `{}…` is 129 bytes long, expected at most 128", &long[..40])],
    );
}

#[test]
fn placement_keeps_its_rules() {
    for (lines, expected) in [
        (
            "nodes: [{name: n1}]\nreplicas: 1",
            "`replicas`: `nodes` and `replicas` are both set; with `nodes`, set `replicas` for each node",
        ),
        ("nodes: [{replicas: 1}]", "`nodes[0].name`: missing"),
        (
            "nodes: [{name: n1}, {name: n2}, {name: n1, replicas: 2}]",
            "`nodes[2].name`: `n1` is listed more than once; list each node only once in `nodes`",
        ),
        ("nodes: [{name: any}, {name: n1}]", "`nodes[0].name`: `any` cannot be combined with other nodes"),
        ("nodes: [{name: n1}, {name: all}]", "`nodes[1].name`: `all` cannot be combined with other nodes"),
        (
            "nodes: [{name: 'n 1'}]",
            "`nodes[0].name`: `n 1` contains ` `; a name may contain only the letters a-z, digits, `-`, `_` and `.`",
        ),
        ("nodes: [{name: ''}]", "`nodes[0].name`: a name must not be empty"),
    ] {
        one_mistake(lines, expected);
    }
}

#[test]
fn environment_keeps_its_rules() {
    for (lines, expected) in [
        ("env: [{value: a}]", "`env[0].name`: missing"),
        ("env: [{name: '', value: a}]", "`env[0].name`: must not be empty"),
        ("env: [{name: 'A B'}]", "`env[0].name`: `A B` contains ` `; allowed characters: all except spaces and `=`"),
        ("env: [{name: 'A=B'}]", "`env[0].name`: `A=B` contains `=`; allowed characters: all except spaces and `=`"),
        ("env: [{name: A}, {name: B}, {name: A}]", "`env[2].name`: `A` is listed more than once"),
        (
            "env: [{name: NARUN_NODE_ID, value: x}]",
            "`env[0].name`: `NARUN_NODE_ID` is reserved: narun itself sets the variables that begin with `NARUN_`",
        ),
        (
            "env: [{name: A, value: \"x\\0y\"}]",
            "`env[0].value`: contains a NUL character, which cannot be passed to a program",
        ),
        ("args: [\"\\0\"]", "`args[0]`: contains a NUL character, which cannot be passed to a program"),
        ("env: [{name: A, value: [b]}]", "`env[0].value`: found a list, expected text"),
        ("env: [{name: A, valueFromSecret: ''}]", "`env[0].valueFromSecret`: must name a secret"),
        ("env: [{name: A, valueFromSecret: }]", "`env[0].valueFromSecret`: must name a secret"),
        (
            "env: [{name: A, valueFromSecret: a/b}]",
            "`env[0].valueFromSecret`: `a/b` contains `/`, which is not allowed in a name",
        ),
    ] {
        one_mistake(lines, expected);
    }
    exactly(
        "name: web\ntag: v1\nenv: [{name: A, value: x, valueFromSecret: db}]",
        &["`env[0]`: `value` and `valueFromSecret` are both set; expected only one of them"],
    );
}

#[test]
fn what_execve_cannot_take_is_refused() {
    let longest = "x".repeat(128 * 1024 - 1);
    parsed(&format!("name: web\ntag: v1\nargs: [{longest}]"));
    one_mistake(
        &format!("args: [{longest}x]"),
        &format!("`args[0]`: `{}…` is 131072 bytes long, expected at most 131071", &longest[..40]),
    );
    let value = &longest[2..];
    parsed(&format!("name: web\ntag: v1\nenv: [{{name: A, value: {value}}}]"));
    one_mistake(
        &format!("env: [{{name: A, value: {value}x}}]"),
        "`env[0]`: name and value are 131072 bytes long, expected at most 131071",
    );
    one_mistake(
        &format!("args: [{longest}]\nenv: [{{name: A, value: {}}}]", "y".repeat(64 * 1024)),
        "`args` and `env` together are 196611 bytes long, expected at most 196608",
    );
    one_mistake(&format!("args: [{}]", "a,".repeat(4_097)), "`args`: found 4097 entries, expected at most 4096");
}

#[test]
fn cron_keeps_its_rules() {
    let needs_cron = "applies only to schedules; requires `runMode: cron`";
    for (lines, expected) in [
        ("runMode: cron", "`cronSchedule`: missing; `runMode: cron` requires a schedule"),
        ("runMode: cron\ncronSchedule: ''", "`cronSchedule`: missing; `runMode: cron` requires a schedule"),
        ("runMode: cron\ncronSchedule: '0 0 31 2 *'", "`cronSchedule`: `0 0 31 2 *` never fires: no date matches it"),
        ("runMode: cron\ncronSchedule: '61 * * * *'", "`cronSchedule`: minute `61`: `61` is not a number from 0 to 59"),
        ("runMode: job\nreplicas: 2", "`replicas`: a job runs only once, expected 1"),
        ("queue: builds", "`queue`: applies only to jobs; requires `runMode: job`"),
        ("runMode: job\ncronSchedule: '@daily'", "`cronSchedule`: applies only to schedules; requires `runMode: cron`"),
        ("cronSchedule: '@daily'\nreplicas: 2", "`replicas`: a schedule runs once per due time, expected 1"),
        (
            "cronSchedule: '@daily'\nnodes: [{name: n1, replicas: 2}]",
            "`nodes[0].replicas`: a schedule runs once per due time, expected 1",
        ),
        (
            "cronSchedule: '@daily'\nnodes: [{name: all}]",
            "`nodes[0].name`: a schedule runs once per due time; omit `nodes` to let any node run it, or set \
             `cronScope: node` to let each node run it",
        ),
        (
            "cronSchedule: '@daily'\njobMaxRetries: 1\ncronMaxRetries: 1",
            "`cronMaxRetries`: means the same as `jobMaxRetries`; set only one of them",
        ),
        (
            "cronSchedule: '@daily'\njobMaxRetries: 1001",
            "`jobMaxRetries`: found `1001`, expected a whole number of at most 1000",
        ),
        (
            "cronSchedule: '@daily'\ncronAllowConcurrent: true\nconcurrencyPolicy: skip",
            "`cronAllowConcurrent`: means `concurrencyPolicy: allow`; set only one of them",
        ),
        (
            "cronSchedule: '@daily'\ntimezone: Europe/Berlinn",
            "`timezone`: unknown time zone `Europe/Berlinn`; did you mean `Europe/Berlin`?",
        ),
        (
            "cronSchedule: '@daily'\nconcurrencyPolicy: Forbid",
            "`concurrencyPolicy`: found text `Forbid`, expected `skip`, `allow` or `replace`",
        ),
        ("cronSchedule: '@daily'\ncatchUp: some", "`catchUp`: found text `some`, expected `latest`, `none` or `all`"),
        ("cronSchedule: '@daily'\ncatchUpWindowSeconds: 60", "`catchUpWindowSeconds`: requires `catchUp: all`"),
        (
            "cronSchedule: '@daily'\nstartingDeadlineSeconds: 0",
            "`startingDeadlineSeconds`: found `0`, expected a whole number of at least 1",
        ),
        (
            "cronSchedule: '@daily'\nhistoryLimit: 1001",
            "`historyLimit`: found `1001`, expected a whole number of at most 1000",
        ),
        (
            "cronSchedule: '@daily'\njobRetryBackoffSeconds: 5",
            "`jobRetryBackoffSeconds`: requires `jobMaxRetries` to be greater than 0",
        ),
        ("cronSchedule: 0 0 H(30-31) 2 *", "`cronSchedule`: `0 0 H(30-31) 2 *` never fires: no date matches it"),
        ("cronSchedule: 'H(0-60) * * * *'", "`cronSchedule`: minute `H(0-60)`: `60` is not a number from 0 to 59"),
        ("timezone: Europe/Berlin", &format!("`timezone`: {needs_cron}")),
        ("suspend: true", &format!("`suspend`: {needs_cron}")),
        ("catchUp: none", &format!("`catchUp`: {needs_cron}")),
        ("cronScope: node", &format!("`cronScope`: {needs_cron}")),
        ("runMode: service\ncronSchedule: '@daily'", &format!("`cronSchedule`: {needs_cron}")),
        ("jobMaxRetries: 3", &format!("`jobMaxRetries`: {needs_cron}")),
        ("cronTimeoutSeconds: 30", &format!("`cronTimeoutSeconds`: {needs_cron}")),
    ] {
        one_mistake(lines, expected);
    }
}

#[test]
fn only_services_are_spread() {
    assert_eq!(parsed("name: web\ntag: v1\nspread: zone").spread.as_deref(), Some("zone"));
    one_mistake(
        "spread: zone\ncronSchedule: '@daily'",
        "`spread`: applies only to services; use `constraints` to select the nodes of a run",
    );
}

#[test]
fn two_instances_at_once_share_no_port_volume_or_lease() {
    for (lines, expected) in [
        ("singleton: true", "`order`: `start-first` briefly runs two instances, but `singleton` allows only one"),
        ("volumes: [{name: data, path: data}]", "`order`: `start-first` briefly runs two instances, which would"),
        ("ports: [{name: a}, {name: http, port: 80}]", "`order`: `start-first` briefly runs two instances, which"),
        ("cronSchedule: '@daily'", "`order`: applies only to services"),
    ] {
        one_mistake_with(&format!("order: start-first\n{lines}"), expected);
    }
    parsed("name: web\ntag: v1\norder: start-first\nports: [{name: http}]\nsingleton: false");
}

#[test]
fn sandbox_and_limits_keep_their_rules() {
    for (lines, expected) in [
        ("cpuCores: 0.001", "`cpuCores`: found `0.001`, expected at least 0.01"),
        ("memoryMB: 64\nmemoryMaxMB: 32", "`memoryMaxMB`: found `32`, expected at least `memoryMB` (64)"),
        ("cgroupParent: ../x", "`cgroupParent`: `../x` contains `.` or `..`; expected a cgroup path from the root"),
        (
            "capabilities: [NET_BIND_SERVISE]",
            "`capabilities[0]`: unknown capability `NET_BIND_SERVISE`; did you mean `NET_BIND_SERVICE`? `all` keeps all capabilities",
        ),
        ("landlock: {tmp: true}", "`landlock`: requires `mode: landlock`"),
        ("require: strict", "`require`: requires `mode: landlock`"),
        (
            "networkNamespacePath: /run/netns/a\nnonet: true",
            "`nonet`: conflicts with `networkNamespacePath`; set only one of them",
        ),
        (
            "nonet: {localPorts: [{port: 80}]}",
            "`nonet.localPorts[0].port`: found `80`, expected a whole number of at least 1025",
        ),
    ] {
        one_mistake(lines, expected);
    }
    let jails = "`mode`: `jail` is a FreeBSD sandbox, but this narun runs on Linux; use `landlock` instead";
    exactly("name: web\ntag: v1\nmode: jail", &[jails]);
    exactly(
        "name: web\ntag: v1\nmode: jail\njail: {ip4Addresses: [10.0.0.1]}",
        &["`jail`: not supported by this version of narun", jails],
    );
}

#[test]
fn files_are_placed_where_their_path_says() {
    // Escaped as in JSON, which YAML reads.
    let mount = |path: &str| format!("mounts: [{{path: {}, source: {{objectStore: a}}}}]", serde_json::json!(path));
    for outside in [
        "..",
        "../x",
        "../../x",
        "a/../../x",
        "./../x",
        "a/b/../../../x",
        ".//..//x",
        "../",
        "a/../..",
        "./..",
        "..//x",
        "a/./../../x",
    ] {
        one_mistake_with(&mount(outside), "leaves the working directory; expected a path under it, or an absolute one");
    }
    for whole in [".", "./", "./.", "a/..", "a/b/../..", "/", "//", "/.", "/..", "/../..", "/etc/..", "/a/b/../.."] {
        one_mistake_with(&mount(whole), "is an existing directory; expected a file or folder inside it");
    }
    for (odd, told) in [
        ("", "must not be empty"),
        ("  ", "must not be empty"),
        ("a\nb", "allowed characters: all except control characters"),
        ("a\u{1b}[0m", "allowed characters: all except control characters"),
        ("a\0b", "contains a NUL character"),
        ("conf\\", "must not end with a space or a backslash"),
        ("conf ", "must not end with a space or a backslash"),
    ] {
        one_mistake_with(&mount(odd), told);
    }
    for (path, clean) in
        [("...", "..."), ("a/../b", "b"), ("/etc/../x", "/x"), ("a//b/", "a/b"), ("..x", "..x"), ("/../x", "/x")]
    {
        assert_eq!(super::parsed(&format!("name: web\ntag: v1\n{}", mount(path))).mounts[0].path, clean);
    }
    for (lines, told) in [
        ("mounts: [{path: x}]", "`mounts[0].source`: missing"),
        ("mounts: [{path: x, source: {}}]", "`mounts[0].source`: is empty; expected `objectStore`"),
        (
            "mounts: [{path: x, source: {objectStore: a, secret: b}}]",
            "`mounts[0].source`: `objectStore` and `secret` are both set",
        ),
        ("mounts: [{path: x, source: {secret: a/b}}]", "`mounts[0].source.secret`: `a/b` contains `/`"),
        ("mounts: [{path: x, source: {objectStore: a/b}}]", "`mounts[0].source.objectStore`: `a/b` contains `/`"),
        ("mounts: [{path: x, source: {objectStore: a}, mode: rw}]", "`mounts[0].mode`: invalid permissions `rw`"),
        ("mounts: [{path: x, source: {objectStore: a}, mode: 4755}]", "`mounts[0].mode`: invalid permissions `4755`"),
        (
            "mounts: [{path: x, source: {objectStore: a}}, {path: ./x, source: {objectStore: b}}]",
            "`mounts[1].path`: `x` is listed more than once",
        ),
        (
            "mounts: [{path: x, source: {objectStore: a}}]\nonChange: replace",
            "`onChange`: found `replace`, expected `ignore`, `restart`, `reload` or a signal such as `signal:HUP`",
        ),
    ] {
        one_mistake_with(lines, told);
    }
    let spec =
        super::parsed("name: web\ntag: v1\nmounts: [{path: x, source: {objectStore: a}, mode: 0440, owner: 33}]");
    assert_eq!((spec.mounts[0].mode, spec.mounts[0].owner.as_deref()), (Some(0o440), Some("33")));
}

#[test]
fn what_is_not_carried_out_is_checked_all_the_same() {
    for (lines, expected) in [
        ("mode: fast", "`mode`: found text `fast`, expected `exec`, `landlock` or `jail`"),
        ("networkNamespacePath: netns", "`networkNamespacePath`: `netns` does not begin with `/`"),
        ("stopSignal: SIGFOO", "`stopSignal`: unsupported stop signal `SIGFOO`"),
        ("user: 'a b'", "`user`: `a b` contains ` `; allowed characters: all except spaces, `:` and `/`"),
        ("cronSchedule: '@daily'\ntimezone: Mars/Olympus", "`timezone`: unknown time zone `Mars/Olympus`"),
        ("cronSchedule: '@daily'\nhistoryLimit: 0", "`historyLimit`: found `0`"),
        ("memoryMB: 64\nmemoryMaxMB: 32", "`memoryMaxMB`: found `32`, expected at least `memoryMB` (64)"),
        ("landlock: {paths: [{path: /srv, modes: rz}]}", "`landlock.paths[0].modes`: `rz` contains `z`"),
        ("landlock: {paths: [{path: /srv, modes: rr}]}", "`landlock.paths[0].modes`: `rr` contains `r` twice"),
        ("landlock: {paths: [{path: ''}]}", "`landlock.paths[0].modes`: missing"),
        ("landlock: {tmp: true}", "`landlock`: requires `mode: landlock`"),
        ("landlock: {Tmp: true}", "`landlock.Tmp`: unknown field; did you mean `tmp`?"),
        (
            "nonet: {localPorts: [{port: 80}]}",
            "`nonet.localPorts[0].port`: found `80`, expected a whole number of at least 1025",
        ),
        ("nonet: {localPorts: [{port: 8080, protocol: sctp}]}", "`nonet.localPorts[0].protocol`: found text `sctp`"),
        ("metrics: {port: 70000}", "`metrics.port`: found `70000`"),
        ("metrics: {path: /m}", "`metrics.port`: missing"),
        ("jail: {ip4Addresses: [300.0.0.1]}", "`jail.ip4Addresses[0]`: invalid IPv4 address `300.0.0.1`"),
        ("health: {}", "`health`: found 0 probes"),
        ("health: {tcp: {port: 1}, http: {port: 1}}", "`health`: found 2 probes"),
        ("health: {exec: {command: []}}", "`health.exec.command`: must name a program"),
        ("health: {http: {port: 80, path: status}}", "`health.http.path`: "),
        ("cronSchedule: '@daily'\nhealth: {tcp: {port: 1}}", "`health`: applies only to services"),
        ("cronSchedule: '@daily'\nmaxUnavailable: 2", "`maxUnavailable`: applies only to services"),
        ("sockets: [{name: a, address: ftp}]", "`sockets[0].address`: invalid listen address `ftp`"),
        (
            "sockets: [{name: a, address: '80'}, {name: a, address: '81'}]",
            "`sockets[1].name`: `a` is listed more than once",
        ),
        (
            "sockets: [{name: a, address: '80'}, {name: b, address: '*:80'}]",
            "`sockets[1].address`: `[::]:80` is listed",
        ),
        ("preStart: ['', a]", "`preStart`: must name a program"),
        ("preStart: [mkdir -p x]", "`preStart`: `mkdir -p x` is a single string; expected a program and its arguments"),
        ("args: ['${NARUN_PORT_WEB}']", "`args[0]`: refers to an undeclared port; add `ports: [{name: web}]`"),
        ("onChange: reload", "`onChange`: `reload` requires the field `reload`"),
        ("onChange: restart\nreload: [a]", "`reload`: requires `onChange: reload`"),
        ("cronSchedule: '@daily'\nsingleton: true", "`singleton`: applies only to services"),
        ("singleton: true\nreplicas: 2", "`singleton`: found 2 instances, expected 1"),
        (
            "singleton: true\nnodes: [{name: all, replicas: 1}]",
            "`singleton`: allows one instance in the cluster; `name: all`",
        ),
        ("cronSchedule: '@daily'\ncatchUpWindowSeconds: 60", "`catchUpWindowSeconds`: requires `catchUp: all`"),
        ("constraints: {platform: linux}", "`constraints.platform`: invalid platform `linux`"),
        ("constraints: {labels: {zone: [a]}}", "`constraints.labels.zone`: found a list, expected text"),
        ("constraints: {labels: {'': a}}", "`constraints.labels.`: must not be empty"),
        ("constraints: {labels: {zone: 'a b'}}", "`constraints.labels.zone`: `a b` contains ` `"),
        ("constraints: {os: Plan9}", "`constraints.os`: `Plan9` contains `P`"),
        (
            "constraints: {platform: linux/amd64, arch: arm64}",
            "`constraints.arch`: conflicts with `constraints.platform`",
        ),
        ("constraints: {coresMin: -1}", "`constraints.coresMin`: found `-1`, expected a whole number of at least 0"),
        ("constraints: {memoryMinMB: '64'}", "`constraints.memoryMinMB`: found text `64`, expected a whole number"),
        ("constraints: {landlockMin: 5000}", "`constraints.landlockMin`: found `5000`"),
        ("constraints: {cgroup: v3}", "`constraints.cgroup`: found text `v3`, expected `v1`, `v2` or `hybrid`"),
        ("constraints: {corseMin: 4}", "`constraints.corseMin`: unknown field; did you mean `coresMin`?"),
    ] {
        let mistakes = refused(&format!("name: web\ntag: v1\n{lines}\n")).to_string();
        assert!(mistakes.lines().any(|line| line.starts_with(expected)), "{lines}\n{mistakes}");
    }
}

#[test]
fn all_mistakes_are_reported_at_once() {
    exactly(
        "name: My App\nreplicas: 0\nCPUCores: 2\nenv: [{name: 'A B'}, {name: B, value: [x]}]\nargs: x\nrunMode: cron\n",
        &[
            "`name`: `My App` contains `M`; a name may contain only the letters a-z, digits, `-`, `_` and `.`",
            "`tag`: missing",
            "`replicas`: found `0`, expected a whole number of at least 1",
            "`CPUCores`: unknown field; did you mean `cpuCores`?",
            "`env[0].name`: `A B` contains ` `; allowed characters: all except spaces and `=`",
            "`env[1].value`: found a list, expected text",
            "`args`: found text `x`, expected a list",
            "`cronSchedule`: missing; `runMode: cron` requires a schedule",
        ],
    );
}

#[test]
fn mistakes_of_options_name_the_options() {
    let flags = Flags {
        name: Some("my app".to_owned()),
        node: Some("n/1".to_owned()),
        replicas: Some("three".to_owned()),
        job_max_retries: Some("-1".to_owned()),
        job_timeout_seconds: Some("5".to_owned()),
        args: vec!["a\0b".to_owned()],
        env: vec!["A".to_owned(), "=x".to_owned(), "B=1".to_owned(), "B=2".to_owned()],
        ..Flags::default()
    };
    let mut found: Vec<_> = ServiceSpec::from_flags(&flags).unwrap_err().iter().map(ToString::to_string).collect();
    found.sort();
    assert_eq!(
        found,
        [
            "`--arg`: contains a NUL character, which cannot be passed to a program",
            "`--env`: `A` has no `=`, expected `NAME=VALUE`",
            "`--env`: `B` is listed more than once",
            "`--env`: must not be empty",
            "`--job-max-retries`: applies only to schedules; requires `--run-mode cron`",
            "`--job-max-retries`: found `-1`, expected a whole number of at least 0",
            "`--job-timeout-seconds`: applies only to schedules; requires `--run-mode cron`",
            "`--name`: `my app` contains ` `; a name may contain only the letters a-z, digits, `-`, `_` and `.`",
            "`--node`: `n/1` contains `/`; a name may contain only the letters a-z, digits, `-`, `_` and `.`",
            "`--replicas`: found text `three`, expected a whole number",
            "`--tag`: missing",
        ]
    );
    let cron = Flags { run_mode: Some("cron".to_owned()), replicas: Some("2".to_owned()), ..Flags::default() };
    let found = ServiceSpec::from_flags(&cron).unwrap_err().to_string();
    assert!(found.contains("`--replicas`: a schedule runs once"), "{found}");
    assert!(found.contains("`--cron-schedule`: missing; `--run-mode cron` requires a schedule"), "{found}");
}

#[test]
fn local_conflicts_with_the_name_of_the_same_node() {
    let mut spec = parsed("name: web\ntag: v1\nnodes: [{name: n1}, {name: local, replicas: 2}]");
    let before = spec.clone();
    let mistakes = spec.resolve_local(&NodeName::new("n1").unwrap()).unwrap_err();
    assert_eq!(
        mistakes.to_string(),
        "`nodes[1].name`: `local` is the node `n1` here, which `nodes` also lists; list it only once"
    );
    assert_eq!(spec, before);
}

#[test]
fn a_value_that_yaml_has_taken_away_is_refused() {
    for value in ["", "~", "null", "#s3cret", "&t0ken"] {
        let text = format!("name: a\ntag: v1\nenv:\n  - name: PASSWORD\n    value: {value}\n");
        let mistakes = ServiceSpec::parse(&text).unwrap_err().to_string();
        assert!(mistakes.contains("env[0].value") && mistakes.contains("quotes"), "{value}: {mistakes}");
    }
    ServiceSpec::parse("name: a\ntag: v1\nenv:\n  - name: PASSWORD\n    value: \"\"\n").unwrap();
}

/// Quartz, recognisable by `?`, counts weekdays from 1. A specification that is already stored keeps running.
#[test]
fn weekdays_that_are_counted_in_two_ways_are_refused() {
    let ambiguous = "0 0 12 ? * 2-6";
    one_mistake(
        &format!("cronSchedule: {ambiguous}"),
        "`cronSchedule`: weekday `2-6`: Quartz counts Sunday as 1, narun as 0; use names, `MON-FRI` or `TUE-SAT`",
    );
    for good in ["0 0 12 ? * MON-FRI", "0 0 12 ? * *", "0 0 12 * * 2-6", "0 12 ? * 2"] {
        parsed(&format!("name: web\ntag: v1\ncronSchedule: {good}"));
    }
    let fields = r#""name":"a","tag":"v1","replicas":1,"runMode":"cron""#;
    let stored = format!(r#"{{"version":1,{fields},"cronSchedule":"{ambiguous}"}}"#);
    let spec = ServiceSpec::from_stored(stored.as_bytes()).unwrap();
    assert_eq!(ServiceSpec::from_yaml(&spec.to_yaml()).unwrap(), spec);
}

#[test]
fn an_empty_schedule_on_the_command_line_makes_no_service() {
    let flags = crate::Flags {
        name: Some("a".into()),
        tag: Some("v1".into()),
        cron_schedule: Some(String::new()),
        ..crate::Flags::default()
    };
    let mistakes = ServiceSpec::from_flags(&flags).unwrap_err().to_string();
    assert!(mistakes.contains("--cron-schedule"), "{mistakes}");
}
