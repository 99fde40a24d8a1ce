//! Operations on apps. An app has a database, a web service that depends on it, a worker, and at times a fourth part.
//! In some worlds, the web service and the worker share a volume.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use serde_json::json;

use narun_core::ids::ServiceName;
use narun_engine::apps::{AppRollback, NewPart, Sent, Up};
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_spec::ServiceSpec;
use narun_spec::inherit::Given;

use super::secrets::{password, secret_name, stage};
use super::services::{release_of, upload};
use crate::operations::service_name;
use crate::random;
use crate::search::files::{AppFile, Part, Template};
use crate::search::history::Release;
use crate::search::renames;
use crate::search::script::Area;
use crate::search::user::User;

/// The first name of each part, and the name that it gets when it is renamed.
const NAMES: [(&str, &str); 4] = [(STORE, "vault"), (FRONT, "face"), ("queue", "line"), (EXTRA, "bonus")];
const STORE: &str = "store";
const FRONT: &str = "front";
const EXTRA: &str = "extra";
const OWNER: &str = "shared";

pub(in crate::search) async fn up(mut user: User) -> Option<()> {
    let last = user.with_history(|history| history.app_files.get(user.team).cloned());
    let mut file = last.filter(|_| user.careful.is_none()).unwrap_or_else(|| template(&mut user));
    let mark = format!("m{}", user.with_history(|history| history.next()));
    // Marks identify releases, so only one template can be deployed without any.
    let unmarked = (part_name(&user, STORE), String::new());
    let needs_marks = file.parts[0].file.mark.is_empty()
        && user.with_history(|it| !it.app_files.contains_key(user.team) && it.releases.contains_key(&unmarked));
    if file.password.is_some() && user.dares(0.3) && !needs_marks {
        file.password = Some(password(&mut user));
    } else {
        change(&mut user, &mut file, &mark);
    }
    deploy(&mut user, file, mark).await
}

fn template(user: &mut User) -> AppFile {
    let password = user.stream.random_bool(0.6).then(|| password(user));
    let mut parts: Vec<Part> = NAMES[..3].iter().map(|(role, _)| part(user, role, password.is_some())).collect();
    if user.stream.random_bool(0.7) {
        parts[1].file.fields.insert("preDeploy".to_owned(), json!(["ends", "0", "400"]));
    }
    AppFile { parts, password }
}

fn part(user: &mut User, role: &'static str, has_password: bool) -> Part {
    let template = match role {
        STORE => Template::Database,
        FRONT if user.setup.has(Area::Traffic) => Template::Web,
        _ => Template::Worker,
    };
    let mut file = user.author().template(template);
    file.fields.remove("preDeploy");
    if role == STORE && !user.setup.has(Area::Volumes) {
        file.fields.retain(|field, _| !["failover", "singleton"].contains(&field.as_str()));
        file.fields["volumes"] = json!([{"name": "data", "path": "data"}]);
    }
    if let Some(routes) = file.fields.get_mut("routes") {
        *routes = json!([{"host": format!("app.{}.test", user.team), "tls": "off"}]);
    }
    if has_password && role != STORE {
        file.fields.insert("env".to_owned(), json!({"PASSWORD": {"secret": format!("{}.PASSWORD", user.team)}}));
    }
    if has_shared_volume(user) && role != STORE {
        file.fields.retain(|field, _| field != "nodes");
        file.fields.insert(
            "sharedVolumes".to_owned(),
            json!([{"name": "uploads", "path": "uploads", "readOnly": role == EXTRA}]),
        );
    }
    Part { name: role, role, file }
}

fn has_shared_volume(user: &User) -> bool {
    user.setup.has(Area::Volumes) && random::stream(user.setup.plan.seed, "shared").random_bool(0.6)
}

/// The part that the command adds for the `sharedVolumes` of a file.
fn owner(user: &User, tag: &str) -> NewPart {
    let consistency = *random::pick(&mut random::stream(user.setup.plan.seed, "pause"), &["freeze", "none"]);
    let backup = json!({"schedule": "*/10 * * * * *", "keep": 3, "consistency": consistency});
    let volumes = json!([{"name": "uploads", "path": "uploads", "backup": backup}]);
    // A repair gives every part a new revision.
    let (name, description) = (part_name(user, OWNER), if user.careful.is_some() { tag } else { "uploads" });
    let spec = json!({"name": name.as_str(), "tag": tag, "description": description, "volumes": volumes}).to_string();
    NewPart {
        name: service_name(OWNER),
        spec: ServiceSpec::parse(&spec).expect("the specification is valid"),
        images: Vec::new(),
        files: Vec::new(),
        depends_on: Vec::new(),
        has_pre_deploy: false,
        stopped: false,
        given: Given::in_file(&spec),
    }
}

/// Sends a dry run. If it is stopped for the sake of data, follows one of the hints and sends it again.
async fn check(user: &mut User, up: &mut Up) -> Option<Response> {
    let refusal = match user.try_send(Request::Up(Box::new(up.clone()))).await {
        Err(refusal) if renames::is_about_data(&refusal) => refusal,
        checked => return checked.ok(),
    };
    if refusal.message.contains("shared volumes") {
        let owner = part_name(user, OWNER);
        user.with_history(|history| history.rewound.insert(owner));
    }
    up.allows_empty_volumes = user.careful.is_some() || refusal.message.contains("shared volumes") || user.dares(0.2);
    for part in up.parts.iter_mut().filter(|_| !up.allows_empty_volumes) {
        let names = NAMES.iter().find(|(first, second)| [*first, *second].contains(&part.name.as_str()));
        let names: Vec<ServiceName> = names.iter().flat_map(|(a, b)| [a, b]).map(|it| part_name(user, it)).collect();
        renames::add_former_names(
            &user.view(),
            &mut part.spec,
            &names.iter().map(ServiceName::as_str).collect::<Vec<_>>(),
        );
    }
    user.say(if up.allows_empty_volumes { "again with empty volumes" } else { "again with former names" });
    user.send(Request::Up(Box::new(up.clone()))).await
}

/// Gives the app new code, which may be broken, and now and then adds, removes, renames or edits a part.
fn change(user: &mut User, app: &mut AppFile, mark: &str) {
    if user.dares(0.3) && app.parts.pop_if(|part| part.role == EXTRA).is_none() {
        app.parts.push(part(user, EXTRA, app.password.is_some()));
    }
    let chosen = user.stream.random_range(0..app.parts.len());
    let mut is_changed = false;
    if user.setup.has_edits && user.dares(0.3) {
        let Part { name, role, file } = &mut app.parts[chosen];
        match NAMES.iter().find(|(first, _)| first == role).filter(|_| user.dares(0.3)) {
            Some((first, second)) => *name = if name == first { second } else { first },
            None => user.author().edit(file),
        }
        is_changed = true;
    }
    for (place, Part { role, file, .. }) in app.parts.iter_mut().enumerate() {
        if *role == STORE && !file.mark.is_empty() && !(is_changed && place == chosen) {
            continue;
        }
        file.program = crate::program::Program::Runs;
        if place == chosen && *role != STORE && user.dares(0.9) {
            file.program = user.author().program(file);
        }
        if let Some(command) = file.fields.get_mut("preDeploy") {
            *command = json!(["ends", u8::from(user.dares(0.2)).to_string(), "400"]);
        }
        user.author().release(file, mark.to_owned());
    }
}

/// What `narun up -y` does: a dry run, the upload, the secrets, and the deploy.
async fn deploy(user: &mut User, file: AppFile, tag: String) -> Option<()> {
    let (app, secret) = (user.app(), secret_name(&format!("{}.PASSWORD", user.team)));
    let began = tokio::time::Instant::now();
    let last = user.with_history(|history| history.app_files.get(user.team).and_then(|last| last.password.clone()));
    let is_new = file.password != last || user.view().secrets.iter().all(|known| known.name != secret);
    // Without a new value, the file is left out, and the parts keep theirs.
    let secrets = file.password.iter().filter(|_| is_new).map(|_| (secret.clone(), Sent::New)).collect();
    let (mut parts, releases): (Vec<NewPart>, Vec<Release>) =
        file.parts.iter().map(|part| new_part(user, &file, part)).unzip();
    for Part { name, file, .. } in &file.parts {
        user.say(&format!("{name} as {}, {:?}: {}", file.mark, file.program, json!(file.fields)));
    }
    parts.extend(has_shared_volume(user).then(|| owner(user, &tag)));
    let remove = all_parts(user);
    let mut check = Up {
        app,
        tag,
        commit: None,
        message: None,
        parts,
        secrets,
        stamp: None,
        remove,
        allows_empty_volumes: false,
        dry_run: true,
    };
    let Response::AppRevised(checked) = self::check(user, &mut check).await? else { return None };
    user.with_history(|history| {
        for (release, part) in releases.into_iter().zip(&file.parts) {
            let key = (release.spec.name.clone(), part.file.mark.clone());
            // The same release can be deployed again with other warnings.
            let notes = checked.parts.iter().flat_map(|part| part.notes.clone());
            history.releases.entry(key).or_insert(release).notes.extend(notes);
        }
    });
    user.journal.add_parts(check.parts.iter().map(|part| part.spec.name.clone()));
    for part in &check.parts {
        upload(user, &part.images).await;
    }
    if let Some(value) = file.password.as_ref().filter(|_| is_new) {
        check.secrets.insert(secret.clone(), stage(user, secret, value).await?);
    }
    let changes = user.with_history(|history| history.changes_of(user.team));
    let up = Up { dry_run: false, ..check };
    let Response::AppRevised(revised) = user.send(Request::Up(Box::new(up))).await? else { return None };
    user.with_history(|history| {
        history.app_files.insert(user.team, file);
        // While a stalled node holds the request, an automatic rollback can change what runs.
        let is_alone = history.changes_of(user.team) == changes + 1 && began.elapsed() < Duration::from_secs(5);
        if let Some(id) = revised.id.filter(|_| revised.changed && is_alone) {
            history.before_up.insert(user.team, (id, user.running.clone()));
        }
    });
    Some(())
}

fn new_part(user: &User, app: &AppFile, Part { name, role, file }: &Part) -> (NewPart, Release) {
    let (release, images) = release_of(user, &part_name(user, name), file);
    let has_pre_deploy = |part: &Part| part.role == FRONT && part.file.fields.contains_key("preDeploy");
    let part = NewPart {
        name: service_name(name),
        spec: ServiceSpec::clone(&release.spec),
        images,
        files: Vec::new(),
        depends_on: (*role == FRONT).then(|| service_name(app.parts[0].name)).into_iter().collect(),
        has_pre_deploy: *role == FRONT && file.fields.contains_key("preDeploy"),
        stopped: false,
        given: Given::in_file(&json!(file.fields).to_string()),
    };
    let follows_pre_deploy = *role != STORE && app.parts.iter().any(has_pre_deploy);
    (part, Release { role: part_name(user, role).to_string(), is_part: true, follows_pre_deploy, ..release })
}

fn part_name(user: &User, name: &str) -> ServiceName {
    service_name(&format!("{}-{name}", user.team))
}

fn all_parts(user: &User) -> BTreeSet<ServiceName> {
    NAMES.iter().flat_map(|(first, second)| [part_name(user, first), part_name(user, second)]).collect()
}

pub(super) async fn roll_back(user: User) -> Option<()> {
    let with_secrets = random::stream(user.setup.plan.seed, "with secrets").random_bool(0.5);
    let (app, remove) = (user.app(), all_parts(&user));
    let rollback = AppRollback { app, revision: None, remove, with_secrets, stamp: None, dry_run: false };
    let Response::AppRevised(revised) = user.send(Request::RollBackApp(Box::new(rollback))).await? else { return None };
    for part in revised.parts {
        user.with_history(|history| history.rollback_notes.entry(part.service).or_default().extend(part.notes));
    }
    Some(())
}

pub(super) async fn down(user: User) -> Option<()> {
    let view = user.view();
    user.send(Request::DeleteApp { app: user.app(), keep_data: None }).await?;
    let parts = view.services.iter().filter(|service| all_parts(&user).contains(&service.name));
    let parts = parts.map(|service| ((user.host, service.name.clone()), service.current.spec.clone()));
    user.with_history(|history| history.deleted.extend(parts));
    Some(())
}
