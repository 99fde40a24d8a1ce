//! Tests of what narun makes of a Compose project. `tests/real` compares the reading itself with Docker Compose.

use proptest::prelude::*;

use super::*;
use crate::app::App;

/// Files by their paths. A path that ends with `/` is a directory, whose text says whether it has files.
struct Files<'a>(Vec<(&'a str, &'a str)>);

impl Files<'_> {
    fn get(&self, path: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| *name == path.trim_start_matches("./")).map(|(_, text)| *text)
    }
}

impl Host for Files<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        self.get(path).map(Vec::from).ok_or_else(|| "no such file".to_owned())
    }

    fn entry(&self, path: &str) -> Entry {
        match self.get(&format!("{path}/")) {
            Some("") => Entry::EmptyFolder,
            Some(_) => Entry::Folder,
            None => self.get(path).map_or(Entry::Missing, |_| Entry::File),
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        (name == "HOME").then(|| "/home/ann".to_owned())
    }
}

fn converted(text: &str, more: &[(&str, &str)]) -> Result<Converted, Mistakes> {
    let known = [("compose.yaml", text), ("site/", "files"), ("empty/", ""), ("a.conf", "a"), ("pw", "s3cret\n")];
    convert(&Options { folder: "My Shop".to_owned(), ..Options::default() }, &Files([more, &known].concat()))
}

/// The app file of a project that can be deployed, and its notes.
fn app(text: &str) -> (Value, String) {
    let Converted { yaml, notes, refused, .. } = converted(text, &[]).unwrap();
    assert_eq!(refused, None);
    App::parse(&yaml).unwrap_or_else(|mistakes| panic!("{mistakes}\n{yaml}"));
    (serde_norway::from_str(&yaml).unwrap(), notes.iter().map(|note| format!("{note}\n")).collect())
}

#[test]
fn the_examples_of_the_manual_can_be_deployed() {
    use crate::tests::examples::{COMPOSE, examples};
    let apps: Vec<_> = examples().iter().filter(|text| text.starts_with(COMPOSE)).map(|text| app(text)).collect();
    assert!(!apps.is_empty());
}

fn with_keys(keys: &str) -> String {
    format!("{{services: {{web: {{image: a, {keys}}}}}, volumes: {{data: {{}}}}, secrets: {{pw: {{file: pw}}}}}}")
}

fn web(keys: &str) -> (Value, String) {
    let (app, notes) = app(&with_keys(keys));
    (app["services"]["web"].clone(), notes)
}

/// The specifications of a project that is deployed after `before`, by a client with further files.
fn deployed(text: &str, more: &[(&str, &str)], before: &Deployed) -> Result<Deployed, String> {
    let options = Options { folder: "shop".to_owned(), deployed: before.clone(), ..Options::default() };
    let found = convert(&options, &Files([more, &[("compose.yaml", text)]].concat())).unwrap();
    found.refused.map_or(Ok(()), |refused| Err(refused.to_string()))?;
    let spec = |mut part: crate::app::Part| {
        for file in &part.files {
            part.spec
                .mount(file.given.split_once(':').unwrap().1, narun_core::ids::FileName::new("file").unwrap())
                .unwrap();
        }
        (part.name.to_string(), crate::ServiceSpec::from_yaml(&part.spec.to_yaml()).unwrap())
    };
    Ok(Deployed { parts: App::parse(&found.yaml).unwrap().parts.into_iter().map(spec).collect(), ..before.clone() })
}

#[test]
fn a_write_to_a_mount_lasts_or_fails() {
    let volumes = "volumes: ['./site:/srv/', './a.conf:/etc/a:ro', './empty:/e', './new:/n', /srv/cache]";
    let (one, notes) = web(volumes);
    assert_eq!([&one["files"][0]["path"], &one["files"][1]["path"]], ["./site:/srv", "./a.conf:/etc/a"]);
    let names: Vec<&Value> = one["volumes"].as_array().unwrap().iter().map(|volume| &volume["name"]).collect();
    assert_eq!(names, ["bind-site", "bind-empty", "bind-new", "anonymous-srv-cache"]);
    assert_eq!(notes.lines().count(), 3, "{notes}");
    let (replicas, notes) = web("volumes: ['./site:/srv'], scale: 2");
    assert!(replicas["volumes"].is_null() && replicas["sharedVolumes"].is_null() && notes.contains("read-only copy"));
}

#[test]
fn no_later_client_changes_what_a_mount_shows() {
    let text = "services: {a: {image: a, volumes: ['./m:/m', './m/in:/in']}, b: {image: b, volumes: ['./m:/data']}}";
    let first = deployed(text, &[], &Deployed::default()).unwrap();
    assert_eq!(first.parts["a"].shared_volumes[1].subpath.as_deref(), Some("in"));
    assert_eq!(deployed(text, &[("m/", "files"), ("m/in/", "files")], &first), Ok(first));

    for mount in ["./m:/m", "./m:/m:ro"] {
        let text = format!("services: {{a: {{image: a, volumes: ['{mount}']}}}}");
        let first = deployed(&text, &[("m/", "files")], &Deployed::default()).unwrap();
        assert!(deployed(&text, &[], &first).is_err());
        assert_eq!(deployed(&text, &[("m/", "")], &first), Ok(first));
    }
}

#[test]
fn a_volume_keeps_its_name_when_a_similar_path_is_added() {
    let names = |mounts: &str, before: &Deployed| {
        let found = deployed(&format!("services: {{a: {{image: a, volumes: [{mounts}]}}}}"), &[], before).unwrap();
        (found.parts["a"].volumes.iter().map(|it| it.name.to_string()).collect::<Vec<_>>(), found)
    };
    let (_, first) = names("'./a-b:/one'", &Deployed::default());
    let (both, second) = names("'./a/b:/two', './a-b:/one'", &first);
    assert!(both[1] == "bind-a-b" && both[0].starts_with("bind-a-b."), "{both:?}");
    assert_eq!(names("'./a/b:/two'", &second).0, both[..1]);
}

#[test]
fn a_cluster_with_older_nodes_gets_no_newer_field_for_a_file_that_they_accept() {
    let text = "{services: {a: {image: a, volumes: ['./m:/m'], tty: true, user: '7', depends_on: [b], networks: [n],
        ulimits: {nofile: {soft: 1, hard: 2}}}, b: {image: b}}, networks: {n: {}}}";
    let newest = |has_older_nodes| {
        let found = deployed(text, &[("m/", "files")], &Deployed { has_older_nodes, ..Deployed::default() }).unwrap();
        found.parts.values().flat_map(|spec| spec.gated_fields().map(|(_, since)| since)).max()
    };
    assert_eq!([newest(true), newest(false)], [Some((0, 13)), Some((0, 14))]);
}

#[test]
fn services_that_share_a_volume_have_only_shared_ones() {
    let (app, _) =
        app("{volumes: {files: {x-narun: {backup: {schedule: '@daily'}}}, own: {}, db: {x-narun: {sizeMB: 9}}},
      services: {
        app: {image: a, volumes: ['files:/files', 'own:/own', /cache, '/srv/a:/a']},
        web: {image: a, volumes: ['files:/files:ro', /cache]},
        db: {image: a, volumes: ['db:/data'], x-narun: {volumes: [{name: db, backup: {keep: 2}}]}}}}");
    let (services, shared) = (&app["services"], app["sharedVolumes"].as_object().unwrap());
    assert_eq!((shared.len(), &shared["files"]["backup"]["schedule"]), (4, &json!("@daily")));
    assert_eq!(services["web"]["sharedVolumes"][0], json!({ "name": "files", "path": "/files", "readOnly": true }));
    assert!(services["app"]["nodes"].is_null() && services["app"]["volumes"].is_null());
    assert_eq!(
        services["db"]["volumes"],
        json!([{ "name": "db", "path": "/data", "sizeMB": 9, "backup": { "keep": 2 } }])
    );
}

#[test]
fn a_service_stays_on_the_node_whose_files_it_mounts() {
    assert_eq!(web("volumes: ['/etc/localtime:/etc/localtime:ro'], devices: [/dev/fuse]").0["nodes"], Value::Null);
    for keys in ["volumes: ['/srv/media:/media:ro']", "devices: ['/dev/dri:/dev/dri']"] {
        assert_eq!(web(keys).0["nodes"], json!([{ "name": "local", "replicas": 1 }]), "{keys}");
    }
    let (pinned, _) = web("volumes: ['~/media:/media'], scale: 2");
    assert_eq!(pinned["nodes"], json!([{ "name": "local", "replicas": 2 }]));
    assert_eq!(pinned["hostMounts"][0]["source"], "/home/ann/media");
    assert_eq!(web("volumes: ['/m:/m'], x-narun: {nodes: [{name: n2}]}").0["nodes"], json!([{ "name": "n2" }]));
}

#[test]
fn a_long_name_is_shortened_and_volumes_from_shares_the_declared_volumes() {
    let long = "a".repeat(60);
    let (app, _) = app(&format!(
        "{{volumes: {{v: }}, services: {{{long}: {{image: a, volumes: ['v:/v']}}, b: {{image: a, volumes_from: ['{long}:ro']}}}}}}"
    ));
    let key = app["services"]["b"]["dependsOn"][0].as_str().unwrap();
    assert_eq!(app["services"][key]["aliases"], json!([long]));
    assert_eq!(app["services"]["b"]["sharedVolumes"], json!([{ "name": "v", "path": "/v", "readOnly": true }]));
}

#[test]
fn only_a_server_is_restarted_without_a_policy() {
    let keys =
        ["", "restart: 'no'", "restart: 'on-failure:3'", "ports: [80]", "expose: [80]", "healthcheck: {test: a}"];
    assert_eq!(keys.map(|keys| web(keys).0["maxRestarts"].as_u64()), [Some(0), Some(0), Some(3), None, None, None]);
}

#[test]
fn dropping_a_capability_needs_no_role() {
    let settings = |keys: &str| {
        let found = deployed(&format!("services: {{a: {{image: a, {keys}}}}}"), &[], &Deployed::default()).unwrap();
        (found.parts["a"].confinement.capabilities.is_some(), found.parts["a"].privileges().settings.len())
    };
    let keys =
        ["cap_drop: [NET_RAW]", "cap_drop: [MKNOD]", "cap_add: [NET_ADMIN]", "ulimits: {nofile: {soft: 1, hard: 2}}"];
    assert_eq!(keys.map(settings), [(true, 0), (false, 0), (true, 1), (false, 0)]);
}

#[test]
fn what_narun_cannot_do_is_refused_by_name() {
    let own = [
        ("privileged: true", "`services.web.privileged`: not supported"),
        ("imgae: b", "`services.web.imgae`: unknown key; did you mean `image`?"),
        ("enviroment: [A=1]", "did you mean `environment`?"),
        ("cpu_count: 1", "not supported"),
        (r"volumes: ['.\site:/a']", "a Windows path"),
        (r"volumes: ['C:\Users\a:/a']", "a Windows path"),
        ("volumes: ['c:/Users/a:/a:ro']", "a Windows path"),
        ("volumes: [{type: bind, source: 'C:/a', target: /a}]", "a Windows path"),
        (r"env_file: .\a.env", "a Windows path"),
        ("deploy: {resources: {reservations: {devices: [a]}}}", "reservations.devices`: not supported"),
        ("network_mode: 'service:db'", "`services.web.network_mode`"),
        ("ports: ['8000-8005:80']", "not a range"),
        ("volumes: ['./site:/var/lib/mysql']", "seems to hold data"),
        ("volumes: ['./typo.conf:/a:ro']", "does not exist"),
        ("volumes: ['${UNSET}:/a']", "is a variable not set?"),
        ("volumes: ['other:/a']", "not declared"),
        ("security_opt: ['seccomp:own.json']", "is not supported"),
        ("devices: ['/dev/sda:/dev/sda:r']", "expected `rw`"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}, environment: {A: '10.0.0.2:53'}", "other keys use it"),
        ("depends_on: [db]}, db: {image: b, profiles: [dev]", "no active profile"),
        ("}, Web: {image: b", "also becomes `web`"),
        ("entrypoint: []", "requires `command`"),
        ("env_file: missing.env", "cannot read missing.env"),
        ("command: 'echo \"a'", "quotes are closed"),
    ];
    for (keys, wanted) in own {
        let refused = converted(&with_keys(keys), &[]).unwrap().refused.map(|it| it.to_string()).unwrap_or_default();
        assert!(refused.contains(wanted) && refused.lines().count() == 1, "{keys}: {refused}");
    }
    assert_eq!(web("privileged: false, devices: [], x-other: 1").1, "");
}

#[test]
fn only_an_unsupported_key_is_to_be_removed() {
    let keys = ["pid: host", "privileged: true", "enviroment: [A=1]", "env_file: missing.env", "depends_on: [db]"];
    let found = keys.map(|keys| converted(&with_keys(keys), &[]).unwrap().has_unsupported);
    assert_eq!(found, [true, true, false, false, false]);
}

#[test]
fn services_keep_their_names_and_their_order() {
    let (app, notes) = app("services:
      Web: {image: a, links: ['db_:sql'], depends_on: {setup: {condition: service_completed_successfully}}}
      db_: {image: a, container_name: Shop_DB, hostname: same, restart: unless-stopped}
      setup: {build: ., restart: 'no', hostname: same}");
    let services = &app["services"];
    assert_eq!((&app["name"], &services["web"]["dependsOn"]), (&json!("myshop"), &json!(["setup", "db"])));
    assert_eq!([&services["db"]["mayNeed"], &services["setup"]["mayNeed"]], [&json!(["web"]), &Value::Null]);
    assert_eq!(services["db"]["aliases"], json!(["db_", "shop_db", "sql"]));
    assert_eq!(["web", "db", "setup"].map(|name| &services[name]["restart"]), ["on-failure", "always", "never"]);
    assert_eq!((&services["setup"]["image"], &notes[..]), (&json!("localhost/myshop-setup"), ""));
}

#[test]
fn the_values_of_secrets_stay_out_of_the_app_file_and_the_messages() {
    let text = with_keys("secrets: [pw], env_file: a.env");
    let found = converted(&text, &[("a.env", "A=pa$sword1\nDB_PASSWORD=hunter2")]).unwrap();
    assert_eq!((found.secrets[0].0.as_str(), found.secrets[0].1.expose()), ("myshop.pw", &b"s3cret\n"[..]));
    let notes = format!("{:?}", found.notes);
    assert!(!found.yaml.contains("s3cret") && !notes.contains("sword1") && !notes.contains("hunter2"), "{notes}");
    assert!(notes.contains("a.env: line 1") && notes.contains("`DB_PASSWORD`: stored unencrypted"), "{notes}");
}

#[test]
fn x_narun_adds_fields() {
    let (web, _) = web("expose: [80], environment: {A: b}, secrets: [pw], x-narun: {routes: [{host: a.b}],
        env: {C: {secret: c}}, mounts: [{path: /c, source: {secret: c}, mode: 0640}]}");
    assert_eq!(web["routes"], json!([{ "host": "a.b", "port": 80 }]));
    assert_eq!(web["env"], json!({ "A": "b", "C": { "secret": "c" } }));
    assert_eq!([&web["mounts"][0]["mode"], &web["mounts"][1]["mode"]], ["0444", "0640"]);
}

#[test]
fn cycles_and_growth_have_limits() {
    let error = |text: &str, more: &[(&str, &str)]| converted(text, more).unwrap_err().to_string();
    assert!(error("services: {a: {extends: b}, b: {extends: a}}", &[]).contains("cycle"));
    let doubling = format!("A=12345678\n{}", "A=$A$A\n".repeat(40));
    assert!(error("services: {}", &[(".env", &doubling)]).contains("exceed"));
}

proptest! {
    #[test]
    fn no_value_of_any_key_panics(
        key in "command|ports|volumes|tmpfs|user|mem_limit|build|extends|secrets|networks|devices|ulimits|dns|x-narun",
        value in "[-${}:/.~ab019é'\\\\ ]{0,14}",
        shape in 0..3_usize,
    ) {
        let value = [json!(value), json!([value]), json!({ value.as_str(): [value] })][shape].clone();
        if let Ok(found) = converted(&with_keys(&format!("{key}: {value}")), &[]) {
            let _ = App::parse(&found.yaml);
        }
    }
}
