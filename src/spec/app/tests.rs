//! Tests of app files and Procfiles.

use super::*;
use crate::{EnvFiles, EnvVar};

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).unwrap()
}

fn mistakes(text: &str) -> String {
    App::parse(text).unwrap_err().to_string()
}

const SHOP: &str = "
name: shop
user: app
preDeploy: ./manage migrate
services:
  db: {source: none, command: /usr/bin/postgres, user: postgres}
  worker: {command: ./worker, dependsOn: web}
  web: {command: ./web, replicas: 2, dependsOn: [db], files: [web.conf]}
  dump: {source: dump.sh, cronSchedule: '@daily'}
";

#[test]
fn parts_are_named_after_the_app_and_get_its_defaults() {
    let app = App::parse(SHOP).unwrap();
    let row = |part: &Part| (part.spec.name.to_string(), part.spec.privileges().user.unwrap(), part.source.join(" "));
    let expected = [("db", "postgres", ""), ("worker", "app", "."), ("web", "app", "."), ("dump", "app", "dump.sh")];
    let expected = expected.map(|(part, user, source)| (format!("shop-{part}"), user.to_owned(), source.to_owned()));
    assert_eq!(app.parts.iter().map(row).collect::<Vec<_>>(), expected);
    assert_eq!(app.parts[1].depends_on, [name("web")]);
    assert_eq!(app.parts[2].files, [LocalFile { given: "web.conf".into(), keeps_modes: false }]);
    assert!(app.parts[2].given.replicas && !app.parts[1].given.replicas);
}

#[test]
fn a_command_line_without_a_source_runs_through_the_shell() {
    let app = App::parse("{name: shop, services: {a: {source: none, command: redis-server --port 1}}}").unwrap();
    assert_eq!(app.parts[0].spec.command.as_deref(), Some("/bin/sh"));
    assert_eq!(app.parts[0].spec.args, ["-c", "exec redis-server --port 1", "sh"]);
}

#[test]
fn pre_deploy_goes_to_the_service_with_the_apps_code_that_starts_first() {
    let app = App::parse(SHOP).unwrap();
    assert_eq!(app.pre_deploy, Some(name("web")));
    let commands: Vec<String> = app.parts.iter().map(|part| part.spec.pre_deploy.join("|")).collect();
    assert_eq!(commands, ["", "", "sh|-c|./manage migrate", ""]);
}

#[test]
fn errors_have_their_place_in_the_file() {
    let long = "a".repeat(60);
    for (services, expected) in [
        ("{web: {replicas: 0}}", "`services.web.replicas`: found `0`"),
        ("{web: {tag: v1}}", "`services.web.tag`: not allowed"),
        ("{web: {}, web: {}}", "`services.web`: given twice"),
        ("{Web: {}}", "`services.Web`: `Web` contains"),
        (&format!("{{{long}: {{}}}}"), "65 characters long"),
        ("{web: {runMode: job}}", "only services and schedules"),
        ("{web: {dependsOn: db}}", "the app has no service `db`"),
        ("{web: {dependsOn: {db: {}}}}", "found a map, expected text or a list"),
        ("{web: {dependsOn: dump}, dump: {cronSchedule: '@daily'}}", "`dump` is a schedule"),
        ("{a: {dependsOn: b}, b: {dependsOn: a}, c: {dependsOn: a}}", "`services.a.dependsOn`: a cycle of `a`, `b`:"),
        ("{a: {dependsOn: a}}", "a cycle of `a`:"),
        ("{dump: {cronSchedule: '@daily'}}, preDeploy: x", "`preDeploy`: needs a service"),
        ("{a: {}, b: {}}, user: 'a b'", "`user`: "),
        ("{a: {}}, secretFile: .env", "did you mean `secretsFile`?"),
        ("{}", "found 0 entries"),
        ("[web]", "found a list"),
    ] {
        let found = mistakes(&format!("{{name: shop, services: {services}}}"));
        assert!(found.contains(expected) && found.lines().count() == 1, "{services}: {found}");
    }
    assert_eq!(mistakes("services: {web: {}}"), "`name`: missing");
    assert!(mistakes("{name: web, tag: v1}").contains("narun deploy --config"));
}

#[test]
fn later_sources_of_variables_override_earlier_ones() {
    let text = "
name: shop
envFile: shared.env
env: [{name: B, value: shared}]
secretsFile: .env
services:
  web: {ports: [{name: http}], envFile: [web.env], env: [{name: E, value: own}]}
";
    let read = |path: &str| {
        let names = match path {
            "shared.env" => "A B C",
            ".env" => "C D PORT EMPTY",
            _ => "D E",
        };
        Ok(names.split(' ').map(|name| format!("{name}={path}\n").replace("EMPTY=.env", "EMPTY=")).collect())
    };
    let app = App::parse_with(text, &mut EnvFiles::new(&read)).unwrap();
    let secrets: Vec<&str> = app.secrets.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(secrets, ["shop.C", "shop.D", "shop.PORT"]);
    let shown =
        |one: &EnvVar| format!("{}={}{}", one.name, one.value, one.secret.as_ref().map_or("", |it| it.as_str()));
    let env: Vec<String> = app.parts[0].spec.env.iter().map(shown).collect();
    assert_eq!(env, ["B=shared", "A=shared.env", "C=shop.C", "D=web.env", "EMPTY=", "E=own"]);
}

#[test]
fn a_procfile_becomes_an_app() {
    let text =
        "\u{feff}# processes\r\nweb:gunicorn -b :$PORT app:app\r\n\r\nrelease: ./migrate\r\nWorker : rq worker\r\n";
    let file = from_procfile(&"shop".parse().unwrap(), text, true).unwrap();
    let app = App::parse(&file).unwrap();
    let names: Vec<&str> = app.parts.iter().map(|part| part.spec.name.as_str()).collect();
    assert_eq!(names, ["shop-web", "shop-worker"]);
    assert!(file.contains("command: gunicorn -b :$PORT app:app\n"), "{file}");
    assert_eq!((app.parts[0].spec.ports.len(), app.parts[1].spec.ports.len()), (1, 0));
    assert_eq!(app.parts[0].spec.pre_deploy, ["sh", "-c", "./migrate"]);
    assert_eq!(app.secrets_file.as_deref(), Some(".env"));
}

#[test]
fn a_wrong_procfile_is_refused_by_line() {
    for (text, expected) in [
        ("web: a\n./worker", "line 2: expected `NAME: COMMAND`"),
        ("web: a\nweb: b", "line 2: `web` is given twice"),
        ("web:", "line 1: `web` has no command"),
        ("release: ./migrate", "found no process"),
    ] {
        let found = from_procfile(&"shop".parse().unwrap(), text, false).unwrap_err().to_string();
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn a_folder_names_its_app() {
    assert_eq!(name_of_folder("My Shop_2 (copy)"), Some("my-shop-2-copy".parse().unwrap()));
    assert_eq!(name_of_folder(&"a-".repeat(50)).unwrap().as_str().len(), 39);
    assert_eq!(name_of_folder("商店"), None);
}

#[test]
fn shared_volumes_become_a_part_and_former_names_are_completed() {
    let app = App::parse(
        "{name: shop, sharedVolumes: {uploads: {renamedFrom: web/media}, cache: null}, services: {
          web: {order: start-first, sharedVolumes: [{name: uploads, path: a, readOnly: true}]},
          pg: {renamedFrom: db, volumes: [{name: data, path: a}, {name: log, path: b, renamedFrom: wal}]}}}",
    )
    .unwrap();
    let volumes = app.parts.iter().flat_map(|part| &part.spec.volumes);
    let former: Vec<String> = volumes.filter_map(|it| Some(it.renamed_from.as_ref()?.to_string())).collect();
    assert_eq!(former, ["shop-db/data", "shop-db/wal", "shop-web/media"]);
    let owners: Vec<bool> = app.parts.iter().map(|it| it.spec.owns_shared_volumes(!it.source.is_empty())).collect();
    assert_eq!(owners, [false, false, true]);
    for Part { spec, .. } in &app.parts {
        assert_eq!(ServiceSpec::from_stored(&spec.to_stored()).as_ref(), Ok(spec));
    }
}

#[test]
fn mistakes_in_shared_and_renamed_volumes_name_their_place() {
    const MOUNT: &str = "sharedVolumes: [{name: a, path: a}]";
    for (shared, services, expected) in [
        ("{}", format!("web: {{{MOUNT}}}"), "services.web.sharedVolumes[0].name"),
        ("[a]", "web: {}".to_owned(), "expected a map"),
        ("{a: 1}", "web: {}".to_owned(), "sharedVolumes.a"),
        ("{a: {path: a}}", "web: {}".to_owned(), "sharedVolumes.a.path"),
        ("{a: {backup: {keep: 0}}}", "web: {}".to_owned(), "sharedVolumes.a.backup.keep"),
        ("{a: {}}", "shared: {}".to_owned(), "services.shared"),
        ("{a: {}}", format!("web: {{{MOUNT}, nodes: [{{name: n1}}]}}"), "`nodes`"),
        ("{a: {}}", format!("web: {{{MOUNT}, volumes: [{{name: b, path: b}}]}}"), "`volumes`"),
        ("{}", "web: {renamedFrom: db}, db: {}".to_owned(), "services.web.renamedFrom"),
        ("{}", "web: {volumes: [{name: a, path: a, renamedFrom: a/b/c}]}".to_owned(), "volumes[0].renamedFrom"),
    ] {
        let found = mistakes(&format!("{{name: shop, sharedVolumes: {shared}, services: {{{services}}}}}"));
        assert!(found.contains(expected), "{found}");
    }
}
