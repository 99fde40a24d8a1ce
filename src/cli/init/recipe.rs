//! How a project is built and started, as derived from its files. Pure.

use std::collections::BTreeMap;

use clap::ValueEnum;
use serde_json::Value;

/// The files of a project, by relative paths.
pub(super) trait Project {
    /// The text of a file. `None` if it is absent or unreadable.
    fn read(&self, path: &str) -> Option<String>;
    /// The sorted names in a directory.
    fn names(&self, path: &str) -> Vec<String>;

    fn has(&self, path: &str) -> bool {
        self.read(path).is_some()
    }

    fn mentions(&self, path: &str, word: &str) -> bool {
        self.read(path).is_some_and(|text| text.to_lowercase().contains(&word.to_lowercase()))
    }
}

/// In the order of precedence. A Rails or Django project often has a `package.json` too.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Dockerfile,
    Procfile,
    Rails,
    Python,
    Go,
    Rust,
    Node,
    Static,
}

/// What serves the site.
#[derive(Default, Debug, PartialEq, Eq)]
pub(super) enum Server {
    #[default]
    Unknown,
    /// A line that listens on `$PORT`.
    Command(String),
    /// The image of a file, and its port.
    Image(&'static str, u16),
    /// A directory, and whether it is a single-page app.
    Files(String, bool),
}

#[derive(Default, Debug)]
pub(super) struct Recipe {
    /// What must be installed on the hosts.
    pub(super) runtime: Option<&'static str>,
    pub(super) build: Vec<String>,
    pub(super) env: Vec<(&'static str, String)>,
    pub(super) pre_deploy: Option<String>,
    pub(super) server: Server,
    /// Whether the server handles one request for each worker, as with WSGI.
    pub(super) is_synchronous: bool,
    pub(super) is_writable: bool,
    /// The path of the server's volume.
    pub(super) volume: Option<&'static str>,
    /// The other processes of a Procfile.
    pub(super) workers: Vec<(String, String)>,
    /// Secret variables. A value is generated for those without one.
    pub(super) secrets: BTreeMap<&'static str, Option<String>>,
    pub(super) ignored: Vec<&'static str>,
    /// What the user has to know.
    pub(super) notes: Vec<String>,
}

/// What the user has asked for.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub(super) host: &'a str,
    pub(super) has_postgres: bool,
}

/// Where a site without a build has its `index.html`.
const SITE_FOLDERS: [&str; 6] = [".", "public", "dist", "_site", "site", "www"];

impl Kind {
    pub(super) fn of(project: &dyn Project) -> Option<Self> {
        Self::value_variants().iter().copied().find(|kind| kind.is_in(project))
    }

    pub(super) fn is_in(self, project: &dyn Project) -> bool {
        let any = |paths: &[&str]| paths.iter().any(|path| project.has(path));
        match self {
            Self::Dockerfile => any(&super::image::DOCKERFILES),
            Self::Procfile => project.has("Procfile"),
            Self::Rails => project.has("Gemfile") && project.has("config.ru"),
            Self::Python => any(&["manage.py", "requirements.txt", "pyproject.toml", "app.py", "main.py", "wsgi.py"]),
            Self::Go => project.has("go.mod"),
            Self::Rust => project.has("Cargo.toml"),
            Self::Node => project.has("package.json"),
            Self::Static => site_folder(project).is_some(),
        }
    }

    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn recipe(self, project: &dyn Project, wanted: Wanted<'_>) -> Result<Recipe, String> {
        let mut recipe = match self {
            Self::Dockerfile => super::image::recipe(project, wanted),
            Self::Procfile => return procfile(project, wanted),
            Self::Rails => rails(project, wanted),
            Self::Python => super::python::recipe(project, wanted),
            Self::Go => go(project),
            Self::Rust => rust(project),
            Self::Node => super::node::recipe(project)?,
            Self::Static => {
                let server = Server::Files(site_folder(project).unwrap_or(".").to_owned(), false);
                Recipe { server, ignored: vec!["node_modules/"], ..Recipe::default() }
            }
        };
        if self == Self::Node
            && recipe.server == Server::Unknown
            && let Some(folder) = site_folder(project)
        {
            recipe.server = Server::Files(folder.to_owned(), false);
        }
        Ok(recipe)
    }
}

fn site_folder(project: &dyn Project) -> Option<&'static str> {
    SITE_FOLDERS.into_iter().find(|folder| project.has(&format!("{folder}/index.html")))
}

/// The commands of the Procfile, with the build of its language.
fn procfile(project: &dyn Project, wanted: Wanted<'_>) -> Result<Recipe, String> {
    let language =
        [Kind::Rails, Kind::Python, Kind::Go, Kind::Rust, Kind::Node].into_iter().find(|it| it.is_in(project));
    let mut recipe = language.map(|kind| kind.recipe(project, wanted)).transpose()?.unwrap_or_default();
    let programs = match language {
        Some(Kind::Python) => Some("vendor/bin"),
        Some(Kind::Node) => Some("node_modules/.bin"),
        Some(Kind::Go | Kind::Rust) => Some("bin"),
        _ => None,
    };
    recipe.env.extend(programs.map(|it| ("PATH", format!("${{NARUN_RELEASE}}/{it}:/usr/local/bin:/usr/bin:/bin"))));
    let processes = narun_spec::app::processes(&project.read("Procfile").unwrap_or_default());
    for (name, command) in processes.map_err(|mistakes| format!("invalid `Procfile`: {mistakes}"))? {
        let command = if let Value::String(command) = command { command } else { continue };
        // Debian has no `python`.
        let command = command.strip_prefix("python ").map_or(command.clone(), |rest| format!("python3 {rest}"));
        match name.as_str() {
            "release" => recipe.pre_deploy = Some(command),
            "web" => {
                recipe.is_synchronous = command.contains("gunicorn") && !command.contains("uvicorn");
                recipe.server = Server::Command(command);
            }
            _ => recipe.workers.push((name, command)),
        }
    }
    Ok(recipe)
}

pub(super) fn rails_secrets(project: &dyn Project) -> BTreeMap<&'static str, Option<String>> {
    let key = project.read("config/master.key").map(|key| ("RAILS_MASTER_KEY", Some(key.trim().to_owned())));
    key.into_iter().chain([("SECRET_KEY_BASE", None)]).collect()
}

fn rails(project: &dyn Project, wanted: Wanted<'_>) -> Recipe {
    let variables = [("RACK_ENV", "production"), ("BUNDLE_WITHOUT", "development:test"), ("GEM_HOME", "vendor/gems")];
    let mut recipe = Recipe {
        runtime: Some("Ruby, Bundler and a C compiler"),
        build: vec![r#"export GEM_HOME="$PWD/vendor/gems""#.to_owned(), "bundle check || bundle install".to_owned()],
        env: variables.map(|(name, value)| (name, value.to_owned())).into(),
        server: Server::Command("bundle exec rackup --host 127.0.0.1 --port $PORT".to_owned()),
        ignored: vec![
            "/log/*.log",
            "/tmp/",
            "/storage/",
            "/vendor/bundle/",
            "/.bundle/",
            "node_modules/",
            "*.sqlite3*",
        ],
        ..Recipe::default()
    };
    if !project.has("bin/rails") {
        return recipe;
    }
    let variables = [("RAILS_ENV", "production"), ("RAILS_LOG_TO_STDOUT", "1"), ("RAILS_SERVE_STATIC_FILES", "1")];
    recipe.env.extend(variables.map(|(name, value)| (name, value.to_owned())));
    let has_assets = ["propshaft", "sprockets", "sass-rails"].iter().any(|gem| project.mentions("Gemfile", gem));
    // The build reaches no database.
    let precompile = "env -u DATABASE_URL -u REDIS_URL SECRET_KEY_BASE=unused ruby bin/rails assets:precompile";
    recipe.build.extend(has_assets.then(|| precompile.to_owned()));
    let mut command = "ruby bin/rails server --binding 127.0.0.1 --port $PORT".to_owned();
    let prepare = "ruby bin/rails db:prepare";
    if wanted.has_postgres {
        recipe.pre_deploy = Some(prepare.to_owned());
    } else if project.mentions("Gemfile", "sqlite3") {
        command =
            format!(r#"export DATABASE_URL="sqlite3:$NARUN_INSTANCE_ROOT/data/db.sqlite3" && {prepare} && {command}"#);
        recipe.volume = Some("data");
    }
    recipe.ignored.push("/config/master.key");
    Recipe { server: Server::Command(command), is_writable: true, secrets: rails_secrets(project), ..recipe }
}

fn go(project: &dyn Project) -> Recipe {
    let is_main = |file: &String| file.ends_with(".go") && project.mentions(file, "package main");
    let commands = project.names("cmd");
    let command = commands.iter().find(|it| ["server", "web", "api"].contains(&it.as_str())).or(commands.first());
    let package = command.filter(|_| !project.names(".").iter().any(is_main)).map(|name| format!("./cmd/{name}"));
    let package = package.map_or_else(|| ".".to_owned(), |it| word(&it));
    Recipe {
        runtime: Some("Go"),
        build: vec![format!(r#"GOMODCACHE="$NARUN_BUILD_CACHE/go" go build -modcacherw -o bin/server {package}"#)],
        server: Server::Command("./bin/server".to_owned()),
        ignored: vec!["/bin/server"],
        notes: vec![READS_PORT.to_owned()],
        ..Recipe::default()
    }
}

fn rust(project: &dyn Project) -> Recipe {
    let manifest = project.read("Cargo.toml").unwrap_or_default();
    let name_in = |table: &str| {
        let mut lines = manifest.split_once(table)?.1.lines().take_while(|line| !line.starts_with('['));
        let value = lines.find_map(|line| line.trim().strip_prefix("name")?.trim().strip_prefix('='))?;
        value.split(['"', '\'']).nth(1)
    };
    let locked = if project.has("Cargo.lock") { " --locked" } else { "" };
    let name = name_in("[[bin]]").or_else(|| name_in("[package]"));
    Recipe {
        runtime: Some("Rust"),
        build: vec![format!(r#"cargo install{locked} --path . --root . --target-dir "$NARUN_BUILD_CACHE/target""#)],
        server: name.map_or(Server::Unknown, |name| Server::Command(word(&format!("./bin/{name}")))),
        ignored: vec!["/target/"],
        notes: vec![READS_PORT.to_owned()],
        ..Recipe::default()
    }
}

pub(super) const READS_PORT: &str = "the program must listen on the port in the variable `PORT`";

/// A name from the project as one word of a command line.
pub(super) fn word(text: &str) -> String {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "._-/:".contains(it));
    if is_plain { text.to_owned() } else { crate::ssh::destination::quoted(text) }
}
