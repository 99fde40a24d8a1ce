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

fn with_keys(keys: &str) -> String {
    format!("{{services: {{web: {{image: a, {keys}}}}}, volumes: {{data: {{}}}}, secrets: {{pw: {{file: pw}}}}}}")
}

fn web(keys: &str) -> (Value, String) {
    let (app, notes) = app(&with_keys(keys));
    (app["services"]["web"].clone(), notes)
}

#[test]
fn a_write_to_a_mount_lasts_or_fails() {
    let (web, notes) = web("volumes: ['./site:/srv/', './a.conf:/etc/a:ro', './empty:/e', './new:/n', /srv/cache]");
    assert_eq!(web["files"], json!(["./site:/srv", "./a.conf:/etc/a"]));
    let names: Vec<&Value> = web["volumes"].as_array().unwrap().iter().map(|volume| &volume["name"]).collect();
    assert_eq!(names, ["bind-empty", "bind-new", "anonymous-srv-cache"]);
    assert!(notes.contains("`./site` becomes a read-only copy") && notes.lines().count() == 3, "{notes}");
}

#[test]
fn a_service_stays_on_the_node_whose_files_it_writes() {
    assert_eq!(web("volumes: ['/etc/localtime:/etc/localtime:ro']").0["nodes"], Value::Null);
    let (pinned, _) = web("volumes: ['~/media:/media'], scale: 2");
    assert_eq!(pinned["nodes"], json!([{ "name": "local", "replicas": 2 }]));
    assert_eq!(pinned["hostMounts"][0]["source"], "/home/ann/media");
    assert_eq!(web("volumes: ['/m:/m'], x-narun: {nodes: [{name: n2}]}").0["nodes"], json!([{ "name": "n2" }]));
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
        ("volumes: ['data:/a'], scale: 2", "the replicas cannot share"),
        ("volumes: ['./empty:/a', './empty:/b:ro']", "also mounted"),
        ("volumes: ['data:/a']}, db: {image: b, volumes: ['data:/b']", "also mounted by `services.web.volumes[0]`"),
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
    let keys = ["dns: a", "privileged: true", "enviroment: [A=1]", "env_file: missing.env", "depends_on: [db]"];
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
        key in "(command|ports|volumes|tmpfs|user|mem_limit|stop_grace_period|build|extends|secrets|networks|x-narun)",
        value in "[-${}:/.~ab019é'\\\\ ]{0,14}",
        shape in 0..3_usize,
    ) {
        let value = [json!(value), json!([value]), json!({ value.as_str(): [value] })][shape].clone();
        if let Ok(found) = converted(&with_keys(&format!("{key}: {value}")), &[]) {
            let _ = App::parse(&found.yaml);
        }
    }
}
