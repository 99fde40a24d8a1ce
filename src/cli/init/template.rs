//! The text of the files that `narun init` writes. Pure.

use clap::ValueEnum;

use super::is_local;
use super::recipe::{Recipe, Server};

/// A part that `--with` adds.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Store {
    #[value(alias = "postgresql")]
    Postgres,
    Redis,
}

const BACKUP: &str = r#"backup: {schedule: "@hourly", keep: 24, keepDaily: 7}"#;

impl Store {
    pub(super) fn password(self) -> &'static str {
        match self {
            Self::Postgres => "POSTGRES_PASSWORD",
            Self::Redis => "REDIS_PASSWORD",
        }
    }

    fn key(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Redis => "redis",
        }
    }

    fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Redis => 6379,
        }
    }

    fn variable(self) -> &'static str {
        match self {
            Self::Postgres => "DATABASE_URL: postgres://app:${POSTGRES_PASSWORD}@${NARUN_CONNECT_POSTGRES_ADDRESS}/app",
            Self::Redis => "REDIS_URL: redis://default:${REDIS_PASSWORD}@${NARUN_CONNECT_REDIS_ADDRESS}",
        }
    }

    fn part(self) -> Vec<String> {
        let (fields, path): (&[&str], _) = match self {
            Self::Postgres => (
                &[
                    "image: postgres:17",
                    "env: {POSTGRES_USER: app, POSTGRES_DB: app}",
                    "health: {exec: {command: [pg_isready, -h, 127.0.0.1, -U, app]}, startSeconds: 60}",
                ],
                "/var/lib/postgresql/data",
            ),
            Self::Redis => (
                &[
                    "image: redis:7",
                    r#"command: docker-entrypoint.sh redis-server --appendonly yes --requirepass "$REDIS_PASSWORD""#,
                    "health: {tcp: {port: 6379}}",
                ],
                "/data",
            ),
        };
        let selection = ["sharedEnv: []".to_owned(), format!("sharedSecrets: [{}]", self.password())];
        fields.iter().map(ToString::to_string).chain(selection).chain(volume(path)).collect()
    }
}

pub(super) struct App<'a> {
    pub(super) name: &'a str,
    pub(super) host: &'a str,
    pub(super) context: Option<&'a str>,
    pub(super) secrets_file: Option<&'a str>,
    pub(super) recipe: &'a Recipe,
    pub(super) stores: &'a [Store],
}

impl App<'_> {
    pub(super) fn text(&self) -> String {
        let recipe = self.recipe;
        let mut lines =
            vec!["# `narun up` deploys this app. `narun spec schema --app` describes all fields.".to_owned()];
        lines.push(format!("name: {}", scalar(self.name)));
        lines.extend(self.context.map(|name| format!("context: {}", scalar(name))));
        if let Some(file) = self.secrets_file {
            lines.push(format!("secretsFile: {file}   # stored encrypted in the cluster; keep it out of git"));
        }
        if let Some(runtime) = recipe.runtime {
            lines.push(format!("\n# The hosts need {runtime}. The build runs there once for each change."));
        }
        if !recipe.build.is_empty() {
            lines.push("build: |".to_owned());
            lines.extend(recipe.build.iter().map(|line| format!("  {line}")));
        }
        lines
            .extend(recipe.is_writable.then(|| "writable: true   # such files last until the next release".to_owned()));
        // A part with `ports` ignores a shared `PORT`.
        let shared: Vec<_> = recipe.env.iter().filter(|(name, _)| *name != "PORT").collect();
        lines.extend((!shared.is_empty()).then(|| "env:".to_owned()));
        lines.extend(shared.iter().map(|(name, value)| format!("  {name}: {}", scalar(value))));
        lines.extend(recipe.pre_deploy.iter().map(|command| format!("preDeploy: {}", scalar(command))));
        lines.push("\nservices:".to_owned());
        let workers = recipe.workers.iter().map(|(name, command)| {
            (name.as_str(), [vec![format!("command: {}", scalar(command))], self.connections(None)].concat())
        });
        let stores = self.stores.iter().map(|store| (store.key(), store.part()));
        for (name, fields) in self.web().map(|web| ("web", web)).into_iter().chain(workers).chain(stores) {
            lines.push(format!("  {}:", scalar(name)));
            lines.extend(fields.iter().map(|line| format!("    {line}")));
        }
        lines.join("\n") + "\n"
    }

    fn web(&self) -> Option<Vec<String>> {
        let recipe = self.recipe;
        let mut route = vec![format!("host: {}", self.host)];
        route.extend(is_local(self.host).then(|| "tls: off".to_owned()));
        let (program, port) = match &recipe.server {
            Server::Unknown => return None,
            Server::Command(command) => (format!("command: {}", scalar(command)), String::new()),
            Server::Image(file, port) => {
                let file = if *file == "Dockerfile" { String::new() } else { format!(", dockerfile: {file}") };
                (format!("buildImage: {{context: .{file}}}   # on this computer"), format!(", target: {port}"))
            }
            Server::Files(dir, is_one_page) => {
                let fallback = if *is_one_page { ", fallback: index.html" } else { "" };
                route.push(format!("static: {{dir: {}{fallback}}}, compress: true", serde_json::Value::from(&**dir)));
                let command = "command: sleep infinity   # the ingress serves the files".to_owned();
                return Some(vec![command, format!("routes: [{{{}}}]", route.join(", "))]);
            }
        };
        let mut lines = vec![program, format!("ports: [{{name: http{port}}}]")];
        lines.push("health: {tcp: {}, startSeconds: 30}   # better: `http: {path: /healthz}`".to_owned());
        if recipe.is_synchronous {
            lines.push("# Without the buffer, each slow client would occupy a worker.".to_owned());
            route.push("bufferRequests: true".to_owned());
        }
        lines.push(format!("routes: [{{{}}}]", route.join(", ")));
        lines.extend(recipe.volume.into_iter().flat_map(volume));
        let port = recipe.env.iter().find(|(name, _)| *name == "PORT").map(|(_, port)| format!("PORT: {port}"));
        Some([lines, self.connections(port)].concat())
    }

    /// The fields with which a part reaches the stores. `variable` is a further line of `env`.
    fn connections(&self, variable: Option<String>) -> Vec<String> {
        let list = |entry: fn(&Store) -> String| self.stores.iter().map(entry).collect::<Vec<_>>().join(", ");
        let mut lines = Vec::new();
        if !self.stores.is_empty() {
            lines.push(format!("dependsOn: [{}]", list(|store| store.key().to_owned())));
            lines.push(format!("connect: [{}]", list(|store| format!("\"{}:{}\"", store.key(), store.port()))));
        }
        let variables: Vec<String> = self.stores.iter().map(|it| it.variable().to_owned()).chain(variable).collect();
        lines.extend((!variables.is_empty()).then(|| "env:".to_owned()));
        lines.into_iter().chain(variables.iter().map(|line| format!("  {line}"))).collect()
    }
}

fn volume(path: &str) -> [String; 4] {
    ["volumes:".to_owned(), "  - name: data".to_owned(), format!("    path: {path}"), format!("    {BACKUP}")]
}

/// Text as the value of a field.
fn scalar(text: &str) -> String {
    let starts_plainly = text.starts_with(|it: char| it.is_ascii_alphanumeric() || "./$".contains(it));
    let is_special =
        text.contains(": ") || text.contains(" #") || text.ends_with(':') || text.contains(char::is_control);
    if starts_plainly && !is_special && text != "null" {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}

pub(super) fn ignore_text(recipe: &Recipe) -> String {
    let heading = "# What `narun up` does not upload, besides `.git` and `.env*`. The syntax is that of `.gitignore`.";
    let lines = [heading, ".DS_Store"].into_iter().chain(recipe.ignored.iter().copied());
    lines.flat_map(|line| [line, "\n"]).collect()
}
