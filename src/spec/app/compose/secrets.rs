//! Converts `secrets` and `configs` to mounts, and `secretEnv` to references. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use narun_core::ids::SecretName;
use narun_core::secret_value::{SecretValue, VALUE_LEN_MAX};

use super::keys::Keys;
use super::service::Service;
use super::{EXTENSION, Project, paths};
use crate::app::secret_name;
use crate::tree::{present, shortened};

/// Where a secret without an absolute `target` is mounted.
pub(super) const FOLDER: &str = "/run/secrets/";

/// Compose's default. Many entrypoints read a secret only after they have switched to another user.
const MODE: u64 = 0o444;

/// The values that the app stores as secrets.
#[derive(Default)]
pub(super) struct Secrets {
    values: BTreeMap<SecretName, SecretValue>,
    /// The files that they come from.
    files: Vec<String>,
}

/// Where the content of a secret or config is.
enum Source {
    /// The `source` of a mount.
    Stored(Value),
    /// A file of the client.
    Local(String),
}

impl Secrets {
    pub(super) fn files(&self) -> &[String] {
        &self.files
    }

    pub(super) fn into_values(self) -> Vec<(SecretName, SecretValue)> {
        self.values.into_iter().collect()
    }

    pub(super) fn convert(&mut self, service: &mut Service<'_>, project: &Project<'_>) {
        for (section, all, folder) in [("secrets", &project.secrets, FOLDER), ("configs", &project.configs, "/")] {
            for mut keys in service.keys.maps(section) {
                let name = keys.text("source").unwrap_or_default();
                let target = keys.text("target").unwrap_or_else(|| name.clone());
                let target = if target.starts_with('/') { target } else { format!("{folder}{target}") };
                let Some(declared) = all.get(&name) else {
                    keys.refuse("", format!("`{}` is not declared in the top-level `{section}`", shortened(&name)));
                    continue;
                };
                let path = format!("{section}.{}", shortened(&name));
                let mut declared = Keys::new(&path, Some(declared.clone()), project.report);
                match self.source(&mut declared, &name, section == "secrets", project) {
                    Some(Source::Stored(source)) => service.push("mounts", mount(&mut keys, &target, source)),
                    Some(Source::Local(file)) => service.push("files", json!(format!("{file}:{target}"))),
                    None => {}
                }
                keys.ignore(&["uid", "gid", "mode"], "narun chooses it");
                declared.ignore(&["labels"], "narun reads no labels");
                keys.finish();
                declared.finish();
            }
        }
    }

    /// Stores the variables that `secretEnv` of `x-narun` names as secrets.
    pub(super) fn store_variables(&mut self, service: &mut Service<'_>, project: &Project<'_>) {
        let Some(names) = service.part.shift_remove("secretEnv") else { return };
        let Ok(names) = serde_json::from_value::<Vec<String>>(names) else {
            return service.keys.refuse(EXTENSION, "expected a list of names in `secretEnv`");
        };
        for name in names {
            let env = service.part.entry("env").or_insert_with(|| json!({}));
            let Some(env) = env.as_object_mut().filter(|env| !env.get(&name).is_some_and(Value::is_object)) else {
                continue;
            };
            let stored = secret_name(&project.name, &format!("{}-{name}", service.key)).and_then(|secret| {
                let given = env.insert(name.clone(), json!({ "secret": secret.as_str() }));
                // A checkout without the value, as in CI, keeps the stored one.
                let text = given.as_ref().and_then(Value::as_str).filter(|text| !text.is_empty());
                let value = text.map(|text| storable(SecretValue::new(text.into()))).transpose()?;
                self.values.extend(value.map(|value| (secret, value)));
                Ok(())
            });
            if let Err(error) = stored {
                service.keys.refuse(EXTENSION, format!("`{}` in `secretEnv`: {error}", shortened(&name)));
            }
        }
    }

    fn source(&mut self, keys: &mut Keys<'_>, name: &str, is_secret: bool, project: &Project<'_>) -> Option<Source> {
        let stored_name = keys.text("name").unwrap_or_else(|| name.to_owned());
        if keys.flag("external") == Some(true) {
            return Some(Source::Stored(json!({ if is_secret { "secret" } else { "objectStore" }: stored_name })));
        }
        let value = match (keys.text("file"), keys.text("environment"), keys.text("content")) {
            (Some(file), None, None) if !is_secret => return Some(Source::Local(paths::within("", &file))),
            (Some(file), None, None) => {
                self.files.push(paths::within("", &file));
                project.host.read(&file).map_err(|cause| super::document::unreadable(&file, &cause))
            }
            (None, Some(variable), None) => {
                let value = project.variables.get(&variable).map(String::into_bytes);
                value.ok_or_else(|| format!("the variable `{}` is not set", shortened(&variable)))
            }
            (None, None, Some(content)) if !is_secret => Ok(content.into_bytes()),
            _ if is_secret => Err("expected one of `file`, `environment` and `external`".to_owned()),
            _ => Err("expected one of `file`, `environment`, `content` and `external`".to_owned()),
        };
        // An inline config can hold interpolated passwords.
        let name = if is_secret { name.to_owned() } else { format!("config.{name}") };
        let name = secret_name(&project.name, &name).map_err(|error| keys.refuse("", error)).ok()?;
        match value.map(SecretValue::new).and_then(storable) {
            Ok(value) => drop(self.values.insert(name.clone(), value)),
            Err(error) => keys.refuse("", error),
        }
        Some(Source::Stored(json!({ "secret": name.as_str() })))
    }
}

fn storable(value: SecretValue) -> Result<SecretValue, String> {
    match value.expose() {
        [] => Err("the value is empty, which a secret cannot be".to_owned()),
        bytes if bytes.len() > VALUE_LEN_MAX => Err(format!("the value exceeds {VALUE_LEN_MAX} bytes")),
        bytes if std::str::from_utf8(bytes).is_err() => {
            Err("the value is not text; store it with `narun secret set`, and declare it `external`".to_owned())
        }
        _ => Ok(value),
    }
}

fn mount(keys: &mut Keys<'_>, target: &str, source: Value) -> Value {
    // YAML has already read an unquoted `0440` as octal.
    let mode = match keys.take("mode") {
        None => Some(MODE),
        Some(Value::String(digits)) => u64::from_str_radix(digits.trim_start_matches("0o"), 8).ok(),
        Some(number) => number.as_u64(),
    };
    let mode = mode.filter(|mode| *mode <= 0o777).unwrap_or_else(|| {
        keys.refuse("mode", "expected permissions such as `0440`");
        MODE
    });
    Value::Object(present([
        ("path", Some(json!(target))),
        ("source", Some(source)),
        // Compose ignores the permission to write.
        ("mode", Some(json!(format!("{:04o}", mode & !0o222)))),
        ("owner", keys.text("uid").map(Value::String)),
    ]))
}
