//! Reads `narun.yaml`. Pure.
//!
//! Each entry of `services` becomes the tree of an ordinary specification, which the ordinary rules then validate.

use narun_core::ids::{AppName, SecretName, ServiceName};
use narun_core::secret_value::SecretValue;

use super::{
    App, Dependencies, ImageBuild, LocalFile, NO_TAG, PARTS_MAX, Part, Variant, between, check_order, needed_by,
    secret_name, service_name, volumes,
};
use crate::check::{self, joined};
use crate::fields::{Absent, Field, Shape, field};
use crate::inherit::Given;
use crate::mistake::{Mistake, Mistakes};
use crate::tree::{self, Fields, Node, shortened};
use crate::{EnvFiles, EnvVar, FileKind, RunMode, ServiceSpec, words};

/// The default `source`: the folder of the app file.
const OWN_FOLDER: &str = ".";

/// The `source` of a host program.
const NO_SOURCE: &str = "none";

/// Top-level fields that are defaults for every part.
pub(super) const DEFAULTS: [&str; 6] = ["user", "group", "umask", "mode", "landlock", "constraints"];

/// Top-level fields that are defaults for the parts that run the folder of the app file.
pub(super) const FOLDER_DEFAULTS: [&str; 3] = ["build", "buildSecrets", "writable"];

/// The fields of a part that a specification does not have.
pub(super) const PART_FIELDS: [&str; 8] =
    ["dependsOn", "sharedEnv", "sharedSecrets", "source", "files", "buildImage", "alwaysPull", "renamedFrom"];

/// A field that this module validates, or the specifications that get it.
const fn own(name: &'static str, absent: Absent) -> Field {
    field(name, Shape::Own("{}"), absent, "")
}

impl App {
    /// Like [`parse_with`](Self::parse_with), as if all files of variables were empty.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        Self::parse_with(text, &mut EnvFiles::new(&|_| Ok(String::new())))
    }

    /// Parses and validates an app file in YAML or JSON. Returns all errors, not only the first.
    pub fn parse_with(text: &str, files: &mut EnvFiles<'_>) -> Result<Self, Mistakes> {
        Self::parse_as(text, files, &Variant::default())
    }

    /// Like [`parse_with`](Self::parse_with), for an environment or under another name.
    pub fn parse_as(text: &str, files: &mut EnvFiles<'_>, variant: &Variant) -> Result<Self, Mistakes> {
        Self::read(text, files, variant).map_err(|mistakes| FileKind::explain(text, Some(FileKind::App), mistakes))
    }

    fn read(text: &str, files: &mut EnvFiles<'_>, variant: &Variant) -> Result<Self, Mistakes> {
        let mut tree = Node::read(text).map_err(|error| Mistake::new("", error.to_string()))?;
        if let Node::Map(top) = &mut tree {
            files.fill_empty(top, text);
        }
        let Node::Map(top) = &tree else {
            let message = format!("found {}, expected a map with `name` and `services`", tree.described());
            return Err(Mistake::new("", message).into());
        };
        if tree::field(top, "services").is_none() && tree::field(top, "tag").is_some() {
            let message = "this is the specification of one service, which `narun deploy --config FILE` deploys; an \
                           app has `name` and `services`";
            return Err(Mistake::new("", message).into());
        }
        let (top, own) = &variant.select(top)?;
        let mut reader = Reader { top, files, mistakes: Vec::new() };
        let app = reader.app();
        if tree.has_binary(text) {
            reader.wrong("", "`!!binary` is not decoded; write the decoded text in quotes");
        }
        Mistakes::check(reader.mistakes)?;
        let app = app.expect("an app without mistakes can be built");
        if let Some((environment, own)) = variant.environment.as_ref().zip(own.as_ref()) {
            app.check_inherited(environment, own)?;
        }
        Ok(app)
    }
}

struct Reader<'a, 'b> {
    top: &'a Fields,
    files: &'a mut EnvFiles<'b>,
    mistakes: Vec<Mistake>,
}

impl Reader<'_, '_> {
    /// Reports an error once, although a shared field is validated with every part.
    fn wrong(&mut self, path: impl Into<String>, message: impl Into<String>) {
        let mistake = Mistake::new(path, message);
        if !self.mistakes.contains(&mistake) {
            self.mistakes.push(mistake);
        }
    }

    fn app(&mut self) -> Option<App> {
        let top = self.top;
        let mut table = vec![
            field("name", Shape::Text(&words::SERVICE), Absent::Refused, ""),
            field("context", Shape::Text(&words::SERVICE), Absent::Unlike, ""),
            field("secretsFile", Shape::Text(&words::PATH), Absent::Unlike, ""),
            own("services", Absent::Refused),
        ];
        let shared = ["env", "envFile", "preDeploy", "sharedVolumes", "environments"]
            .into_iter()
            .chain(DEFAULTS)
            .chain(FOLDER_DEFAULTS);
        table.extend(shared.map(|name| own(name, Absent::Empty)));
        // As in a Compose file, `x-` fields hold the anchors that aliases refer to.
        let given: Fields = top.iter().filter(|(name, _)| !name.starts_with("x-")).cloned().collect();
        check::fields(&table, &given, "", &mut self.mistakes);
        let env = self.shared(&["env", "envFile"]).map(|spec| spec.env).unwrap_or_default();
        let command = self.shared(&["preDeploy"]).map(|spec| spec.pre_deploy).unwrap_or_default();
        let name = AppName::new(tree::field(top, "name")?.text()?).ok()?;
        let secrets_file = tree::field(top, "secretsFile").and_then(Node::text).map(str::to_owned);
        let mut of_file = Vec::new();
        let secrets = secrets_file.as_ref().map(|path| self.secrets(&name, path, &mut of_file)).unwrap_or_default();
        let mut parts = self.parts(&name)?;
        parts.iter_mut().for_each(|part| part.share(&env, &of_file));
        between::connect(&mut parts, &mut self.mistakes);
        between::check(&parts, &mut self.mistakes);
        let pre_deploy = if command.is_empty() { None } else { self.give_pre_deploy(&mut parts, command) };
        let owner = self.owner(&name, &parts);
        parts.extend(owner);
        let file_secrets = secrets.iter().map(|(name, _)| name.clone()).collect();
        let context = tree::text(top, "context").map(str::to_owned);
        Some(App { name, context, secrets_file, parts, pre_deploy, secrets, file_secrets })
    }

    /// The part that owns the `sharedVolumes`.
    fn owner(&mut self, app: &AppName, parts: &[Part]) -> Option<Part> {
        let declared = match tree::field(self.top, "sharedVolumes") {
            None | Some(Node::Null) => Fields::new(),
            Some(Node::Map(declared)) => declared.clone(),
            Some(other) => {
                self.wrong(
                    "sharedVolumes",
                    format!("found {}, expected a map from names to fields", other.described()),
                );
                return None;
            }
        };
        volumes::check(parts, &declared, &mut self.mistakes);
        if declared.is_empty() {
            return None;
        }
        let fields = volumes::owner_fields(&declared, &mut self.mistakes);
        let mut spec =
            self.spec(&format!("{app}-{}", volumes::OWNER), fields, |path| volumes::place(&declared, path))?;
        volumes::resolve_renames(app, &mut spec, None);
        Some(volumes::owner(spec))
    }

    /// The key that a part had before.
    fn former_key(&mut self, given: &Fields, path: &str) -> Option<ServiceName> {
        let node = tree::field(given, "renamedFrom").filter(|node| **node != Node::Null)?;
        let is_in_use = |key| {
            tree::field(self.top, "services").and_then(Node::fields).is_some_and(|all| tree::field(all, key).is_some())
        };
        let message = match node.text().map(|key| (key, ServiceName::new(key))) {
            Some((key, Ok(_))) if is_in_use(key) => {
                format!("the app has a service `{key}`; if that is a new one, remove this field")
            }
            Some((_, Ok(key))) => return Some(key),
            Some((_, Err(error))) => error.to_string(),
            None => format!("found {}, expected the former key of this service", node.described()),
        };
        self.wrong(joined(path, "renamedFrom"), message);
        None
    }

    /// A specification that has only these top-level fields.
    fn shared(&mut self, names: &[&str]) -> Option<ServiceSpec> {
        let field = |name: &&str| Some(((*name).to_owned(), tree::field(self.top, name)?.clone()));
        self.spec("app", names.iter().filter_map(field).collect(), str::to_owned)
    }

    /// Reads `secretsFile`, and appends its variables to `env`.
    fn secrets(&mut self, app: &AppName, path: &str, env: &mut Vec<EnvVar>) -> Vec<(SecretName, SecretValue)> {
        let (variables, mut errors) =
            self.files.variables(path).map_or_else(|errors| (Vec::new(), errors), |all| (all, Vec::new()));
        let mut secrets = Vec::new();
        for (name, value) in variables {
            if value.contains("${NARUN_") {
                self.files.notes.insert(format!(
                    "`${{NARUN_…}}` stays as it is in the secret `{name}`\nhint: set `{name}` in `env`, where a value can \
                     refer both to addresses and to secrets, as in `${{PASSWORD}}`"
                ));
            }
            // A secret cannot be empty.
            let secret =
                (!value.is_empty()).then(|| secret_name(app, &name).map_err(|error| errors.push(error)).ok()).flatten();
            secrets.extend(secret.clone().map(|secret| (secret, SecretValue::new(value.into_bytes()))));
            env.push(EnvVar { name, value: String::new(), secret });
        }
        errors.into_iter().for_each(|error| self.wrong("secretsFile", format!("`{path}`: {error}")));
        secrets
    }

    /// Validates a specification. `place` turns the path of an error into its path in the app file.
    fn spec(&mut self, name: &str, mut fields: Fields, place: impl Fn(&str) -> String) -> Option<ServiceSpec> {
        let text = |text: &str| Node::Text(text.to_owned());
        for (_, command) in fields.iter_mut().filter(|(name, _)| name == "preDeploy") {
            if let Some(line) = command.text() {
                *command = Node::List(vec![text("sh"), text("-c"), text(line)]);
            }
        }
        fields.extend([("name".to_owned(), text(name)), ("tag".to_owned(), text(NO_TAG))]);
        let unread = Mistakes::check(self.files.resolve(&mut fields));
        let mut report = |mistakes: &Mistakes| {
            mistakes.iter().for_each(|mistake| self.wrong(place(&mistake.path), mistake.message.clone()));
        };
        unread.err().iter().for_each(&mut report);
        ServiceSpec::from_written(Node::Map(fields)).inspect_err(report).ok()
    }

    fn parts(&mut self, app: &AppName) -> Option<Vec<Part>> {
        let services = match tree::field(self.top, "services")? {
            Node::Map(services) if (1..=PARTS_MAX).contains(&services.len()) => services,
            Node::Map(services) => {
                self.wrong("services", format!("found {} entries, expected 1 to {PARTS_MAX}", services.len()));
                return None;
            }
            other => {
                let found = other.described();
                self.wrong("services", format!("found {found}, expected a map from names to specifications"));
                return None;
            }
        };
        let mut parts = Vec::new();
        for (at, (key, node)) in services.iter().enumerate() {
            let path = joined("services", &shortened(key));
            match node {
                _ if services[..at].iter().any(|(earlier, _)| earlier == key) => self.wrong(path, "given twice"),
                Node::Map(fields) => parts.extend(self.part(app, key, fields, &path)),
                other => self.wrong(path, format!("found {}, expected a map of fields", other.described())),
            }
        }
        if parts.len() < services.len() {
            return None;
        }
        let is_schedule =
            |name: &ServiceName| parts.iter().any(|part| part.name == *name && part.spec.mode != RunMode::Service);
        if let Err(mistakes) = check_order(&dependencies(&parts), is_schedule) {
            self.mistakes.extend(mistakes.iter().cloned());
            return None;
        }
        Some(parts)
    }

    fn part(&mut self, app: &AppName, key: &str, given: &Fields, path: &str) -> Option<Part> {
        let names = ServiceName::new(key).and_then(|name| Ok((service_name(app, &name)?, name)));
        let (service, name) = names.inspect_err(|error| self.wrong(path, error.to_string())).ok()?;
        let mut depends_on = Vec::new();
        for other in self.texts(given, path, "dependsOn") {
            let other = ServiceName::new(&other);
            depends_on.extend(other.inspect_err(|error| self.wrong(joined(path, "dependsOn"), error.to_string())));
        }
        // An image that the client builds needs no name of its own.
        let is_unnamed = tree::field(given, "buildImage").is_some() && given.iter().all(|(name, _)| name != "image");
        let image = is_unnamed.then(|| ("image".to_owned(), Node::Text(service.to_string())));
        let given: &Fields = &given.iter().cloned().chain(image).collect();
        let is_set = |name: &str| tree::field(given, name).is_some();
        let runs_only_image = is_set("image") && !is_set("build") && !is_set("writable");
        let source = match self.texts(given, path, "source") {
            paths if paths.is_empty() && runs_only_image => Vec::new(),
            paths if paths.is_empty() => vec![OWN_FOLDER.to_owned()],
            paths if paths == [NO_SOURCE] => Vec::new(),
            paths if paths == ["./"] => vec![OWN_FOLDER.to_owned()],
            paths => paths,
        };
        let files = self.local_files(given, path);
        let at = joined(path, "buildImage");
        let image_build = tree::field(given, "buildImage").and_then(|it| ImageBuild::read(it, &at, &mut self.mistakes));
        let always_pulls = tree::flag(given, "alwaysPull");
        if is_set("alwaysPull") && always_pulls.is_none() {
            self.wrong(joined(path, "alwaysPull"), "expected `true` or `false`");
        }
        for field in ["buildImage", "alwaysPull"].into_iter().filter(|field| is_set(field) && !is_set("image")) {
            self.wrong(joined(path, field), "requires `image`");
        }
        let mut fields = Fields::new();
        for (at, (name, node)) in given.iter().enumerate() {
            let mut wrong = |message: &str| self.wrong(joined(path, name), message);
            match name.as_str() {
                "name" => wrong("not allowed: a service is named after the app and its key"),
                "tag" => wrong("not allowed: `narun up --tag` sets the tag of the whole app"),
                "depends_on" => wrong("unknown field; did you mean `dependsOn`?"),
                own if !PART_FIELDS.contains(&own) => fields.push((name.clone(), node.clone())),
                own if given[..at].iter().any(|(earlier, _)| earlier == own) => wrong("given twice"),
                _ => {}
            }
        }
        let has = |name: &str| given.iter().any(|(own, _)| own == name);
        let for_folder = FOLDER_DEFAULTS.into_iter().filter(|_| source == [OWN_FOLDER]);
        let inherited: Vec<&str> = DEFAULTS.into_iter().chain(for_folder).filter(|name| !has(name)).collect();
        fields.extend(self.top.iter().filter(|(name, _)| inherited.contains(&name.as_str())).cloned());
        let place = |within: &str| match within.split(['.', '[']).next().unwrap_or_default() {
            "" => path.to_owned(),
            field if inherited.contains(&field) => within.to_owned(),
            _ => joined(path, within),
        };
        let former = self.former_key(given, path);
        let mut spec = self.spec(service.as_str(), fields, place)?;
        volumes::resolve_renames(app, &mut spec, former.as_ref());
        if source.is_empty() {
            spec.run_line_on_host();
        }
        if matches!(spec.mode, RunMode::Job(_)) {
            self.wrong(
                joined(path, "runMode"),
                "an app has only services and schedules; `preDeploy` runs a command once",
            );
        }
        let written = given;
        let given = Given { place: has("nodes"), replicas: has("nodes") || has("replicas"), mode: true, by_file: true };
        let shared_env = is_set("sharedEnv").then(|| self.texts(written, path, "sharedEnv"));
        let shared_secrets = is_set("sharedSecrets").then(|| self.texts(written, path, "sharedSecrets"));
        let own_env = spec.env.iter().map(|variable| variable.name.clone()).collect();
        Some(Part {
            name,
            spec,
            shared_env,
            shared_secrets,
            own_env,
            depends_on,
            source,
            image_build,
            always_pulls: always_pulls == Some(true),
            files,
            given,
        })
    }

    /// Reads `files`, whose entries are texts, or maps with `path` and `keepModes`.
    fn local_files(&mut self, fields: &Fields, path: &str) -> Vec<LocalFile> {
        let nodes = match tree::field(fields, "files") {
            None => &[][..],
            Some(Node::List(list)) => list,
            Some(node) => std::slice::from_ref(node),
        };
        let read = |node: &Node| {
            let (given, keeps_modes) = match node {
                Node::Map(map) if map.len() == 2 => (tree::text(map, "path")?, tree::flag(map, "keepModes")?),
                node => (node.text()?, false),
            };
            (!given.is_empty()).then(|| LocalFile { given: given.to_owned(), keeps_modes })
        };
        for node in nodes.iter().filter(|node| read(node).is_none()) {
            let message = format!("found {}, expected text, or a map with `path` and `keepModes`", node.described());
            self.wrong(joined(path, "files"), message);
        }
        nodes.iter().filter_map(read).collect()
    }

    /// The value of a field that is one string or a list of strings.
    fn texts(&mut self, fields: &Fields, path: &str, name: &str) -> Vec<String> {
        let nodes = match tree::field(fields, name) {
            None => &[][..],
            Some(Node::List(list)) => list,
            Some(node) => std::slice::from_ref(node),
        };
        let mut texts = Vec::new();
        for node in nodes {
            match node.text().filter(|text| !text.is_empty()) {
                Some(text) => texts.push(text.to_owned()),
                None => {
                    let message = format!("found {}, expected text or a list of texts", node.described());
                    self.wrong(joined(path, name), message);
                }
            }
        }
        texts
    }

    /// Adds the app's `preDeploy` to the first service that runs the app's code and depends on no other that does.
    /// Returns that service.
    fn give_pre_deploy(&mut self, parts: &mut [Part], command: Vec<String>) -> Option<ServiceName> {
        let all = dependencies(parts);
        let is_first = |part: &Part| {
            let needed = needed_by(&all, &part.name);
            !parts.iter().any(|other| other.source == part.source && needed.contains(&other.name))
        };
        let rank = |part: &Part| (part.source != [OWN_FOLDER], part.source.is_empty(), !is_first(part));
        let can_run = |part: &Part| part.spec.mode == RunMode::Service && part.spec.pre_deploy.is_empty();
        let chosen = parts.iter().enumerate().filter(|(_, part)| can_run(part)).min_by_key(|(_, part)| rank(part));
        let Some(at) = chosen.map(|(at, _)| at) else {
            self.wrong("preDeploy", "needs a service to run with that is not a schedule and has no `preDeploy` itself");
            return None;
        };
        parts[at].spec.pre_deploy = command;
        Some(parts[at].name.clone())
    }
}

fn dependencies(parts: &[Part]) -> Dependencies<'_> {
    parts.iter().map(|part| (&part.name, &part.depends_on[..])).collect()
}
