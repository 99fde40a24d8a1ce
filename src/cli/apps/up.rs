//! `narun up`: deploys all parts of an app. Wiring.
//!
//! As for `narun deploy`, validation comes first: the CLI checks the file and the programs, and the node checks the
//! whole app in a dry run. The CLI then uploads and builds, and changes the cluster with one request.

use crate::deploy::folder::{commit_of, message_of};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use narun_client::wire::apps::{self as wire, AppRevised, NewPart, UpOptions};
use narun_client::wire::states::PartChange;
use narun_client::wire::{Given, ImageRef, Revision};
use narun_client::{Client, ClientError};
use narun_core::feature::Feature;
use narun_core::ids::{AppName, FileName};
use narun_core::oci::Reference;
use narun_folders::archive::Modes;
use narun_spec::ServiceSpec;
use narun_spec::app::compose::Deployed;
use narun_spec::app::{App, Part, Variant, check_tag};

use super::builder::{Builder, Built};
use super::compose::ComposeArgs;
use super::file::{AppFile, Found, Unusable};
use super::{builder, confirm_removal, for_dev, print_notes, secrets, wait};
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::contexts::store::Contexts;
use crate::deploy::build::Inputs;
use crate::deploy::changed_files::{self, changed_files};
use crate::deploy::plan::Plan;
use crate::deploy::program::Program;
use crate::deploy::selection::Exclusions;
use crate::deploy::upload::{Content, all_members_have};
use crate::deploy::{container, given_files};
use crate::files;

/// The tag of an app that has no folder, and so no commit.
const UNTAGGED: &str = "latest";

/// Deploy an app: all services and schedules of one file
///
/// Reads `narun.yaml`, or else the `Procfile` or `compose.yaml`, and deploys its parts as one revision. Nothing changes
/// unless all parts are valid. Parts that have not changed keep running, and parts that have left the file are deleted
/// after a confirmation. The command waits until the changed parts are ready, or until --timeout (10m) expires. If a
/// part fails, every part returns to the code and the secrets that it was running, and the command exits with 1.
///
/// JSON keys: app, revision, tag, changed, dry_run, secrets, parts (service, change), urls, ports (instance, node,
/// address, target, protocol). With --diff, each part also has changes (field, before, after), files (path, change) and
/// replaces.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun up
  narun up --diff
  narun up --env staging
  narun up deploy/shop.yaml --name shop-test --tag v2 -y
  narun up -f compose.yaml -f compose.prod.yaml --profile mail
  narun up --print Procfile >narun.yaml")]
pub(crate) struct Up {
    /// App file, Compose file, Procfile, or a folder that has one
    #[arg(value_name = "FILE", default_value = ".", conflicts_with = "files")]
    from: PathBuf,
    /// Deploy this entry of `environments`, as the app APP-NAME
    #[arg(long = "env", value_name = "NAME")]
    environment: Option<String>,
    /// Name of the app [default: `name` in the file, or that of its folder]
    #[arg(long)]
    name: Option<String>,
    /// Validate and show what would change, without deploying
    #[arg(long, visible_alias = "dry-run")]
    diff: bool,
    /// Check the file and print it as a `narun.yaml`, without contacting a node
    #[arg(long, conflicts_with_all = ["diff", "tag"])]
    print: bool,
    /// Version label [default: the git commit of the app's folder]
    #[arg(long)]
    tag: Option<String>,
    /// Do not ask before deleting parts, or before replacing secrets that were set elsewhere
    #[arg(short, long)]
    yes: bool,
    /// Deploy although a new volume seems to replace another without `renamedFrom`; it starts without that data
    #[arg(long)]
    empty_volumes: bool,
    /// Keep the stored values of the `secretsFile`, as if it did not exist
    #[arg(long)]
    keep_secrets: bool,
    /// Run every `build`, even if an earlier one had the same folder and variables
    #[arg(long)]
    rebuild: bool,
    /// Look up the tags of all images again, instead of keeping their digests
    #[arg(long)]
    pull: bool,
    /// Tool that builds images [default: the first that is installed]
    #[arg(long, value_name = "TOOL", env = "NARUN_BUILDER")]
    builder: Option<Builder>,
    /// Adapt the app to the cluster of `narun dev`
    #[arg(long, hide = true, alias = "no-tls")]
    for_dev: bool,
    /// Ignored, because the command always waits and never attaches
    #[arg(long, short = 'd', hide = true, alias = "detach", overrides_with = "wait")]
    wait: bool,
    #[command(flatten)]
    compose: ComposeArgs,
}

/// A part with what is known about it before the upload.
struct Prepared {
    spec: ServiceSpec,
    source: Vec<PathBuf>,
    files: Vec<(FileName, Content)>,
    history: Vec<Revision>,
    /// The container image, for each platform.
    pulled: Vec<ImageRef>,
}

/// The programs by their paths. Parts with the same source share its upload and its build.
type Programs = BTreeMap<Vec<PathBuf>, Program>;

impl Up {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        self.tag.as_deref().map(check_tag).transpose().map_err(Failure::usage)?;
        let mut print = |app: &str, text: &str| output.answer(&json!({ "app": app, "file": text }), || text.to_owned());
        let mut production = None;
        let read = match Found::at(&self.from, &self.compose)? {
            Found::Compose(_) if self.environment.is_some() => {
                return Err(Failure::usage("a Compose file has no `environments`").hint(
                    "override it with further files, as in `-f compose.yaml -f staging.yaml --name APP-staging`",
                ));
            }
            Found::Compose(mut project) => {
                project.name.clone_from(&self.name);
                let deployed =
                    if self.print { Deployed::default() } else { project.deployed(&connection.for_app(None)).await? };
                AppFile::of_compose(&project, &deployed)
            }
            Found::Text(path, text) => {
                let plain = |_| AppFile::of_text(path.clone(), text.clone(), &Variant::default(), true).ok();
                production = self.environment.as_ref().and_then(plain).map(|file| file.app);
                self.read(path, text).map_err(Unusable::from)
            }
        };
        let mut file = match read {
            Ok(file) if self.print => return print(file.app.name.as_str(), &file.text),
            Ok(file) => file,
            Err(Unusable { failure, converted }) => {
                if let Some((app, text)) = converted.filter(|_| self.print) {
                    print(&app, &text)?;
                    output.flush()?;
                }
                return Err(failure);
            }
        };
        if self.for_dev {
            let is_root = nix::unistd::geteuid().is_root();
            for_dev::adapt(&mut file.app, is_root).iter().for_each(|text| note(format!("note: {text}")));
        }
        let connection = &connection.for_app(file.app.context.clone());
        let client = connection.client()?;
        if !Feature::Apps.is_in(&client.version().await?.version) {
            return Err(
                Failure::failed("the node runs a version of narun without apps").hint("upgrade all nodes first")
            );
        }
        if let Some(production) = production.filter(|it| it.name == file.app.name) {
            check_apart(&client, &file.app, &production).await?;
        }
        secrets::complete(&client, &mut file).await?;
        if file.is_procfile && !all_members_have(&client, Feature::SafeDeploys).await? {
            file.app.parts.iter_mut().for_each(|part| part.spec.updates.awaits_port = false);
        }
        let (mut programs, mut parts, exclusions) = (Programs::new(), Vec::new(), file.exclusions());
        let built = builder::build_all(&client, &file, self.builder).await?;
        let mut pulls = Pulls { built, refreshes: self.pull, resolved: BTreeMap::new() };
        for part in &file.app.parts {
            let prepared = prepare(&client, (&file, &exclusions), part, &mut programs, &mut pulls).await;
            parts.push(prepared.map_err(|failure| within(part, failure))?);
        }
        let (mut request, message) = self.request(&file, &programs, &mut parts);
        let checkout = Some(secrets::checkout(&file));
        let options = UpOptions { empty_volumes: self.empty_volumes, request: None, checkout, message };
        let checked = client.clone().unfollowing().up_with(&request, &options).await?;
        print_notes(&checked);
        if self.diff {
            if self.rebuild {
                note("note: the differences do not include what `--rebuild` would change");
            }
            return diff(&client, output, (&request, &checked), &parts, &programs).await;
        }
        secrets::confirm_replacement(&checked, self.yes)?;
        request.remove = confirm_removal(&client, &checked, self.yes).await?;
        for ((part, prepared), new) in file.app.parts.iter().zip(&parts).zip(&mut request.parts) {
            let program = programs.get_mut(&prepared.source).expect("it was inspected");
            for (_, content) in &prepared.files {
                content.upload(&client).await?;
            }
            // A token need not be allowed to build a part that stays as it is.
            let stays = |it: &wire::PartRevised| {
                it.service == prepared.spec.name.as_str() && it.change == PartChange::Unchanged
            };
            if client.has_token()
                && !self.rebuild
                && prepared.spec.release.build.is_some()
                && checked.parts.iter().any(stays)
            {
                continue;
            }
            let (built, inputs) = self.build_of(&client, &file, prepared, &options);
            let images = program.provide(&client, &built, &prepared.history, &prepared.pulled, &inputs).await;
            new.images = images.map_err(|failure| within(part, failure))?;
        }
        let request = wire::Up { dry_run: false, ..request };
        let send = async |client: &Client, number| {
            client.up_with(&request, &UpOptions { request: Some(number), ..options.clone() }).await
        };
        Box::pin(wait::revise(connection, &client, output, (checked, "deployed"), send)).await
    }

    /// Reads a `narun.yaml` or a Procfile.
    fn read(&self, path: PathBuf, text: String) -> Result<AppFile, Failure> {
        let name = self.name.as_ref().or(self.compose.project_name.as_ref()).map(|name| AppName::new(name));
        let name = name.transpose().map_err(|error| Failure::usage(format!("`--name`: {error}")))?;
        let variant = Variant { environment: self.environment.clone(), name };
        let file = AppFile::of_text(path, text, &variant, self.keep_secrets)?;
        if variant.name.is_some() && !file.is_procfile && variant.environment.is_none() {
            let outside = file.app.outside().into_iter().map(|it| format!("the {} `{}`", it.kind, it.name));
            let secrets = file.app.secrets_file.iter().map(|path| format!("the values of `{path}`"));
            let kept: Vec<String> = outside.chain(secrets).collect();
            if !kept.is_empty() {
                note(format!("warning: `--name` changes only the name; the app still uses {}", kept.join(", ")));
            }
        }
        Ok(file)
    }

    /// The specification and the other inputs of a part's build.
    fn build_of(
        &self,
        client: &Client,
        file: &AppFile,
        prepared: &Prepared,
        options: &UpOptions,
    ) -> (ServiceSpec, Inputs) {
        let (mut spec, mut inputs) = (prepared.spec.clone(), Inputs::new(self.rebuild));
        if spec.release.build_secrets.is_some() {
            let is_given = |name: &_| spec.build_variables().any(|variable| variable.secret.as_ref() == Some(name));
            inputs.secrets = (secrets::values(file, is_given), options.checkout.clone());
            inputs.app = Some(file.app.name.to_string());
            return (spec, inputs);
        }
        spec.env.retain(|variable| !variable.secret.as_ref().is_some_and(|it| file.app.file_secrets.contains(it)));
        // A token's scope covers a part only once it exists.
        if prepared.history.is_empty() && client.has_token() && spec.secrets().is_empty() {
            spec.name = file.app.name.to_service_name();
        }
        (spec, inputs)
    }

    /// The request for a dry run, and the message of its commit. Gives the parts their tag.
    fn request(&self, file: &AppFile, programs: &Programs, parts: &mut [Prepared]) -> (wire::Up, Option<String>) {
        // The app's own folder, or else the first that a part runs.
        let own = programs.get(&vec![file.resolve(".")]).into_iter();
        let folder = own.chain(parts.iter().map(|part| &programs[&part.source])).find_map(|it| it.folder.as_ref());
        let tag = self.tag.clone().or_else(|| Some(folder?.default_tag())).unwrap_or_else(|| UNTAGGED.to_owned());
        // An image that is built here comes from the commit too.
        let own = file.app.parts.iter().any(|part| part.image_build.is_some()).then(|| file.resolve("."));
        let commit = folder.map_or_else(|| commit_of(own.as_ref()?), |folder| folder.commit().map(str::to_owned));
        let message = commit.as_ref().and_then(|_| message_of(folder.map(|it| it.path()).or(own.as_deref())?));
        let new_part = |(part, prepared): (&Part, &mut Prepared)| {
            prepared.spec.tag.clone_from(&tag);
            NewPart {
                name: part.name.to_string(),
                spec: prepared.spec.to_yaml(),
                images: programs[&prepared.source].images(&prepared.spec, &prepared.history, &prepared.pulled),
                files: prepared.files.iter().map(|(name, content)| files::named(name.to_string(), content)).collect(),
                depends_on: part.depends_on.iter().map(ToString::to_string).collect(),
                pre_deploy: file.app.pre_deploy.as_ref() == Some(&part.name),
                stopped: false,
                given: Some(Given {
                    nodes: part.given.place,
                    replicas: part.given.replicas,
                    mode: true,
                    complete: true,
                }),
            }
        };
        let request = wire::Up {
            app: file.app.name.to_string(),
            parts: file.app.parts.iter().zip(parts).map(new_part).collect(),
            commit,
            tag,
            secrets: secrets::values(file, |_| true),
            remove: Vec::new(),
            dry_run: true,
        };
        (request, message)
    }
}

/// Refuses an environment that has the name of the file's own app, unless it is on another cluster.
async fn check_apart(client: &Client, environment: &App, own: &App) -> Result<(), Failure> {
    let all = Contexts::read()?;
    let context = own.context.as_ref().or(all.current.as_ref()).and_then(|name| all.contexts.get(name));
    let cluster = context.and_then(|it| it.cluster.clone());
    if environment.context != own.context && cluster != Some(client.cluster().await?) {
        return Ok(());
    }
    Err(Failure::failed(format!("the environment would replace the app `{}` itself; nothing was changed", own.name))
        .hint("give it another name, or a `context` that leads to another cluster"))
}

/// Inspects a part's program and files, pulls its image, and fetches its history.
async fn prepare(
    client: &Client,
    (file, (of_releases, of_mounts)): (&AppFile, &(Exclusions, Exclusions)),
    part: &Part,
    programs: &mut Programs,
    pulls: &mut Pulls,
) -> Result<Prepared, Failure> {
    let mut spec = part.spec.clone();
    let source: Vec<PathBuf> = part.source.iter().map(|path| file.resolve(path)).collect();
    let is_folder = Program::is_folder(&source);
    let has_image = spec.container.image.is_some();
    let is_owner = spec.owns_shared_volumes(!source.is_empty());
    if source.is_empty() && !has_image && !is_owner && spec.absolute_command().is_none() {
        return Err(Failure::failed(
            "with `source: none`, `command` must be the absolute path of a program on the hosts",
        )
        .hint("a command line, such as `redis-server --port 6379`, also works"));
    }
    if is_folder && !has_image && spec.command.is_none() {
        return Err(Failure::failed("it has no `command` to run in its folder")
            .hint("set `command`, or name a binary in `source`"));
    }
    if let Some(warning) = spec.port_warning(is_folder) {
        note(format!("warning: service `{}`: {warning}", part.name));
    }
    if let Entry::Vacant(unknown) = programs.entry(source.clone()) {
        unknown.insert(Program::look_at_without(&source, spec.command.is_some(), of_releases)?);
    }
    let given: Vec<String> = part.files.iter().map(|it| file.resolve(&it.given).display().to_string()).collect();
    let modes = part.files.iter().map(|it| if it.keeps_modes { Modes::Unusual } else { Modes::Executable });
    let mut files = given_files(given.iter().zip(modes), &mut spec, of_mounts)?;
    for (_, content) in &mut files {
        content.prepare(client).await?;
    }
    let history = match client.history(spec.name.as_str()).await {
        Ok(history) => history,
        // A new part has no history.
        Err(ClientError::Refused(_)) => Vec::new(),
        Err(error) => return Err(error.into()),
    };
    let pulled = pulls.pull(client, &mut spec, part.always_pulls, history.is_empty()).await?;
    Ok(Prepared { spec, source, files, history, pulled })
}

/// The container images of one `narun up`.
struct Pulls {
    built: Built,
    refreshes: bool,
    /// What the names stand for, with and without a refresh, for a part that has no digest of its own.
    resolved: BTreeMap<(Reference, bool), Vec<ImageRef>>,
}

impl Pulls {
    /// Resolves a name once for all parts, unless a part may keep the digest that it has.
    async fn pull(
        &mut self,
        client: &Client,
        spec: &mut ServiceSpec,
        always_pulls: bool,
        is_new: bool,
    ) -> Result<Vec<ImageRef>, Failure> {
        let Some(name) = &mut spec.container.image else { return Ok(Vec::new()) };
        let own = self.built.get(name).inspect(|own| *name = (*own).clone());
        let key = (name.clone(), own.is_none() && (self.refreshes || always_pulls));
        let is_common = is_new || key.1 || key.0.is_latest();
        if let Some(images) = self.resolved.get(&key).filter(|_| is_common) {
            return Ok(images.clone());
        }
        let images = container::pull(client, spec, key.1).await?;
        self.resolved.extend(is_common.then(|| (key, images.clone())));
        Ok(images)
    }
}

/// Names the part that a failure is about.
pub(super) fn within(part: &Part, failure: Failure) -> Failure {
    match failure {
        Failure::Said { code, message, hint } => {
            Failure::Said { code, message: format!("service `{}`: {message}", part.name), hint }
        }
        other => other,
    }
}

/// Prints what a dry run has found.
async fn diff(
    client: &Client,
    output: &mut Output,
    (request, checked): (&wire::Up, &AppRevised),
    parts: &[Prepared],
    programs: &Programs,
) -> Result<(), Failure> {
    let AppRevised { app, revision, changed, secrets, .. } = checked;
    let verdict = if *changed { "would be deployed; nothing was changed" } else { "is unchanged" };
    let (mut text, mut rows) = (format!("app `{app}` {verdict}\n"), Vec::new());
    for (at, part) in checked.parts.iter().enumerate() {
        let spec = part.spec.as_deref().and_then(|text| ServiceSpec::from_yaml(text).ok());
        let plan = spec.filter(|_| part.change == PartChange::Changed).zip(parts.get(at).zip(request.parts.get(at)));
        let plan =
            plan.map(|(spec, (prepared, new))| Plan::of_part(&spec, &new.images, &prepared.history, part.replaces));
        text += &format!("{}: {}\n", part.service, part.change);
        match &plan {
            Some(plan) if !plan.changes.is_empty() => text += &plan.text(),
            _ if part.replaces && part.change != PartChange::Removed => {
                text += "  running instances would be replaced, for new files or secrets or after a failure\n";
            }
            _ => {}
        }
        let files = match parts.get(at).filter(|_| part.change == PartChange::Changed) {
            Some(it) => changed_files(client, &it.spec, &programs[&it.source], &it.files).await?,
            None => Vec::new(),
        };
        text += &changed_files::text(&files);
        let changes = plan.map(|plan| plan.changes).unwrap_or_default();
        rows.push(
            json!({ "service": part.service, "change": part.change, "changes": changes, "files": files, "replaces": part.replaces }),
        );
    }
    text.extend(secrets.iter().map(|name| format!("secret {name}: new value\n")));
    let value = json!({
        "app": app, "revision": revision, "tag": request.tag, "changed": changed, "dry_run": true, "parts": rows, "secrets": secrets,
    });
    output.answer(&value, || text)
}
