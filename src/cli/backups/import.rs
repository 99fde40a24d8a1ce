//! `narun import`. Wiring; `narun_export::format` defines the file format.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use parking_lot::Mutex;
use serde::Serialize;

use narun_client::Client;
use narun_client::wire::apps::{NewPart, Up};
use narun_client::wire::export::PlainSecret;
use narun_client::wire::workflows::NewWorkflow;
use narun_client::wire::{Deploy, NewFile, NewSecret, Service, SharedFile};
use narun_core::ids::{BlobHash, NodeName};
use narun_crdt::access::{Grant, Named, Right};
use narun_export::contents::{acme_settings, apps};
use narun_export::format::{
    BLOBS, CATALOG, CATALOG_LEN_MAX, Catalog, DIGEST, ExportedApp, ExportedFile, ExportedPart, ExportedSecret,
    ExportedService, ExportedWorkflow, FORMAT, SECRETS, STATES, StateFiles,
};
use narun_secrets::export::{Key, unlock, wants_passphrase};
use narun_spec::ServiceSpec;
use narun_spec::workflow::Workflow;

use super::export::{key_file, passphrase_for};
use crate::connection::{Connection, TIMEOUT_DEFAULT};
use crate::console::confirm::confirmed;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::console::table::table;
use crate::console::words;
use crate::deploy::send::{Sending, Source};
use crate::deploy::upload::copy;
use crate::states::exported as states;

/// Import apps, services, workflows, files and secrets from an export
///
/// Shows the planned changes first. Objects that are not in the export are left alone. Services that cannot be deployed
/// are listed at the end; the others are imported. If a service names nodes, this cluster must have nodes with those
/// names; use `--node OLD=NEW` to map them. JSON is an array of objects with the keys kind, name, change, note and
/// error. The change is `new`, `changed`, `unchanged`, or `unknown` for a secret whose value is compared only during
/// the import.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun import cluster.tar --dry-run
  narun import cluster.tar --node old1=new1 --node old2=any
  narun import cluster.tar --stopped                start nothing yet, to copy data first
  narun import cluster.tar --identity key.txt -y")]
pub(crate) struct Import {
    /// File created by `narun export`; `-` is standard input
    #[arg(value_name = "FILE")]
    from: PathBuf,
    /// Show what would change, without importing
    #[arg(long, alias = "dryRun")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Move everything bound to node OLD to node NEW, or to `any`; can be repeated
    #[arg(long = "node", value_name = "OLD=NEW")]
    nodes: Vec<String>,
    /// Import new services stopped and new workflows paused; activate them with `service start` and `workflow resume`
    #[arg(long)]
    stopped: bool,
    /// Decrypt secrets with the age key in this file
    #[arg(short, long, value_name = "PATH", conflicts_with_all = ["passphrase_file", "no_secrets"])]
    identity: Option<PathBuf>,
    /// Decrypt secrets with the passphrase in this file
    #[arg(long, value_name = "PATH", conflicts_with = "no_secrets")]
    passphrase_file: Option<PathBuf>,
    /// Do not import secrets and Terraform states
    #[arg(long)]
    no_secrets: bool,
    /// Whether the caller starts what this imports stopped.
    #[arg(skip)]
    starts_later: bool,
    /// Whether the export is that of a backup, so that its states may be outdated.
    #[arg(skip)]
    is_of_backup: bool,
}

/// An opened and indexed export.
pub(super) struct Package {
    file: File,
    pub(super) catalog: Catalog,
    secrets: Option<Vec<u8>>,
    states: Option<Vec<u8>>,
    /// The offset and size of each blob in the file.
    blobs: BTreeMap<String, (u64, u64)>,
}

/// The planned or applied change to one object.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Change {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) change: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
}

impl Change {
    pub(super) fn of(kind: &str, name: String, note: String) -> Self {
        Self { kind: kind.to_owned(), name, change: "new", note: Some(note), error: None }
    }
}

impl Import {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        let (mut package, mut changes) = self.plan(&client).await?;
        if self.dry_run {
            // Secrets can be checked only with a key.
            if self.identity.is_some() || self.passphrase_file.is_some() || package.sealed().is_none() {
                self.values(&package)?;
            }
            output.answer(&changes, || text(&changes))?;
            return failed(&changes, "would not be imported");
        }
        let counted = changes.iter().filter(|change| change.change != "unchanged").count();
        if counted == 0 {
            note("nothing to import: the cluster is up to date");
            return output.answer(&changes, || text(&changes));
        }
        if !self.yes {
            note(text(&changes).trim_end());
        }
        if !confirmed(&format!("Import {counted} of {}?", changes.len()), self.yes)? {
            note("nothing was changed");
            return Ok(());
        }
        self.apply(connection, &client, &mut package, &mut changes).await?;
        output.answer(&changes, || text(&changes))?;
        failed(&changes, "could not be imported")
    }

    /// The import of a backup's export. It starts nothing.
    pub(super) fn of_backup(export: &Path, identity: &Path, nodes: Vec<String>, starts_later: bool) -> Self {
        let (from, identity) = (export.to_owned(), Some(identity.to_owned()));
        Self {
            from,
            dry_run: false,
            yes: true,
            nodes,
            stopped: true,
            identity,
            passphrase_file: None,
            no_secrets: false,
            starts_later,
            is_of_backup: true,
        }
    }

    /// Opens the export, and compares it with the cluster.
    pub(super) async fn plan(&self, client: &Client) -> Result<(Package, Vec<Change>), Failure> {
        let mut package = Package::open(&self.from)?;
        if self.no_secrets {
            package.catalog.secrets.clear();
            package.catalog.states.clear();
        }
        Nodes::read(&self.nodes)?.apply(&mut package.catalog)?;
        let changes = self.changes(client, &package.catalog).await?;
        Ok((package, changes))
    }

    /// Computes the changes that the import would make.
    async fn changes(&self, client: &Client, catalog: &Catalog) -> Result<Vec<Change>, Failure> {
        let (services, files, secrets) = (client.services().await?, client.files().await?, client.secrets().await?);
        let members: Vec<String> = client.nodes().await?.into_iter().map(|node| node.name).collect();
        // Old nodes do not have this route, and have no tokens with a scope either.
        let session = client.session().await.ok();
        let is_admin = session.as_ref().is_none_or(|session| session.role == Right::Admin.word());
        let grant = Grant { scope: session.into_iter().flat_map(|it| it.scope).collect(), ..Grant::of(Right::Read) };
        let of = |kind: &str, name: &String, is_there: bool, is_same: bool| {
            let change = match (is_there, is_same) {
                (false, _) => "new",
                (true, false) => "changed",
                (true, true) => "unchanged",
            };
            let error = (!grant.covers(Named::Other, name)).then(|| "it is outside this token's scope".to_owned());
            Change { kind: kind.to_owned(), name: name.clone(), change, note: None, error }
        };
        let file = |file: &ExportedFile| {
            let there = files.iter().find(|there| there.name == file.name);
            of("file", &file.name, there.is_some(), there.is_some_and(|there| is_same_file(file, there)))
        };
        let secret = |secret: &ExportedSecret| {
            let there = secrets.iter().find(|there| there.name == secret.name).map(ExportedSecret::from);
            let change = of("secret", &secret.name, there.is_some(), false);
            match there {
                // The value cannot be compared until it is decrypted.
                Some(there) if there == *secret => Change { change: "unknown", ..change },
                Some(there) => Change { note: limits(&there, secret), ..change },
                None => change,
            }
        };
        let service = |service: &ExportedService| {
            let there = services.iter().find(|there| there.service == service.name);
            let change = of(
                "service",
                &service.name,
                there.is_some(),
                there.is_some_and(|there| is_same_service(service, there)),
            );
            let missing = missing_node(service, &members).filter(|_| change.change != "unchanged");
            Change { error: change.error.clone().or(missing), ..change }
        };
        let apps = apps(client).await?;
        let app = |app: &ExportedApp| {
            let parts: Vec<Change> = catalog.parts(app).map(|(_, part)| service(part)).collect();
            let there = apps.iter().find(|there| there.name == app.name);
            let is_same = there == Some(app) && parts.iter().all(|part| part.change == "unchanged");
            let note = Some(parts.iter().map(|part| part.name.as_str()).collect::<Vec<_>>().join(", "));
            let error = parts.into_iter().find_map(|part| part.error);
            Change { note, error, ..of("app", &app.name, there.is_some(), is_same) }
        };
        let mut there = BTreeMap::new();
        for one in &catalog.workflows {
            // A workflow that is not found is new.
            if let Ok(workflow) = client.workflow(&one.name).await {
                there.insert(&one.name, workflow.spec);
            }
        }
        let workflow = |one: &ExportedWorkflow| {
            let there = there.get(&one.name);
            let is_same = there.is_some_and(|there| there.as_ref() == Some(&one.spec));
            let change = of("workflow", &one.name, there.is_some(), is_same);
            let is_paused = ((self.stopped && !self.starts_later) || one.paused) && there.is_none();
            let limits = one.deployer.as_ref().filter(|_| !is_same).map(|deployer| match is_admin {
                true => format!("keeps the limits of the token `{}`", deployer.token_id),
                false => format!("gets the limits of this token, not those of `{}`", deployer.token_id),
            });
            let paused = is_paused.then(|| "enable its triggers with `narun workflow resume`".to_owned());
            let unknown = Workflow::parse(&one.spec).ok().and_then(|workflow| {
                let node = workflow.named_nodes().into_iter().find(|name| !members.contains(&name.to_string()))?;
                Some(format!("its steps need a node `{node}`; `--node {node}=NEW` chooses another"))
            });
            let notes: Vec<String> = limits.into_iter().chain(paused).chain(unknown).collect();
            Change { note: (!notes.is_empty()).then(|| notes.join("; ")), ..change }
        };
        let files = catalog.files.iter().map(file);
        let plain = catalog.services.iter().filter(|service| !catalog.is_part(service)).map(service);
        // After the secret that they may name, and before the routes that would order from the wrong CA.
        let mut settings = None;
        if catalog.acme.is_some() {
            let there = acme_settings(client).await?;
            settings = Some(of("settings", &"acme".to_owned(), there.is_some(), there == catalog.acme));
        }
        let others = files.chain(catalog.secrets.iter().map(secret)).chain(settings);
        let others = others.chain(states::changes(client, &catalog.states).await?);
        let others = others.chain(plain).chain(catalog.apps.iter().map(app));
        Ok(others.chain(catalog.workflows.iter().map(workflow)).collect())
    }

    /// Decrypts the secret values and the states.
    fn values(&self, package: &Package) -> Result<(Vec<PlainSecret>, StateFiles), Failure> {
        if package.catalog.secrets.is_empty() && package.catalog.states.is_empty() {
            return Ok(Default::default());
        }
        if package.sealed().is_some_and(|sealed| self.identity.is_none() && !wants_passphrase(sealed)) {
            return Err(Failure::failed("the secrets are encrypted to age keys")
                .hint("pass a key file with `--identity PATH`, or skip the secrets with `--no-secrets`"));
        }
        if package.sealed().is_none() {
            return Err(Failure::failed("the export contains secret names but no values")
                .hint("import the rest with --no-secrets, and store the secrets with `narun secret set`"));
        }
        let key = match &self.identity {
            Some(path) => Key::Identities(key_file(path)?),
            None => Key::Passphrase(passphrase_for("the secrets", self.passphrase_file.as_deref(), false)?),
        };
        let secrets = decrypted("secrets", package.secrets.as_deref(), &key)?;
        Ok((secrets, decrypted("states", package.states.as_deref(), &key)?))
    }

    /// Makes the planned changes, and records the error of each.
    pub(super) async fn apply(
        &self,
        connection: &Connection,
        client: &Client,
        package: &mut Package,
        changes: &mut [Change],
    ) -> Result<(), Failure> {
        let (values, state_files) = &self.values(package)?;
        let timeout = connection.timeout().unwrap_or(TIMEOUT_DEFAULT);
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let catalog = package.catalog.clone();
        let there = client.services().await?;
        let deploy_of = |service: &ExportedService| {
            let files = catalog.files.iter().filter(|file| file.service.as_ref() == Some(&service.name));
            Deploy {
                spec: service.spec.clone(),
                images: service.images.clone(),
                acks: 1,
                timeout_ms,
                dry_run: false,
                first_lines: BTreeMap::new(),
                files: files.map(new_file).collect(),
                // An existing service keeps its stopped state.
                stopped: there
                    .iter()
                    .find(|there| there.service == service.name)
                    .map_or(service.stopped || self.stopped, |there| there.revision.stopped),
                create: false,
                given: None,
            }
        };
        for change in changes.iter_mut().filter(|change| change.change != "unchanged" && change.error.is_none()) {
            let done = match change.kind.as_str() {
                "file" => {
                    let file = catalog.files.iter().find(|file| file.name == change.name).expect("it was listed");
                    match &file.service {
                        // The file is stored when its service is deployed.
                        Some(_) => package.upload(client, &file.hash).await,
                        None => store(client, package, file).await,
                    }
                }
                "secret" => {
                    let secret = catalog.secrets.iter().find(|one| one.name == change.name).expect("it was listed");
                    let stored = set(client, secret, values).await;
                    if let (Ok(false), "unknown") = (&stored, change.change) {
                        change.change = "unchanged";
                    }
                    stored.map(drop)
                }
                "state" => {
                    let state = catalog.states.iter().find(|one| one.name == change.name).expect("it was listed");
                    // 0.13.0 did not record the time of the version.
                    let written_at = state.written_at.clone().unwrap_or_else(|| catalog.at.clone());
                    states::import(client, &change.name, state_files, self.is_of_backup.then_some(written_at)).await
                }
                "settings" => {
                    let settings = catalog.acme.clone().expect("they were listed").replacing();
                    client.change_acme_settings(&settings).await.map(drop).map_err(Failure::from)
                }
                "workflow" => {
                    let workflow = catalog.workflows.iter().find(|one| one.name == change.name).expect("it was listed");
                    // An existing workflow keeps its paused state.
                    let paused = (change.change == "new").then_some(self.stopped || workflow.paused);
                    let deployer = workflow.deployer.clone();
                    // Only where 0.13.0 needs it, because earlier nodes reject the field.
                    let stored = Workflow::parse(&workflow.spec).is_ok()
                        && !Workflow::tolerated_mistakes(&workflow.spec).is_empty();
                    let (spec, images) = (workflow.spec.clone(), workflow.images.clone());
                    let new = NewWorkflow { spec, dry_run: false, paused, deployer, stored, images };
                    deploy_workflow(client, package, &new).await
                }
                "app" => {
                    let app = catalog.apps.iter().find(|one| one.name == change.name).expect("it was listed");
                    let parts = catalog.parts(app).map(|(part, service)| (part, deploy_of(service)));
                    deploy_app(client, package, app, parts.collect()).await
                }
                _ => {
                    let service = catalog.services.iter().find(|one| one.name == change.name).expect("it was listed");
                    deploy_all(client, package, &deploy_of(service)).await
                }
            };
            change.error = match done {
                Ok(()) => None,
                // If the node is unreachable, the remaining changes would fail too.
                Err(failure) if failure.is_out_of_reach() => return Err(failure),
                Err(failure) => Some(failure.message()),
            };
        }
        Ok(())
    }
}

fn decrypted<T: serde::de::DeserializeOwned + Default>(
    what: &str,
    sealed: Option<&[u8]>,
    key: &Key,
) -> Result<T, Failure> {
    let Some(sealed) = sealed else { return Ok(T::default()) };
    let plain = unlock(sealed, key).map_err(|error| Failure::failed(format!("cannot decrypt the {what}: {error}")))?;
    serde_json::from_slice(&plain).map_err(|error| Failure::failed(format!("the {what} are corrupt: {error}")))
}

async fn store(client: &Client, package: &mut Package, file: &ExportedFile) -> Result<(), Failure> {
    package.upload(client, &file.hash).await?;
    client.add_file(&new_file(file)).await?;
    Ok(())
}

/// Stores a secret. Returns true if its value changed.
async fn set(client: &Client, secret: &ExportedSecret, values: &[PlainSecret]) -> Result<bool, Failure> {
    let ExportedSecret { name, description, services, nodes } = secret.clone();
    let value = values.iter().find(|value| value.name == name);
    let value = value.ok_or_else(|| Failure::failed("the export has no value for this secret"))?;
    let new = NewSecret {
        name,
        value: None,
        value_base64: Some(value.value_base64.clone()),
        description: Some(description),
        services: Some(services),
        nodes: Some(nodes),
    };
    Ok(client.set_secret(&new).await?.changed)
}

async fn deploy_app(
    client: &Client,
    package: &mut Package,
    app: &ExportedApp,
    exported: Vec<(&ExportedPart, Deploy)>,
) -> Result<(), Failure> {
    let mut parts = Vec::new();
    for (part, deploy) in exported {
        upload_all(client, package, &deploy).await?;
        let (ExportedPart { name, depends_on, pre_deploy, .. }, Deploy { spec, images, files, stopped, given, .. }) =
            (part.clone(), deploy);
        parts.push(NewPart { name, spec, images, files, depends_on, pre_deploy, stopped, given });
    }
    let (app, tag, commit) = (app.name.clone(), app.tag.clone(), app.commit.clone());
    client.up(&Up { app, tag, commit, parts, secrets: BTreeMap::new(), remove: Vec::new(), dry_run: false }).await?;
    Ok(())
}

async fn deploy_workflow(client: &Client, package: &mut Package, new: &NewWorkflow) -> Result<(), Failure> {
    for (hash, _) in new.images.iter().flat_map(|image| image.blobs()) {
        package.upload(client, hash).await?;
    }
    client.deploy_workflow(new).await?;
    Ok(())
}

async fn deploy_all(client: &Client, package: &mut Package, deploy: &Deploy) -> Result<(), Failure> {
    upload_all(client, package, deploy).await?;
    client.deploy(deploy).await?;
    Ok(())
}

async fn upload_all(client: &Client, package: &mut Package, deploy: &Deploy) -> Result<(), Failure> {
    let hashes: BTreeSet<&String> = deploy
        .images
        .iter()
        .flat_map(|image| image.blobs())
        .map(|(hash, _)| hash)
        .chain(deploy.files.iter().map(|file| &file.hash))
        .collect();
    for hash in hashes {
        package.upload(client, hash).await?;
    }
    Ok(())
}

fn new_file(file: &ExportedFile) -> NewFile {
    let ExportedFile { name, hash, size, directory, executable, original_filename, services, .. } = file.clone();
    NewFile { name, hash, size, directory, executable, links: false, original_filename, services: Some(services) }
}

fn is_same_file(file: &ExportedFile, there: &SharedFile) -> bool {
    let there = ExportedFile::from(there);
    (&file.hash, file.directory, file.executable) == (&there.hash, there.directory, there.executable)
}

fn is_same_service(service: &ExportedService, there: &Service) -> bool {
    let there = ExportedService::from(there);
    let hashes = |service: &ExportedService| -> BTreeSet<String> {
        service.images.iter().flat_map(|image| image.blobs()).map(|(hash, _)| hash.clone()).collect()
    };
    service.spec == there.spec && hashes(service) == hashes(&there)
}

/// Describes how a secret's allowed services and nodes would change.
fn limits(there: &ExportedSecret, new: &ExportedSecret) -> Option<String> {
    let names = |names: &[String]| if names.is_empty() { "all".to_owned() } else { names.join(", ") };
    let differs = |what, there: &[String], new: &[String]| {
        (there != new).then(|| format!("{what}: {} -> {}", names(there), names(new)))
    };
    let all = [differs("services", &there.services, &new.services), differs("nodes", &there.nodes, &new.nodes)];
    let all: Vec<String> = all.into_iter().flatten().collect();
    (!all.is_empty()).then(|| all.join("; "))
}

/// Returns an error message if the specification names a node that is not a member.
fn missing_node(service: &ExportedService, members: &[String]) -> Option<String> {
    let spec = ServiceSpec::from_yaml(&service.spec).ok()?;
    let missing = spec.named_nodes().find(|name| !members.iter().any(|member| member == name.as_str()))?;
    Some(format!("there is no node `{missing}` in this cluster; use `--node {missing}=NEW` to choose another"))
}

/// Maps old node names to new ones. `None` means any node.
struct Nodes(Vec<(NodeName, Option<NodeName>)>);

impl Nodes {
    fn read(given: &[String]) -> Result<Self, Failure> {
        let one = |given: &String| {
            let wrong = || Failure::usage(format!("`--node {given}`: expected two names, as in `--node old=new`"));
            let (old, new) = given.split_once('=').ok_or_else(wrong)?;
            let name = |name: &str| NodeName::new(name).map_err(|_| wrong());
            Ok((name(old)?, if new == "any" { None } else { Some(name(new)?) }))
        };
        given.iter().map(one).collect::<Result<_, Failure>>().map(Self)
    }

    fn apply(&self, catalog: &mut Catalog) -> Result<(), Failure> {
        for service in &mut catalog.services {
            let Ok(mut spec) = ServiceSpec::from_yaml(&service.spec) else { continue };
            let mut nodes = self.0.iter();
            let moved = nodes.try_fold(false, |moved, (old, new)| Ok(spec.move_node(old, new.as_ref())? | moved));
            if moved.map_err(|error: String| Failure::failed(format!("service `{}`: {error}", service.name)))? {
                service.spec = spec.to_yaml();
            }
        }
        for workflow in &mut catalog.workflows {
            for (old, new) in self.0.iter().filter_map(|(old, new)| Some((old, new.as_ref()?))) {
                workflow.spec = Workflow::move_node(&workflow.spec, old, new);
            }
        }
        for name in catalog.secrets.iter_mut().flat_map(|secret| &mut secret.nodes) {
            let new = self.0.iter().find(|(old, _)| old.as_str() == name);
            if let Some((_, Some(new))) = new {
                *name = new.to_string();
            }
        }
        for secret in &mut catalog.secrets {
            let mut seen = BTreeSet::new();
            secret.nodes.retain(|name| seen.insert(name.clone()));
        }
        Ok(())
    }
}

impl Package {
    /// One of the encrypted entries, which share a key.
    fn sealed(&self) -> Option<&[u8]> {
        self.secrets.as_deref().or(self.states.as_deref())
    }

    fn open(path: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::failed(format!("cannot read `{}`: {error}", path.display()));
        let mut file = match path.as_os_str() == "-" {
            true => spooled(io::stdin().lock()).map_err(failed)?,
            false => File::open(path).map_err(failed)?,
        };
        let len = file.metadata().map_err(failed)?.len();
        let cut_off = || {
            Failure::failed(format!("`{}` is truncated: nothing was imported", path.display()))
                .hint("copy the whole file, or export again")
        };
        let (mut catalog, mut digest, mut secrets, mut blobs) = (None, None, None, BTreeMap::new());
        let mut states = None;
        let mut archive = tar::Archive::new(io::BufReader::new(file.try_clone().map_err(failed)?));
        for entry in archive.entries_with_seek().map_err(failed)? {
            let mut entry = entry.map_err(|_| match catalog {
                Some(_) => cut_off(),
                None => Failure::failed(format!("`{}` is not a narun export, or is truncated", path.display())),
            })?;
            let name = entry.path().map_err(failed)?.to_string_lossy().into_owned();
            // Users repack the archive with `tar cf x.tar .`.
            let name = name.trim_start_matches("./");
            // The entry extends past the end of the file.
            if entry.raw_file_position() + entry.size() > len {
                return Err(cut_off());
            }
            let mut whole = Vec::new();
            match name {
                CATALOG | SECRETS | STATES | DIGEST if entry.size() > CATALOG_LEN_MAX => {
                    let (size, limit) = (words::size(entry.size()), words::size(CATALOG_LEN_MAX));
                    let text = format!("`{name}` in `{}` has a size of {size}; the limit is {limit}", path.display());
                    return Err(Failure::failed(text));
                }
                CATALOG | SECRETS | STATES | DIGEST => {
                    entry.read_to_end(&mut whole).map_err(failed)?;
                    *match name {
                        CATALOG => &mut catalog,
                        SECRETS => &mut secrets,
                        STATES => &mut states,
                        _ => &mut digest,
                    } = Some(whole);
                }
                name => {
                    if let Some(hash) = name.strip_prefix(BLOBS) {
                        blobs.insert(hash.to_owned(), (entry.raw_file_position(), entry.size()));
                    }
                }
            }
        }
        let catalog = catalog.ok_or_else(|| {
            Failure::failed(format!("`{}` is not a narun export: it has no `{CATALOG}`", path.display()))
        })?;
        if digest.is_some_and(|digest| digest.trim_ascii_end() != blake3::hash(&catalog).to_string().as_bytes()) {
            let text = format!("`{CATALOG}` in `{}` was modified or corrupted after it was exported", path.display());
            return Err(Failure::failed(text).hint(format!("if you edited it, remove `{DIGEST}` from the archive")));
        }
        let damaged = |error| Failure::failed(format!("`{CATALOG}` in `{}` is corrupt: {error}", path.display()));
        let catalog: serde_json::Value = serde_json::from_slice(&catalog).map_err(damaged)?;
        if catalog["format"].as_u64().is_some_and(|format| format > u64::from(FORMAT)) {
            let version = catalog["narun"].as_str().unwrap_or("a later version");
            return Err(Failure::failed(format!(
                "the export was written by narun {version}, and this version cannot read it"
            ))
            .hint("upgrade narun"));
        }
        file.seek(SeekFrom::Start(0)).map_err(failed)?;
        let catalog: Catalog = serde_json::from_value(catalog).map_err(damaged)?;
        let images = catalog
            .services
            .iter()
            .flat_map(|service| &service.images)
            .chain(catalog.workflows.iter().flat_map(|workflow| &workflow.images))
            .flat_map(|image| image.blobs())
            .map(|(hash, _)| hash);
        if !images.chain(catalog.files.iter().map(|file| &file.hash)).all(|hash| blobs.contains_key(hash)) {
            return Err(cut_off());
        }
        Ok(Self { file, catalog, secrets, states, blobs })
    }

    /// Uploads a blob unless the node already has it.
    async fn upload(&mut self, client: &Client, hash: &str) -> Result<(), Failure> {
        let key: BlobHash = hash.parse().map_err(Failure::failed)?;
        if client.blob(key).await?.is_some() {
            return Ok(());
        }
        let missing = || Failure::failed(format!("the export is truncated: the blob {hash} is missing"));
        let (at, len) = *self.blobs.get(hash).ok_or_else(missing)?;
        let file = Mutex::new(self.file.try_clone().map_err(Failure::failed)?);
        let source: Source = Arc::new(move |sink| {
            // An interrupted attempt may still be reading.
            let mut file = file.lock();
            file.seek(SeekFrom::Start(at))?;
            copy(Read::take(&*file, len), sink)
        });
        match (Sending { name: &key.short(), hash: key, size: len, source, manifest: None }).send(client).await? {
            true => Ok(()),
            false => Err(Failure::failed(format!("the blob {hash} in the export is corrupt"))),
        }
    }
}

/// Copies piped input to an unlinked temporary file.
fn spooled(mut from: impl Read) -> io::Result<File> {
    let path = std::env::temp_dir().join(format!(".narun-import-{}", std::process::id()));
    let mut file = File::options().read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    io::copy(&mut from, &mut file)?;
    file.seek(SeekFrom::Start(0))?;
    Ok(file)
}

/// Returns an error if any change failed.
pub(super) fn failed(changes: &[Change], what: &str) -> Result<(), Failure> {
    let failure = |change: &Change| Some(format!("\n  {} `{}`: {}", change.kind, change.name, change.error.as_ref()?));
    let failures: Vec<String> = changes.iter().filter_map(failure).collect();
    match failures.len() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("{count} of the items {what}:{}", failures.concat()))
            .hint("fix the errors and repeat the command; `--dry-run` shows what it would change again")),
    }
}

pub(super) fn text(changes: &[Change]) -> String {
    let row = |change: &Change| {
        let what = if change.error.is_some() { "failed" } else { change.change };
        [what.to_owned(), change.kind.clone(), change.name.clone(), change.note.clone().unwrap_or_default()]
    };
    table(["CHANGE", "KIND", "NAME", "NOTE"], changes.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_catalogs_and_key_files_are_refused_without_being_read() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut header = tar::Header::new_gnu();
        header.set_path(CATALOG).unwrap();
        header.set_size(CATALOG_LEN_MAX + 1);
        header.set_cksum();
        io::Write::write_all(&mut file, header.as_bytes()).unwrap();
        file.as_file().set_len(2 * CATALOG_LEN_MAX).unwrap();
        assert!(Package::open(file.path()).err().unwrap().message().contains("the limit is 512"));
        assert!(key_file(Path::new("/dev/zero")).err().unwrap().message().contains("probably the wrong file"));
    }
}
