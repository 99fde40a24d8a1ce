//! Recognizes files that are not specifications, so that an error can name the file and the next step. Pure.
//!
//! No valid specification is recognized as anything else. A specification with errors should not be either, because its
//! own errors would be hidden.

use crate::ServiceSpec;
use crate::convert::{crontab, gateway};
use crate::mistake::{Mistake, Mistakes};
use crate::tree::{self, Fields, Node};

/// The sections with which a systemd unit can start.
const SECTIONS: [&str; 6] = ["[Unit]", "[Service]", "[Timer]", "[Socket]", "[Path]", "[Install]"];

/// The keys of a Compose service that a service of an app does not have.
const COMPOSE_KEYS: [&str; 7] =
    ["x-narun", "environment", "env_file", "depends_on", "container_name", "extends", "healthcheck"];

/// The usual process types of a Procfile.
const PROCESS_TYPES: [&str; 4] = ["web", "worker", "release", "clock"];

/// The keys that a job file may have besides those of a specification.
const JOB_KEYS: [&str; 8] =
    ["owner", "metadata", "environment", "timeout", "processType", "repository", "commit", "branch"];

/// A kind of file that users pass in place of a specification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileKind {
    Compose,
    Procfile,
    /// A systemd unit of any type, including timers.
    SystemdUnit,
    Crontab,
    /// A workflow of GitHub Actions.
    Actions,
    /// The route file of the NATS-based narun's gateway.
    Gateway,
    /// narun's own file for several services.
    App,
    /// narun's own workflow file.
    Workflow,
}

impl FileKind {
    /// Recognizes a file by its content.
    pub fn of(text: &str) -> Option<Self> {
        if text.len() > tree::WRITTEN_LEN_MAX {
            return None;
        }
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let lines: Vec<&str> =
            text.lines().map(str::trim_end).filter(|line| !line.trim_start().starts_with(['#', ';'])).collect();
        let lines: Vec<&str> = lines.into_iter().filter(|line| !line.is_empty()).collect();
        if SECTIONS.contains(&lines.first()?.trim_start()) {
            return Some(Self::SystemdUnit);
        }
        if crontab::is_one(&lines) {
            return Some(Self::Crontab);
        }
        if is_procfile(&lines) {
            return Some(Self::Procfile);
        }
        if let Ok(Node::Map(top)) = Node::read(text) { of_yaml(&top) } else { None }
    }

    /// The word in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Compose => "compose",
            Self::Procfile => "procfile",
            Self::SystemdUnit => "systemd",
            Self::Crontab => "crontab",
            Self::Actions => "actions",
            Self::Gateway => "gateway",
            Self::App => "app",
            Self::Workflow => "workflow",
        }
    }

    /// Names the kind of file and the next step.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Compose => {
                "this is a Docker Compose file; name it `compose.yaml` and run `narun up`, or `narun up --print` to \
                 print it as an app file"
            }
            Self::Procfile => {
                "this is a Procfile; run `narun up` in its folder, or `narun convert FILE` to print it as an app file"
            }
            Self::SystemdUnit => "this is a systemd unit; `narun convert FILE` prints it as a specification",
            Self::Crontab => "this is a crontab; `narun convert FILE` prints its entries as schedules",
            Self::Actions => {
                "this is a GitHub Actions workflow; a workflow for `narun workflow deploy` has `steps` instead of \
                 `jobs`, each of which is a job, and `needs` orders them"
            }
            Self::Gateway => "this is a route file of `narun-gw`; `narun convert FILE` prints it as specifications",
            Self::App => "this is an app file, with several `services`; deploy it with `narun up`",
            Self::Workflow => "this is a workflow, with `steps`; deploy it with `narun workflow deploy`",
        }
    }

    /// Replaces the errors of a text if it is a file of another kind than `expected`. `None` means a specification.
    pub(crate) fn explain(text: &str, expected: Option<Self>, mistakes: Mistakes) -> Mistakes {
        match Self::of(text) {
            Some(kind) if Some(kind) != expected => Mistake::new("", kind.advice()).into(),
            _ => mistakes,
        }
    }
}

fn of_yaml(top: &Fields) -> Option<FileKind> {
    let has = |name: &str| tree::field(top, name).is_some();
    // Whether an entry of the map `name` has one of `keys`.
    let entry_has = |name: &str, keys: &[&str]| {
        let Some(Node::Map(entries)) = tree::field(top, name) else { return false };
        let has_key = |entry: &Fields| entry.iter().any(|(key, _)| keys.contains(&key.as_str()));
        entries.iter().any(|(_, entry)| matches!(entry, Node::Map(entry) if has_key(entry)))
    };
    if has("steps") {
        return Some(FileKind::Workflow);
    }
    if gateway::is_one(top) {
        return Some(FileKind::Gateway);
    }
    if entry_has("jobs", &["runs-on", "uses"]) {
        return Some(FileKind::Actions);
    }
    let Some(Node::Map(services)) = tree::field(top, "services") else { return None };
    // Compose's `build` is a directory, and narun's is a command.
    let builds_folder = |(_, entry): &(String, Node)| match entry {
        Node::Map(entry) => matches!(tree::field(entry, "build").and_then(Node::text), Some("." | "./")),
        _ => false,
    };
    let is_compose = entry_has("services", &COMPOSE_KEYS)
        || ["version", "networks", "volumes"].into_iter().any(has)
        || services.iter().any(builds_folder)
        || !has("name") && entry_has("services", &["build", "image"]);
    Some(if is_compose { FileKind::Compose } else { FileKind::App })
}

/// Whether each line is `TYPE: COMMAND`, and the types are not the fields of a specification.
fn is_procfile(lines: &[&str]) -> bool {
    let is_type = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let processes = lines.iter().map(|line| {
        let (name, command) = line.split_once(':').filter(|(name, _)| is_type(name))?;
        Some((name, command.trim()))
            .filter(|(_, command)| !command.is_empty() && !command.starts_with(['{', '[', '&', '*']))
    });
    let Some(processes) = processes.collect::<Option<Vec<_>>>() else { return false };
    let has = |names: &[&str]| processes.iter().any(|(name, _)| names.contains(name));
    let is_process = |(name, command): &(&str, &str)| !ServiceSpec::has_field(name) && command.contains([' ', '/']);
    !has(&["name", "tag", "command"]) && (has(&PROCESS_TYPES) || !has(&JOB_KEYS) && processes.iter().all(is_process))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workflow::Workflow;

    #[test]
    fn every_entry_point_names_the_kind_of_file() {
        for (text, kind) in [
            ("; note\n[Unit]\nDescription=shop\n\n[Service]\nExecStart=/srv/shop\n", FileKind::SystemdUnit),
            ("\u{feff}[Timer]\r\nOnCalendar=daily\r\n", FileKind::SystemdUnit),
            ("*/5 * * * * /srv/tidy.sh\n", FileKind::Crontab),
            ("# m h\nMAILTO=\"\"\n17 3\t* * 1-5\troot\tcd / && tidy\n", FileKind::Crontab),
            ("@reboot /srv/shop\n", FileKind::Crontab),
            ("services:\n  web:\n    image: shop\n", FileKind::Compose),
            ("services: {web: {build: .}}", FileKind::Compose),
            ("{name: shop, services: {web: {build: ., command: ./web}}}", FileKind::Compose),
            ("web: ./shop\nworker: ./mail\n", FileKind::Procfile),
            ("web:gunicorn app:app --bind: x\nqueue: php artisan queue:work\n", FileKind::Procfile),
            ("bot: python bot.py\n", FileKind::Procfile),
            ("name: CI\non: [push]\njobs:\n  test:\n    runs-on: x\n    steps: [{run: make}]\n", FileKind::Actions),
            ("name: shop\nservices: {web: {command: ./web, build: make}}", FileKind::App),
        ] {
            assert_eq!(FileKind::of(text), Some(kind), "{text}");
            assert_eq!(ServiceSpec::parse(text).unwrap_err().to_string(), kind.advice());
            assert_eq!(Workflow::parse(text).unwrap_err().to_string(), kind.advice());
        }
    }

    #[test]
    fn no_field_of_a_part_marks_a_compose_file() {
        assert!(!crate::fields::FIELDS.iter().any(|field| COMPOSE_KEYS.contains(&field.name)));
        assert_eq!(FileKind::of("{name: a, services: {web: {image: a, networks: [b]}}}"), Some(FileKind::App));
    }

    #[test]
    fn a_workflow_is_foreign_only_in_place_of_a_specification() {
        let text = "name: ci\nsteps: [{rnu: make}]\n";
        assert_eq!(ServiceSpec::parse(text).unwrap_err().to_string(), FileKind::Workflow.advice());
        assert!(Workflow::parse(text).unwrap_err().to_string().contains("did you mean `run`?"));
    }

    #[test]
    fn specifications_and_job_files_are_not_mistaken_for_other_files() {
        for text in [
            "",
            "name: web\ntag: v1\nweb: ./shop\n",
            "nmae: web\n",
            "owner: the build team\n",
            "workingDirectory: /srv\n",
            "PORT=8080\n",
            "name: a\ntag: v1\nargs:\n- |\n  0 3 * * * tidy\n",
            "[a, b]",
            "a: &a [x, y]\n",
        ] {
            assert_eq!(FileKind::of(text), None, "{text}");
        }
    }
}
