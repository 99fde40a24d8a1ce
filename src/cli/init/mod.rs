//! `narun init`: writes the app file of an existing project. Wiring.
//!
//! `recipe`, `image`, `node` and `python` derive how it is built and started, and `template` writes that down.

mod image;
mod node;
mod python;
mod recipe;
mod secrets;
mod template;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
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
use recipe::{Kind, Project, Recipe, Server, Wanted};
use template::Store;

const APP_FILE: &str = "narun.yaml";

/// How much of a project's file is examined.
const READ_LEN_MAX: u64 = 1 << 20;

/// Write a `narun.yaml` for the project in a folder
///
/// Recognizes a Dockerfile, a Procfile, Rails, Python, Go, Rust, Node.js and static sites, in this order. Also writes a
/// `.narunignore`. Generated passwords go into `.env.narun`, which git and image builds are told to ignore. No file is
/// overwritten, and no cluster is contacted. --context becomes the app's `context`. JSON keys: app, kind, host, files.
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
        let secrets_file = secrets_file(&folder, kind, &mut recipe);
        let (context, stores) = (connection.context(), &self.with);
        let text =
            template::App { name: name.as_str(), host: &host, context, secrets_file, recipe: &recipe, stores }.text();
        app::App::parse(&text).map_err(|mistakes| Failure::usage(format!("invalid app:\n{}", indented(&mistakes))))?;

        // The app file comes last, so that the command can be repeated after a failure.
        let mut files =
            secrets_file.map(|file| secrets::write(&folder, file, &recipe)).transpose()?.unwrap_or_default();
        let is_public = matches!(&recipe.server, Server::Files(dir, _) if dir == ".");
        recipe
            .notes
            .extend(is_public.then(|| format!("every file here is public, unless `{}` lists it", ignore::FILE)));
        if !folder.0.join(ignore::FILE).exists() {
            // What git ignores in a site without a build is not meant to be public.
            let of_git = folder.read(".gitignore").filter(|_| is_public).unwrap_or_default();
            files.push(create(&folder, ignore::FILE, &(template::ignore_text(&recipe) + &of_git))?);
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

/// The app's `secretsFile`, if it needs one. A Procfile keeps the `.env` that `narun up` has read without an app file.
fn secrets_file(folder: &Folder, kind: Kind, recipe: &mut Recipe) -> Option<&'static str> {
    if folder.has(".env") && kind == Kind::Procfile {
        return Some(".env");
    }
    let file = (!recipe.secrets.is_empty() || folder.has(secrets::OWN_FILE)).then_some(secrets::OWN_FILE);
    if folder.has(".env") {
        let place = file.map_or_else(|| "a file that `secretsFile` names".to_owned(), |file| format!("`{file}`"));
        recipe.notes.push(format!("the app does not get the values in `.env`; put those for production into {place}"));
    }
    file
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

fn create(folder: &Folder, name: &str, text: &str) -> Result<String, Failure> {
    written(name, File::create_new(folder.0.join(name)).and_then(|mut file| file.write_all(text.as_bytes())))
}

fn written(name: &str, result: io::Result<()>) -> Result<String, Failure> {
    result.map(|()| name.to_owned()).map_err(|error| Failure::failed(format!("cannot write `{name}`: {error}")))
}
