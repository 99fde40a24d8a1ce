//! The forms of `env`, and `envFile`.

use serde_json::json;

use super::{parsed, refused};
use crate::app::App;
use crate::workflow::{Work, Workflow};
use crate::{EnvFiles, EnvVar, ServiceSpec, json_schema, object_with};

const HEAD: &str = "name: web\ntag: v1\n";

fn read(path: &str) -> Result<String, String> {
    match path {
        "base.env" => Ok("A=base\nB=base\nC=base\n".to_owned()),
        "live.env" => Ok("B=live\nDB_PASSWORD=hunter2\n".to_owned()),
        "broken.env" => Ok("A=1\nB='hunter2\n".to_owned()),
        "reserved.env" => Ok("NARUN_NODE_ID=hunter2\n".to_owned()),
        "long.env" => Ok(format!("A={}", "hunter2".repeat(20_000))),
        _ => Err("no such file".to_owned()),
    }
}

/// Returns the variables as `NAME=value`, and the warnings.
fn resolved(lines: &str) -> Result<(Vec<String>, Vec<String>), String> {
    let mut files = EnvFiles::new(&read);
    let spec = ServiceSpec::parse_with(&format!("{HEAD}{lines}"), &mut files).map_err(|found| found.to_string())?;
    assert_eq!(ServiceSpec::parse(&spec.to_yaml()).as_ref(), Ok(&spec), "a node accepts the result");
    Ok((spec.env.iter().map(|one| format!("{}={}", one.name, one.value)).collect(), files.warnings().collect()))
}

#[test]
fn all_forms_of_env_have_one_stored_form() {
    let long = "env: [{name: B, value: '3.10'}, {name: A, value: x=y}, {name: S, valueFromSecret: db}]";
    let schema = jsonschema::validator_for(&json_schema()).unwrap();
    for form in
        [long, "env: {B: 3.10, A: x=y, S: {secret: db}}", "env: [B=3.10, A=x=y, {name: S, valueFromSecret: db}]"]
    {
        let text = format!("{HEAD}{form}");
        assert_eq!(parsed(&text).to_stored(), parsed(&format!("{HEAD}{long}")).to_stored(), "{form}");
        assert!(schema.is_valid(&crate::object(&text).unwrap().into()), "{form}");
    }
    ServiceSpec::from_stored(br#"{"version":1,"name":"web","tag":"v1","env":{"A":"b"}}"#).unwrap_err();
}

/// Reads `env` in each place of each kind of file. Returns the variables, or `None` if the file is refused, and the
/// number of warnings.
fn read_everywhere(env: &str) -> Vec<(Option<Vec<EnvVar>>, usize)> {
    let indented = |depth: usize| format!("env: {env}").replace('\n', &format!("\n{}", " ".repeat(depth)));
    let (top, nested) = (indented(0), indented(4));
    let with_files = |parse: &dyn Fn(&mut EnvFiles<'_>) -> Option<ServiceSpec>| {
        let mut files = EnvFiles::new(&read);
        (parse(&mut files).map(|spec| spec.env), files.warnings().count())
    };
    let spec = |text: String| with_files(&|files| ServiceSpec::parse_with(&text, files).ok());
    let job = |text: String| {
        with_files(&|files| ServiceSpec::parse(&json!(object_with(&text, files).ok()?).to_string()).ok())
    };
    let app = |text: String| with_files(&|files| Some(App::parse_with(&text, files).ok()?.parts.remove(0).spec));
    let workflow = |text: String| {
        let Ok(workflow) = Workflow::parse(&text) else { return (None, 0) };
        let Work::Job { spec, .. } = &workflow.steps[0].work else { panic!("not a job") };
        (Some(spec.env.clone()), workflow.warnings(false).len())
    };
    let found = vec![
        spec(format!("{HEAD}{top}")),
        spec(format!("{HEAD}cronSchedule: '@daily'\n{top}")),
        job(format!("{HEAD}runMode: job\n{top}")),
        job(format!("{HEAD}runMode: job\n{}", top.replacen("env", "environment", 1))),
        app(format!("name: a\nservices: {{web: {{command: x}}}}\n{top}")),
        app(format!("name: a\nservices:\n  web:\n    command: x\n    {nested}")),
        workflow(format!("name: w\nsteps: [{{run: x}}]\n{top}")),
        workflow(format!("name: w\nsteps:\n  - run: x\n    {nested}")),
    ];
    assert_eq!(ServiceSpec::parse(&format!("{HEAD}{top}")).ok().map(|spec| spec.env), found[0].0, "a node: {env}");
    found
}

#[test]
fn every_kind_of_file_reads_env_in_the_same_way() {
    let refused = ["\n  A: #ff0000", "\n  'A' :\t#f", "\n  A: &secret", "\n  - name: A\n    value: #f", "5", "[A]"];
    for env in
        refused.into_iter().chain(["{A: [b]}", "{A: {secret: }}", "{A=B: c}", "[A=b, A=c]", "{NARUN_NODE_ID: a}"])
    {
        assert_eq!(read_everywhere(env), vec![(None, 0); 8], "{env}");
    }
    for (env, value, warnings) in [
        ("\n  A:", "", 1),
        ("\n  A: # deliberately empty", "", 1),
        ("{A: null}", "", 1),
        ("{A: ''}", "", 0),
        ("[A=]", "", 0),
        ("\n  A: '#ff0000' #red", "#ff0000", 0),
        ("\n  A: &anchor b#c", "b#c", 0),
        ("{A: 3.10}", "3.10", 0),
        ("{A: 0x1F}", "0x1F", 0),
        ("{A: True}", "True", 0),
        ("[A=b=c]", "b=c", 0),
        ("[{name: A, value: 1e3}]", "1e3", 0),
    ] {
        let variable = EnvVar { name: "A".into(), value: value.into(), secret: None };
        assert_eq!(read_everywhere(env), vec![(Some(vec![variable]), warnings); 8], "{env}");
    }
}

#[test]
fn a_job_file_may_still_repeat_a_key() {
    let mut files = EnvFiles::new(&read);
    let job = object_with("env: {A: b, A: c}", &mut files).unwrap();
    assert_eq!((&job["env"], files.warnings().count()), (&json!([{ "name": "A", "value": "c" }]), 1));
}

#[test]
fn errors_in_a_map_name_the_variable() {
    for (form, wanted) in [
        ("env:\n  A: b\n  B: #c", "`env.B`: found nothing: put the value in quotes"),
        ("env: {A: b, A: c}", "`env.A`: `A` is listed more than once"),
        ("env: {A: [b]}", "`env.A`: found a list, expected text"),
        ("env: {A: {secrte: b}}", "`env.A`: found a map, expected text or `{secret: NAME}`"),
        ("env: {A: {secret: ''}}", "`env.A`: must name a secret"),
        ("env: [A]", "`env[0]`: found text `A`, expected a map, as in `env: {A: b}`, `env: [A=b]`"),
    ] {
        let found = refused(&format!("{HEAD}{form}")).to_string();
        assert!(found.starts_with(wanted) && found.lines().count() == 1, "{form}: {found}");
    }
}

#[test]
fn env_overrides_later_files_which_override_earlier_ones() {
    for env in ["{C: own}", "[C=own]", "[{name: C, value: own}]"] {
        let (variables, _) = resolved(&format!("envFile: [base.env, live.env]\nenv: {env}")).unwrap();
        assert_eq!(variables, ["C=own", "A=base", "B=live", "DB_PASSWORD=hunter2"], "{env}");
    }
    for lines in ["envFile: base.env", "env:\nenvFile: base.env"] {
        assert_eq!(resolved(lines).unwrap(), (vec!["A=base".into(), "B=base".into(), "C=base".into()], vec![]));
    }
    let job = object_with("envFile: live.env\nenv: {B: 1.10}", &mut EnvFiles::new(&read)).unwrap();
    assert_eq!(
        json!(job),
        json!({ "env": [{ "name": "B", "value": "1.10" }, { "name": "DB_PASSWORD", "value": "hunter2" }] })
    );
}

#[test]
fn a_password_from_a_file_causes_a_warning_unless_env_replaces_it() {
    let (_, warnings) = resolved("envFile: live.env").unwrap();
    let [warning] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(
        warning.contains("`narun secret import live.env DB_PASSWORD`") && !warning.contains("hunter2"),
        "{warning}"
    );
    let (variables, warnings) = resolved("envFile: live.env\nenv: {DB_PASSWORD: {secret: db}}").unwrap();
    assert_eq!((variables, warnings), (vec!["DB_PASSWORD=".into(), "B=live".into()], vec![]));
}

#[test]
fn errors_of_env_files_name_the_file_and_no_value() {
    for (lines, wanted) in [
        ("envFile: gone.env", "`envFile`: `gone.env`: cannot read the file: no such file"),
        ("envFile: broken.env", "`envFile`: `broken.env`: line 2: the quote is never closed"),
        ("envFile: reserved.env", "`envFile`: `reserved.env`: `NARUN_NODE_ID` is reserved"),
        ("envFile: long.env", "`envFile`: `long.env`: `A` is longer than"),
        ("envFile: [{path: a}]", "`envFile`: found a map, expected a path or a list of paths"),
        ("envFile: base.env\nenvFile: live.env", "`envFile`: given twice"),
        ("env_file: base.env", "`env_file`: unknown field; did you mean `envFile`?"),
    ] {
        let found = resolved(lines).unwrap_err();
        assert!(found.starts_with(wanted) && !found.contains("hunter2"), "{lines}: {found}");
    }
}

#[test]
fn a_node_refuses_an_unresolved_env_file() {
    let found = refused(&format!("{HEAD}envFile: base.env")).to_string();
    assert!(found.starts_with("`envFile`: names a file on the client, which a node cannot read"), "{found}");
    let found = Workflow::parse("name: w\nsteps: [{run: x, envFile: a}]").unwrap_err().to_string();
    assert!(found.contains("only a specification has this field"), "{found}");
}

#[test]
fn steps_accept_the_short_forms_and_report_that_they_need_a_new_version() {
    let read = |env: &str| {
        let workflow = Workflow::parse(&format!("name: w\nenv: {{A: common}}\nsteps: [{{run: x, {env}}}]")).unwrap();
        let Work::Job { spec, .. } = &workflow.steps[0].work else { panic!("not a job") };
        (spec.clone(), workflow.has_short_variables)
    };
    let (old, is_short) = read("env: {A: b}, secrets: {S: db}");
    assert!(!is_short);
    assert_eq!(read("env: {A: b, S: {secret: db}}"), (old.clone(), true));
    assert_eq!(read("env: [A=b], secrets: {S: db}"), (old, true));
}
