//! Converts a Procfile to an app file. Pure.

use serde_json::{Map, Value, json};

use narun_core::ids::{AppName, NAME_LEN_MAX, ServiceName};

use crate::mistake::{Mistake, Mistakes};
use crate::yaml;

/// The length limit of a name that is derived from a folder. The rest of a service's name is left for the process.
const DERIVED_LEN_MAX: usize = NAME_LEN_MAX - 23;

/// The app name for a folder, such as `my-shop` for `My Shop`. `None` if it has no ASCII letter or digit.
pub fn name_of_folder(folder: &str) -> Option<AppName> {
    let words: Vec<&str> = folder.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-").to_ascii_lowercase();
    name.truncate(DERIVED_LEN_MAX);
    AppName::new(name.trim_end_matches('-')).ok()
}

/// The commands of a Procfile by their names.
pub fn processes(text: &str) -> Result<Map<String, Value>, Mistakes> {
    let (mut processes, mut mistakes) = (Map::new(), Vec::new());
    for (at, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let added = process(line).and_then(|(name, command)| match processes.insert(name.clone(), json!(command)) {
            Some(_) => Err(format!("`{name}` is given twice")),
            None => Ok(()),
        });
        mistakes.extend(added.err().map(|error| Mistake::new("", format!("line {}: {error}", at + 1))));
    }
    Mistakes::check(mistakes).map(|()| processes)
}

/// The `narun.yaml` that means the same as a Procfile. `has_dotenv` is true if a `.env` file is beside it.
pub fn from_procfile(app: &AppName, text: &str, has_dotenv: bool) -> Result<String, Mistakes> {
    let processes = processes(text)?;
    let service = |(name, command): (&String, &Value)| match name.as_str() {
        "web" => (name.clone(), json!({ "command": command, "ports": [{ "name": "http" }], "awaitPort": true })),
        _ => (name.clone(), json!({ "command": command })),
    };
    let services: Map<String, Value> = processes.iter().filter(|(name, _)| *name != "release").map(service).collect();
    if services.is_empty() {
        return Err(Mistake::new("", "found no process to run; expected a line such as `web: ./server`").into());
    }
    let mut file = Map::new();
    file.insert("name".to_owned(), json!(app.as_str()));
    file.extend(has_dotenv.then(|| ("secretsFile".to_owned(), json!(".env"))));
    file.extend(processes.get("release").map(|command| ("preDeploy".to_owned(), command.clone())));
    file.insert("services".to_owned(), Value::Object(services));
    Ok(yaml::write(&file))
}

/// The name and the command in a line.
fn process(line: &str) -> Result<(String, &str), String> {
    let (name, command) = line.split_once(':').ok_or("expected `NAME: COMMAND`")?;
    let name = ServiceName::new(&name.trim().to_ascii_lowercase()).map_err(|error| error.to_string())?;
    match command.trim() {
        "" => Err(format!("`{name}` has no command")),
        command => Ok((name.to_string(), command)),
    }
}
