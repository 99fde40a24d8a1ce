//! `narun init`: writes the app file of an existing project. Wiring.
//!
//! `recipe`, `node` and `python` derive how it is built and started, and `template` writes that down.

mod node;
mod python;
mod recipe;
mod template;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::HEXLOWER;
use serde_json::json;

use narun_core::ids::AppName;
use narun_spec::app::{self, compose};

use crate::apps::file::own_file_in;
use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::deploy::ignore;
use crate::deploy::spec::indented;
use crate::local::home;
use recipe::{Kind, Project, Server, Wanted};
use template::Store;

const APP_FILE: &str = "narun.yaml";

/// Not `.env`, which has the values for development. Uploads leave out all names that start like this.
const SECRETS_FILE: &str = ".env.narun";

/// How much of a project's file is examined.
const READ_LEN_MAX: u64 = 1 << 20;

/// The length of a generated secret, in bytes.
const SECRET_LEN: usize = 32;

/// Write a `narun.yaml` for the project in a folder
///
/// Recognizes a Dockerfile, a Procfile, Rails, Python, Go, Rust, Node.js and static sites, in this order. Also writes a
/// `.narunignore`. Generated passwords go into `.env.narun`, which is added to `.gitignore`. No file is overwritten,
/// and no cluster is contacted. --context becomes the app's `context`. JSON keys: app, kind, host, files.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun init --host shop.example.com
  narun init --with postgres,redis --kind python")]
pub(crate) struct Init {
    /// Folder of the project
    #[arg(value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Domain of the site, which gets a certificate [default: NAME.localhost, without TLS]
    #[arg(long, alias = "domain")]
    host: Option<String>,
    /// Name of the app [default: that of the folder]
    #[arg(long)]
    name: Option<String>,
    /// Databases to add, each with a volume, hourly snapshots and a password
    #[arg(long, value_name = "DATABASE", value_delimiter = ',', ignore_case = true)]
    with: Vec<Store>,
    /// Kind of project [default: detected]
    #[arg(long, ignore_case = true)]
    kind: Option<Kind>,
    /// Command line that serves the site on `$PORT` [default: detected]
    #[arg(long, value_name = "LINE")]
    command: Option<String>,
}

struct Folder(PathBuf);

impl Project for Folder {
    fn read(&self, path: &str) -> Option<String> {
        let (path, mut bytes) = (Some(self.0.join(path)).filter(|it| it.is_file())?, Vec::new());
        File::open(path).ok()?.take(READ_LEN_MAX).read_to_end(&mut bytes).ok()?;
        Some(text_of(&bytes))
    }

    fn names(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.0.join(path)).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }
}

/// PowerShell writes UTF-16, as for `pip freeze > requirements.txt`.
fn text_of(bytes: &[u8]) -> String {
    match bytes.strip_prefix(&[0xff, 0xfe]) {
        Some(rest) => {
            String::from_utf16_lossy(&rest.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it)).collect::<Vec<_>>())
        }
        None => String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').to_owned(),
    }
}

impl Init {
    pub(crate) fn run(mut self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let folder = Folder(home::expanded(self.folder.clone()));
        if !folder.0.is_dir() {
            return Err(Failure::usage(format!("`{}` is not a folder", folder.0.display())));
        }
        if let Some(path) = own_file_in(&folder.0) {
            return Err(Failure::failed(format!("`{}` exists", path.display())).hint("edit it, or delete it first"));
        }
        self.with.sort();
        self.with.dedup();
        let (name, kind) = (self.app_name(&folder.0)?, self.kind(&folder)?);
        let host = self.host.as_deref().map_or_else(|| Ok(default_host(&name)), host_of)?;
        let wanted = Wanted { host: &host, has_postgres: self.with.contains(&Store::Postgres) };
        let mut recipe = kind.recipe(&folder, wanted).map_err(Failure::failed)?;
        match (self.command, &recipe.server) {
            (Some(_), Server::Image(..)) => return Err(Failure::usage("the command of an image is in its Dockerfile")),
            (Some(command), _) => recipe.server = Server::Command(command),
            (None, Server::Unknown) if recipe.workers.is_empty() => {
                return Err(Failure::failed(format!("cannot find out how this {} project is started", kind.name()))
                    .hint("give the line that serves it on `$PORT`, as in `--command './server --port $PORT'`"));
            }
            (None, _) => {}
        }
        recipe.secrets.extend(self.with.iter().map(|store| (store.password(), None)));
        let context = connection.context();
        let text =
            template::App { name: name.as_str(), host: &host, context, recipe: &recipe, stores: &self.with }.text();
        app::App::parse(&text).map_err(|mistakes| Failure::usage(format!("invalid app:\n{}", indented(&mistakes))))?;

        // The app file comes last, so that the command can be repeated after a failure.
        let mut files = write_secrets(&folder, &recipe.secrets)?;
        if !folder.0.join(ignore::FILE).exists() {
            files.push(create(&folder, ignore::FILE, &template::ignore_text(&recipe))?);
        }
        files.push(create(&folder, APP_FILE, &text)?);
        recipe.notes.iter().for_each(|text| note(format!("note: {text}")));
        recipe.runtime.inspect(|runtime| note(format!("note: the hosts need {runtime}")));
        if compose::NAMES.iter().any(|file| folder.has(file)) {
            note(format!("note: `narun up` now reads `{APP_FILE}`, and no longer the Compose file"));
        }
        match is_local(&host) {
            true => note(format!(
                "next: `narun dev`; for a cluster, replace `{host}` with your domain and remove `tls: off`"
            )),
            false => note(format!("next: point `{host}` at your servers in DNS, and run `narun up`")),
        }
        let value = json!({ "app": name.as_str(), "kind": kind.name(), "host": host, "files": files });
        output.answer(&value, || format!("wrote {} for the app `{name}` ({})\n", files.join(", "), kind.name()))
    }

    fn app_name(&self, folder: &Path) -> Result<AppName, Failure> {
        if let Some(name) = &self.name {
            return AppName::new(name).map_err(|error| Failure::usage(format!("`--name`: {error}")));
        }
        let whole = folder.canonicalize().unwrap_or_default();
        app::name_of_folder(&whole.file_name().unwrap_or_default().to_string_lossy())
            .ok_or_else(|| Failure::failed("cannot name the app after its folder").hint("name it with `--name`"))
    }

    fn kind(&self, folder: &Folder) -> Result<Kind, Failure> {
        match self.kind.or_else(|| Kind::of(folder)) {
            Some(kind) if kind.is_in(folder) => Ok(kind),
            Some(kind) => Err(Failure::failed(format!("`{}` has no {} project", folder.0.display(), kind.name()))),
            None if self.command.is_some() => Ok(Kind::Static),
            None => Err(Failure::failed(format!("cannot recognize the project in `{}`", folder.0.display())).hint(
                match compose::NAMES.iter().any(|file| folder.has(file)) {
                    true => "`narun up` deploys its Compose file as it is",
                    false => "add a Dockerfile, or give the line that serves it on `$PORT` with `--command`",
                },
            )),
        }
    }
}

/// Whether no public CA can certify a host.
fn is_local(host: &str) -> bool {
    host == "localhost" || host.ends_with(".localhost") || host.parse::<std::net::Ipv4Addr>().is_ok()
}

fn default_host(name: &AppName) -> String {
    format!("{}.localhost", name.as_str().replace('_', "-"))
}

/// The host in a name or a pasted URL, in its ASCII form.
fn host_of(text: &str) -> Result<String, Failure> {
    let text = text.trim();
    let url = url::Url::parse(&format!("http://{}", text.split_once("://").map_or(text, |(_, rest)| rest))).ok();
    let url = url.filter(|url| url.path() == "/" && url.port().is_none() && url.username().is_empty());
    let host = url.as_ref().and_then(url::Url::host_str).map(|host| host.trim_end_matches('.'));
    let host = host.filter(|it| it.chars().all(|it| it.is_ascii_alphanumeric() || ".-_".contains(it)));
    host.map(str::to_owned).ok_or_else(|| {
        Failure::usage(format!(
            "invalid host `{text}`: expected one name without a port or path, such as `example.com`"
        ))
    })
}

/// Adds the secrets that the file lacks, and keeps it out of git. Returns the files that have changed.
fn write_secrets(
    folder: &Folder,
    secrets: &std::collections::BTreeMap<&str, Option<String>>,
) -> Result<Vec<&'static str>, Failure> {
    let known = narun_spec::dotenv::parse(&folder.read(SECRETS_FILE).unwrap_or_default());
    let known =
        known.map_err(|mistakes| Failure::failed(format!("invalid `{SECRETS_FILE}`:\n{}", indented(&mistakes))))?;
    let (mut lines, mut files) = (String::new(), Vec::new());
    for (name, value) in secrets.iter().filter(|(name, _)| known.iter().all(|(other, _)| other != *name)) {
        let mut random = [0; SECRET_LEN];
        getrandom::fill(&mut random).map_err(Failure::failed)?;
        lines += &format!("{name}={}\n", value.clone().unwrap_or_else(|| HEXLOWER.encode(&random)));
    }
    let rules = folder.read(".gitignore").unwrap_or_default();
    let is_ignored =
        rules.lines().any(|line| [SECRETS_FILE, ".env*", ".env.*"].contains(&line.trim().trim_start_matches('/')));
    if !secrets.is_empty() && !is_ignored {
        files.push(append(folder, ".gitignore", &format!("{SECRETS_FILE}\n"), 0o666)?);
    }
    if !lines.is_empty() {
        files.push(append(folder, SECRETS_FILE, &lines, 0o600)?);
    }
    Ok(files)
}

fn append(folder: &Folder, name: &'static str, lines: &str, mode: u32) -> Result<&'static str, Failure> {
    let is_open_line = folder.read(name).is_some_and(|text| !text.is_empty() && !text.ends_with('\n'));
    let file = File::options().append(true).create(true).mode(mode).open(folder.0.join(name));
    written(name, file.and_then(|mut file| write!(file, "{}{lines}", if is_open_line { "\n" } else { "" })))
}

fn create(folder: &Folder, name: &'static str, text: &str) -> Result<&'static str, Failure> {
    written(name, File::create_new(folder.0.join(name)).and_then(|mut file| file.write_all(text.as_bytes())))
}

fn written(name: &'static str, result: io::Result<()>) -> Result<&'static str, Failure> {
    result.map(|()| name).map_err(|error| Failure::failed(format!("cannot write `{name}`: {error}")))
}
