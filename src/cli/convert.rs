//! `narun convert`: prints a file of another tool in narun's form. Wiring; `narun_spec::convert` has the rules.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use narun_core::ids::{AppName, ServiceName};
use narun_spec::convert::{self, Converted, CrontabForm, Units, name_from};
use narun_spec::{FileKind, WRITTEN_LEN_MAX, app};

use crate::console::failure::Failure;
use crate::console::output::{Output, note};
use crate::local::input_file::{self, shown};
use crate::local::{env_files, home};

/// Print a systemd unit, a crontab, a Procfile or a route file in narun's form
///
/// A service unit becomes a specification. With a timer of the same name beside it, or given as FILE, it becomes a
/// schedule. A Procfile, and a crontab with several entries, become an app file for `narun up`. A route file of
/// `narun-gw` becomes one specification per service. What did not map is listed on standard error. No node is
/// contacted. JSON keys: kind, yaml, notes.
#[derive(Args, Debug)]
#[command(after_long_help = "\
Examples:
  narun convert /etc/systemd/system/shop.service > shop.yaml
  systemctl cat shop | narun convert - --name shop          includes drop-in files
  crontab -l | narun convert - --name tasks
  narun convert Procfile > narun.yaml")]
pub(crate) struct Convert {
    /// File to convert; `-` is standard input
    file: PathBuf,
    /// Name of the service or app [default: from the name of the file]
    #[arg(long)]
    name: Option<String>,
    /// The entries of the crontab name a user, as in /etc/cron.d [default: detected]
    #[arg(long)]
    system: bool,
    /// Host name for the routes of a route file
    #[arg(long, value_name = "NAME", default_value = "localhost")]
    host: String,
}

impl Convert {
    pub(crate) fn run(self, output: &mut Output) -> Result<(), Failure> {
        if let Some(name) = &self.name {
            ServiceName::new(name).map_err(|error| Failure::usage(format!("`--name`: {error}")))?;
        }
        let cannot = |cause: &str| Failure::failed(format!("cannot convert {}: {cause}", shown(&self.file)));
        let text = read(&self.file).map_err(|cause| cannot(&cause))?;
        let path = home::expanded(self.file.clone());
        let kind = FileKind::of(&text)
            .ok_or_else(|| cannot("it is not a systemd unit, a crontab, a Procfile or a route file"))?;
        let converted = match kind {
            FileKind::SystemdUnit => self.unit(&path, &text),
            FileKind::Crontab => self.crontab(&path, &text),
            FileKind::Procfile => self.procfile(&path, &text),
            FileKind::Gateway => convert::gateway(&text, &self.host),
            FileKind::Compose | FileKind::Actions | FileKind::App | FileKind::Workflow => Err(kind.advice().to_owned()),
        };
        let Converted { yaml, notes } = converted.map_err(|cause| cannot(&cause))?;
        output.answer(&json!({ "kind": kind.word(), "yaml": yaml, "notes": notes }), || yaml.clone())?;
        output.flush()?;
        if !notes.is_empty() && !output.json {
            note(format!("note: not converted, or different in narun:\n  {}", notes.join("\n  ")));
        }
        Ok(())
    }

    fn name(&self, derived_from: &str) -> String {
        self.name.clone().unwrap_or_else(|| name_from(derived_from))
    }

    /// Converts a service or a timer, together with the other of the two if it is in the same directory.
    fn unit(&self, path: &Path, text: &str) -> Result<Converted, String> {
        let stem = if is_input(path) { self.name("") } else { stem(path) };
        let beside = |file: &Path| read(file).map_err(|cause| format!("cannot read {}: {cause}", file.display()));
        let (file_name, service, timer) = match convert::activated_unit(text, &stem) {
            // `systemctl cat` prints several units at once.
            Some(unit) if text.contains("[Service]") => (unit, text.to_owned(), Some(text.to_owned())),
            Some(unit) => (unit.clone(), beside(&path.with_file_name(unit))?, Some(text.to_owned())),
            None => {
                let (unit, timer) = (format!("{stem}.service"), path.with_file_name(format!("{stem}.timer")));
                let timer = (!is_input(path) && timer.exists()).then(|| beside(&timer)).transpose()?;
                let timer = timer.filter(|timer| convert::activated_unit(timer, &stem).as_ref() == Some(&unit));
                (unit, text.to_owned(), timer)
            }
        };
        let units = Units { file_name: &file_name, service: &service, timer: timer.as_deref() };
        let mut converted = env_files::beside(path, |files| convert::systemd(units, &self.name(&stem), files))?;
        if path.with_file_name(format!("{file_name}.d")).is_dir() {
            converted
                .notes
                .push(format!("`{file_name}.d` was not read; convert the output of `systemctl cat` instead"));
        }
        if path.with_file_name(format!("{stem}.socket")).exists() {
            converted.notes.push(format!("`{stem}.socket` was not read; put its addresses in `sockets`"));
        }
        Ok(converted)
    }

    fn crontab(&self, path: &Path, text: &str) -> Result<Converted, String> {
        let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let is_system = self.system || whole.ends_with("etc/crontab") || folder(path) == "cron.d";
        let name = self.name(&if is_input(path) { "crontab".to_owned() } else { stem(path) });
        convert::crontab(text, &name, is_system.then_some(CrontabForm::System))
    }

    fn procfile(&self, path: &Path, text: &str) -> Result<Converted, String> {
        let named = self.name.as_deref().and_then(|name| AppName::new(name).ok());
        let name = named.or_else(|| app::name_of_folder(&folder(path)));
        let name = name.ok_or("its folder gives no valid name for the app; set one with `--name`")?;
        let has_dotenv = !is_input(path) && path.with_file_name(".env").is_file();
        let yaml = app::from_procfile(&name, text, has_dotenv).map_err(|mistakes| mistakes.to_string())?;
        Ok(Converted { yaml, notes: Vec::new() })
    }
}

fn read(path: &Path) -> Result<String, String> {
    input_file::read(path, WRITTEN_LEN_MAX as u64)
}

fn is_input(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

/// The name of the directory that contains a file.
fn folder(path: &Path) -> String {
    let whole = std::path::absolute(path).ok().and_then(|whole| whole.parent()?.canonicalize().ok());
    whole.and_then(|folder| Some(folder.file_name()?.to_string_lossy().into_owned())).unwrap_or_default()
}
