//! Finds the API server and the namespace that a kubeconfig selects, which Helm does not report. Pure.

use serde_json::Value;

/// Describes a destination. An empty `context` or `namespace` selects the default.
///
/// Of several files, the first that defines something counts. Credentials are left out, because they may be renewed
/// while a plan waits.
pub(super) fn describe(files: &[String], context: &str, namespace: &str) -> String {
    let parse = |file: &String| serde_norway::from_str::<Value>(file.trim_start_matches('\u{feff}')).ok();
    let configs: Vec<Value> = files.iter().filter_map(parse).collect();
    let named = |list: &str, name: Option<&str>| {
        let mut entries = configs.iter().filter_map(|config| config[list].as_array()).flatten();
        entries.find(|entry| entry["name"].as_str() == name).cloned().unwrap_or_default()
    };
    let current = configs.iter().filter_map(|config| config["current-context"].as_str());
    let context = named("contexts", [context].into_iter().chain(current).find(|name| !name.is_empty()));
    let cluster = named("clusters", context["context"]["cluster"].as_str());
    let namespaces = [namespace, context["context"]["namespace"].as_str().unwrap_or_default()];
    let namespace = namespaces.into_iter().find(|name| !name.is_empty()).unwrap_or("default");
    // A URL may have a password before its host.
    let server = cluster["cluster"]["server"].as_str().and_then(|url| url.rsplit('@').next());
    format!("the namespace {namespace} of {}", server.unwrap_or("the default cluster"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_overrides_the_context_and_the_namespace_of_the_kubeconfig() {
        let files = [
            "{current-context: a, contexts: [{name: a, context: {cluster: x}}, {name: b, context: {cluster: y, namespace: shop}}]}",
            "{current-context: b, clusters: [{name: x, cluster: {server: 'https://x'}}, {name: y, cluster: {server: 'https://u:p@y'}}]}",
        ]
        .map(str::to_owned);
        assert_eq!(describe(&files, "", ""), "the namespace default of https://x");
        assert_eq!(describe(&files, "b", ""), "the namespace shop of y");
        assert_eq!(describe(&files, "b", "blog"), "the namespace blog of y");
        assert_eq!(describe(&[], "", ""), "the namespace default of the default cluster");
    }
}
