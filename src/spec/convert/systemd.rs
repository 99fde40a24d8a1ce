//! Converts a systemd service unit, with its timer, to a specification. Pure.

use serde_json::{Value, json};

use super::exec_line::{self, ExecLine};
use super::unit_file::{self, Directive, directives, flag, mebibytes, seconds, words};
use super::{Converted, Draft};
use crate::tree::shortened;
use crate::{EnvFiles, dotenv, schedule, yaml};

/// systemd's default for `TimeoutStartSec=`, in seconds.
const START_SECONDS: u64 = 90;

/// Directives that need no counterpart, because narun always behaves so or they only concern systemd itself.
const IMPLIED: [&str; 9] = [
    "Documentation",
    "DefaultDependencies",
    "SyslogIdentifier",
    "NoNewPrivileges",
    "NotifyAccess",
    "AccuracySec",
    "Unit",
    "PIDFile",
    "GuessMainPID",
];

/// What to do instead of a directive, by the beginnings of the keys.
const REMEDIES: [(&[&str], &str); 7] = [
    (
        &["After", "Before", "Requires", "Wants", "BindsTo", "PartOf"],
        "within an app, `dependsOn` orders the first start",
    ),
    (&["RestartSec", "StartLimit"], "the delay before a restart grows automatically, and narun retries indefinitely"),
    (&["ExecStop", "KillMode"], "narun sends `stopSignal`, and kills all processes after `stopGraceSeconds`"),
    (
        &["StateDirectory", "CacheDirectory", "LogsDirectory", "RuntimeDirectory"],
        "use `volumes`, or create the directory",
    ),
    (
        &["Protect", "Private", "Restrict", "ReadWrite", "ReadOnly", "Inaccessible", "SystemCall", "DynamicUser"],
        "the program runs without this restriction; `user` and `mode: landlock` confine it",
    ),
    (&["Standard"], "narun stores the output; see `narun logs`"),
    (&["RandomizedDelaySec"], "use `H` in `cronSchedule` to spread the runs"),
];

/// A service unit and its timer.
#[derive(Clone, Copy, Debug)]
pub struct Units<'a> {
    /// The file name of the service, such as `shop.service`, for specifiers.
    pub file_name: &'a str,
    pub service: &'a str,
    pub timer: Option<&'a str>,
}

/// For a timer, the file name of the unit that it starts. `stem` is its own name without `.timer`.
pub fn activated_unit(text: &str, stem: &str) -> Option<String> {
    let timer: Vec<Directive> = directives(text).into_iter().filter(|one| one.section == "Timer").collect();
    let named = timer.iter().rfind(|one| one.key == "Unit");
    let named = named.map(|one| unit_file::with_specifiers(&one.value, &format!("{stem}.timer")).0);
    (!timer.is_empty()).then(|| named.unwrap_or_else(|| format!("{stem}.service")))
}

/// Converts units to a specification called `name`. An `EnvironmentFile=` is kept only if `files` can read it.
pub fn systemd(units: Units<'_>, name: &str, files: &EnvFiles<'_>) -> Result<Converted, String> {
    let mut unit = Unit { files, draft: Draft::default(), later: Later::default() };
    let mut notes = Notes::default();
    for (file, text) in [("", Some(units.service)), ("timer, ", units.timer)] {
        let is_read = |one: &Directive| one.section != "Install" && file.is_empty() != (one.section == "Timer");
        for Directive { line, key, value, .. } in directives(text.unwrap_or_default()).into_iter().filter(is_read) {
            let (value, unknown) = unit_file::with_specifiers(&value, units.file_name);
            let left = unknown.first().map(|letter| format!("replace `%{letter}`, which only systemd can fill in"));
            if let Some(note) = unit.apply(&key, &value).err().or(left) {
                notes.add(format!("`{}=` ({file}line {line})", shortened(&key)), note);
            }
        }
    }
    let mut notes = notes.into_lines();
    notes.extend(unit.finish(units.timer.is_some())?);
    notes.extend(unit.draft.validate(name)?);
    Ok(Converted { yaml: yaml::write(&unit.draft.named(name)), notes })
}

/// The directives that did not map, grouped by their explanations.
#[derive(Default)]
struct Notes(Vec<(Vec<String>, String)>);

impl Notes {
    fn add(&mut self, directive: String, note: String) {
        match self.0.iter_mut().find(|(_, other)| *other == note) {
            Some((directives, _)) => directives.push(directive),
            None => self.0.push((vec![directive], note)),
        }
    }

    fn into_lines(self) -> Vec<String> {
        self.0.into_iter().map(|(directives, note)| format!("{}: {note}", directives.join(", "))).collect()
    }
}

/// The settings whose fields depend on other directives.
#[derive(Default)]
struct Later {
    kind: String,
    restart: Option<&'static str>,
    start: Vec<ExecLine>,
    pre_start: Vec<ExecLine>,
    reload: Vec<ExecLine>,
    start_seconds: Option<u64>,
    run_seconds: Option<u64>,
    watchdog_seconds: Option<u64>,
    is_persistent: bool,
    /// The variables that an `EnvironmentFile=` sets.
    from_files: Vec<String>,
}

struct Unit<'a> {
    files: &'a EnvFiles<'a>,
    draft: Draft,
    later: Later,
}

impl Unit<'_> {
    /// Applies one directive. The error says what did not map.
    fn apply(&mut self, key: &str, value: &str) -> Result<(), String> {
        let Self { draft, later, .. } = self;
        let unmapped = || format!("narun has no counterpart of `{}`", shortened(value));
        let span = || seconds(value).filter(|seconds| *seconds > 0).ok_or_else(unmapped);
        let limit = || if ["0", "infinity"].contains(&value) { Ok(None) } else { span().map(Some) };
        // Of `soft:hard`, the program starts with the first.
        let count = || value.split(':').next().and_then(|soft| soft.parse::<u64>().ok()).ok_or_else(unmapped);
        match key {
            "Description" => draft.set("description", value),
            "Type" => value.clone_into(&mut later.kind),
            "ExecStart" | "ExecStartPre" | "ExecReload" => return self.command(key, value),
            "Environment" => return self.variables(value),
            "EnvironmentFile" => return self.env_file(value.trim_start_matches('-')),
            "WorkingDirectory" => draft.set("workingDirectory", value.trim_start_matches('-')),
            "User" => draft.set("user", value),
            "Group" => draft.set("group", value),
            "UMask" => draft.set("umask", format!("{value:0>4}")),
            "AmbientCapabilities" => self.append("capabilities", value.split_whitespace()),
            "KillSignal" => draft.set("stopSignal", value),
            "TimeoutStopSec" => draft.set("stopGraceSeconds", span()?),
            "TimeoutStartSec" => later.start_seconds = limit()?,
            "TimeoutSec" => {
                later.start_seconds = limit()?;
                draft.set("stopGraceSeconds", span()?);
            }
            "RuntimeMaxSec" => later.run_seconds = limit()?,
            "WatchdogSec" => later.watchdog_seconds = limit()?,
            "Restart" => {
                later.restart = Some(match value {
                    "no" => "never",
                    "always" => "always",
                    "on-failure" | "on-abnormal" | "on-abort" | "on-watchdog" => "on-failure",
                    _ => return Err(unmapped()),
                });
                if value.starts_with("on-") && value != "on-failure" {
                    return Err("`on-failure` also restarts after an exit code other than 0".to_owned());
                }
            }
            "LimitNOFILE" => draft.set("openFilesMax", count()?),
            "TasksMax" => draft.set("pidsMax", count()?),
            "MemoryMax" | "MemoryLimit" => draft.set("memoryMaxMB", mebibytes(value).ok_or_else(unmapped)?),
            "CPUQuota" => {
                let percent = value.strip_suffix('%').and_then(|number| number.parse::<f64>().ok());
                draft.set("cpuCores", percent.ok_or_else(unmapped)? / 100.0);
            }
            "PrivateTmp" if flag(value) => draft.set("namespaces", json!(["mount"])),
            "PrivateNetwork" if flag(value) => draft.set("nonet", true),
            "NetworkNamespacePath" => draft.set("networkNamespacePath", value),
            "OnCalendar" | "OnUnitActiveSec" | "OnUnitInactiveSec" if draft.fields.contains_key("cronSchedule") => {
                return Err("a schedule has only one `cronSchedule`; deploy a copy for this one".to_owned());
            }
            "OnCalendar" => {
                let (expression, zone) = schedule::of_calendar_event(value).ok_or_else(unmapped)?;
                draft.set("cronSchedule", expression);
                zone.into_iter().for_each(|zone| draft.set("timezone", zone));
            }
            "OnUnitActiveSec" | "OnUnitInactiveSec" => {
                draft.set("cronSchedule", schedule::every(span()?));
                return Err("`@every` counts from a fixed time, not from the previous run".to_owned());
            }
            "Persistent" => later.is_persistent = flag(value),
            "After" | "Wants" | "Requires" if value.split_whitespace().all(|unit| unit.ends_with(".target")) => {}
            "StandardOutput" | "StandardError" if ["journal", "syslog", "inherit"].contains(&value) => {}
            _ if IMPLIED.contains(&key) => {}
            _ => {
                let remedy = REMEDIES.iter().find(|(keys, _)| keys.iter().any(|start| key.starts_with(start)));
                return Err(remedy.map_or("no counterpart", |(_, remedy)| remedy).to_owned());
            }
        }
        Ok(())
    }

    fn append<'a>(&mut self, field: &str, entries: impl Iterator<Item = &'a str>) {
        if let Value::Array(list) = self.draft.fields.entry(field).or_insert_with(|| json!([])) {
            list.extend(entries.map(Value::from));
        }
    }

    fn command(&mut self, key: &str, value: &str) -> Result<(), String> {
        let lines = ExecLine::read(value)?;
        let is_privileged = lines.iter().any(ExecLine::is_privileged);
        match key {
            "ExecStart" => self.later.start.extend(lines),
            "ExecStartPre" => self.later.pre_start.extend(lines),
            _ => self.later.reload.extend(lines),
        }
        if is_privileged {
            Err("the command runs as `user` and in the sandbox, not as root".to_owned())
        } else {
            Ok(())
        }
    }

    fn variables(&mut self, value: &str) -> Result<(), String> {
        let mut note = None;
        for word in words(value)? {
            let set = match word.split_once('=') {
                Some((name, value)) => self.draft.set_variable(name, value).and_then(|()| {
                    let is_secret = dotenv::looks_secret(name, value);
                    if is_secret {
                        Err("a value looks like a password; use `narun secret set`".to_owned())
                    } else {
                        Ok(())
                    }
                }),
                None => Err("a word without `=` is ignored, as by systemd".to_owned()),
            };
            note = note.or(set.err());
        }
        note.map_or(Ok(()), Err)
    }

    fn env_file(&mut self, path: &str) -> Result<(), String> {
        let found = self.files.variables(path).map_err(|errors| {
            format!("`{path}`: {}; name a copy of it in `envFile`", errors.first().map_or("", String::as_str))
        })?;
        // In a unit, the file overrides `Environment=`, but `env` would override the file.
        self.later.from_files.extend(found.into_iter().map(|(name, _)| name));
        self.append("envFile", std::iter::once(path));
        Ok(())
    }

    /// Sets the fields that depend on several directives, and returns notes on them.
    fn finish(&mut self, has_timer: bool) -> Result<Vec<String>, String> {
        let Self { draft, later, .. } = self;
        let mut notes = Vec::new();
        if later.start.is_empty() {
            return Err("found no usable `ExecStart=`; only a service unit or its timer can be converted".to_owned());
        }
        draft.set_command(&exec_line::argv(&later.start, true));
        for (field, lines) in [("preStart", &later.pre_start), ("reload", &later.reload)] {
            if !lines.is_empty() {
                draft.set(field, exec_line::argv(lines, false));
            }
        }
        // By default, a command may not signal the processes of its instance.
        if draft.fields.get("reload").is_some_and(|reload| reload.to_string().contains("MAINPID")) {
            draft.set("reach", "signals");
            notes.push(
                "`ExecReload=` uses `$MAINPID`, so `reach: signals` allows signals to other processes".to_owned(),
            );
        }
        if let Some(Value::Object(env)) = draft.fields.get_mut("env") {
            env.retain(|name, _| !later.from_files.contains(name));
        }
        match (draft.fields.get("user"), draft.fields.get("group")) {
            // By convention, this is the user's primary group. Omitting it needs no `admin`.
            (Some(user), Some(group)) if user == group => drop(draft.fields.remove("group")),
            (None, Some(_)) => draft.set("user", "root"),
            _ => {}
        }
        if later.kind == "forking" {
            notes.push("`Type=forking`: change the arguments so that the program stays in the foreground".to_owned());
        }
        let is_oneshot = later.kind == "oneshot";
        let run_seconds = if is_oneshot { later.start_seconds } else { later.run_seconds };
        if has_timer {
            if !draft.fields.contains_key("cronSchedule") {
                return Err(
                    "the timer has no `OnCalendar=` or `OnUnitActiveSec=` that `cronSchedule` can express".into()
                );
            }
            run_seconds.into_iter().for_each(|seconds| draft.set("jobTimeoutSeconds", seconds));
            if !later.is_persistent {
                draft.set("catchUp", "none");
            }
            if later.restart.is_some_and(|restart| restart != "never") {
                notes.push("`Restart=`: set `jobMaxRetries` to retry a failed run".to_owned());
            }
            if !draft.fields.contains_key("timezone") {
                notes.push("the schedule is in UTC, not in the host's time zone; set `timezone` to change that".into());
            }
            return Ok(notes);
        }
        if later.restart != Some("always") {
            draft.set("restart", later.restart.unwrap_or("never"));
        }
        if run_seconds.is_some() {
            notes.push("the time limit is left out: only schedules and jobs have one".to_owned());
        }
        if later.kind.starts_with("notify") {
            let notify = later.watchdog_seconds.map_or(json!({}), |seconds| json!({ "watchdogSeconds": seconds }));
            draft.set(
                "health",
                json!({ "notify": notify, "startSeconds": later.start_seconds.unwrap_or(START_SECONDS) }),
            );
        } else if later.watchdog_seconds.is_some() {
            notes.push(
                "`WatchdogSec=`: a watchdog requires `health: {notify: {}}`, and `READY=1` from the program".into(),
            );
        }
        Ok(notes)
    }
}
