//! Every YAML example of the manual is valid.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::ServiceSpec;
use crate::app::App;
use crate::workflow::Workflow;

/// The first line of a Compose file. The tests of that conversion check these examples.
pub(crate) const COMPOSE: &str = "# compose.yaml";

/// The first line of another tool's file.
const FOREIGN: &str = "# GitHub Actions";

/// The YAML blocks of the manual.
pub(crate) fn examples() -> Vec<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let pages = ["", "concepts", "guides", "reference"].map(|it| fs::read_dir(docs.join(it)).unwrap());
    let pages = pages.into_iter().flatten().filter_map(|page| fs::read_to_string(page.unwrap().path()).ok());
    let blocks = |page: String| -> Vec<String> {
        page.split("```yaml\n").skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
    };
    pages.flat_map(blocks).collect()
}

/// Parses an example, with the required fields that an excerpt leaves out.
fn check(text: &str) -> Result<(), String> {
    let mut file: serde_json::Map<_, _> = serde_norway::from_str(text).map_err(|error| error.to_string())?;
    let has_any = |keys: &[&str]| keys.iter().any(|key| file.contains_key(*key));
    let (is_app, is_workflow) = (has_any(&["services"]), has_any(&["steps", "on", "inputs", "concurrency"]));
    let mut whole = |defaults: Value| {
        for (key, value) in defaults.as_object().unwrap() {
            file.entry(key).or_insert(value.clone());
        }
        json!(file).to_string()
    };
    let result = match () {
        () if is_app => App::parse(&whole(json!({ "name": "a" }))).map(drop),
        () if is_workflow => Workflow::parse(&whole(json!({ "name": "a", "steps": [{ "run": "a" }] }))).map(drop),
        () => ServiceSpec::parse(&whole(json!({ "name": "a", "tag": "v1" }))).map(drop),
    };
    result.map_err(|mistakes| mistakes.to_string())
}

#[test]
fn every_example_of_the_manual_is_valid() {
    let own: Vec<_> =
        examples().into_iter().filter(|it| !it.starts_with(COMPOSE) && !it.starts_with(FOREIGN)).collect();
    let errors: Vec<_> = own.iter().filter_map(|text| Some(format!("{}\nin\n{text}", check(text).err()?))).collect();
    assert!(errors.is_empty() && own.len() > 40, "of {} examples:\n{}", own.len(), errors.join("\n"));
    assert!(check("replcas: 2").is_err());
}
