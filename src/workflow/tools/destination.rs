//! Identifies the cluster and the namespace that a step selects, so that a plan is applied only there. Pure.
//!
//! An address does not identify a cluster: `https://127.0.0.1:6443` is another one on each node of many installations.
//! The certificate authority does. Credentials are left out, because they may be renewed while a plan waits.

use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use serde_json::Value;

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_spec::workflow::tools::Cluster;

/// The files with which a program in a pod reaches its own cluster.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// How many hexadecimal digits of the certificate authority's hash are compared.
const DIGITS: usize = 16;

/// A description, which is equal for the same destination.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Destination(pub(super) String);

impl Destination {
    /// `variable` returns the tool's variables that are not empty, and `read` the content of a file.
    pub(super) fn of(
        step: &Cluster,
        variable: impl Fn(&str) -> Option<String>,
        read: impl Fn(&Path) -> Option<String>,
    ) -> Self {
        let paths = variable("KUBECONFIG").or_else(|| Some(variable("HOME")? + "/.kube/config")).unwrap_or_default();
        let parse = |path: PathBuf| {
            Some((serde_norway::from_str::<Value>(read(&path)?.trim_start_matches('\u{feff}')).ok()?, path))
        };
        let configs: Vec<(Value, PathBuf)> = paths.split(':').map(PathBuf::from).filter_map(parse).collect();
        // Of several files, the first that defines something counts.
        let named = |list: &str, kind: &str, name: Option<String>| {
            let found = configs.iter().find_map(|(config, path)| {
                let entry = config[list].as_array()?.iter().find(|entry| entry["name"].as_str() == name.as_deref())?;
                Some((entry[kind].clone(), path.clone()))
            });
            found.unwrap_or_default()
        };
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let field = |value: &str, name| Some(value.to_owned()).filter(|it| !it.is_empty()).or_else(|| variable(name));
        let current = configs.iter().find_map(|(config, _)| text(&config["current-context"]));
        let (context, _) = named("contexts", "context", field(&step.context, "HELM_KUBECONTEXT").or(current));
        let (cluster, file) = named("clusters", "cluster", text(&context["cluster"]));
        let server = variable("HELM_KUBEAPISERVER").or_else(|| text(&cluster["server"]));
        let of_pod = |name: &str| read(&Path::new(SERVICE_ACCOUNT).join(name)).filter(|_| server.is_none());
        let namespace = field(&step.namespace, "HELM_NAMESPACE").or_else(|| text(&context["namespace"]));
        let namespace = namespace.or_else(|| of_pod("namespace")).unwrap_or_else(|| "default".to_owned());
        let decoded = |data: String| String::from_utf8(BASE64.decode(data.as_bytes()).ok()?).ok();
        let authority = variable("HELM_KUBECAFILE")
            .and_then(|path| read(Path::new(&path)))
            .or_else(|| decoded(text(&cluster["certificate-authority-data"])?))
            .or_else(|| read(&file.parent()?.join(text(&cluster["certificate-authority"])?)))
            .or_else(|| of_pod("ca.crt"));
        // A URL may have a password before its host.
        let server = server.as_deref().and_then(|url| url.rsplit('@').next());
        let identity = match (authority, variable("NARUN_NODE_ID")) {
            (Some(pem), _) => {
                format!(" (certificate authority {})", &blake3::hash(pem.trim().as_bytes()).to_hex()[..DIGITS])
            }
            (None, Some(node)) if server.is_none_or(is_loopback) => format!(" on the node {node}"),
            (None, _) => String::new(),
        };
        Self(format!("the namespace {} of {}{identity}", namespace.trim(), server.unwrap_or("the default cluster")))
    }

    /// The line of a plan's text.
    pub(super) fn line(&self) -> String {
        format!("Destination: {}", self.0)
    }

    /// Refuses a plan that was made for another destination.
    pub(super) fn check(&self, planned: &Value) -> Result<(), ShellError> {
        match planned.as_str().unwrap_or_default() {
            planned if planned == self.0 => Ok(()),
            planned => Err(permanent!(
                "the plan was made for {planned}, not for {}: use `narun workflow run` to plan again",
                self.0
            )),
        }
    }
}

fn is_loopback(url: &str) -> bool {
    let host = url.split_once("://").map_or(url, |(_, host)| host);
    ["127.", "localhost", "[::1]", "0.0.0.0"].iter().any(|start| host.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `world` has the variables and the files.
    fn described(context: &str, namespace: &str, world: &[(&str, &str)]) -> String {
        let find = |name: &str| world.iter().find(|(known, _)| *known == name).map(|(_, text)| (*text).to_owned());
        let step = Cluster { context: context.to_owned(), namespace: namespace.to_owned(), ..Cluster::default() };
        Destination::of(&step, find, |path| find(path.to_str()?)).0
    }

    #[test]
    fn the_step_overrides_the_context_and_the_namespace_of_the_kubeconfig() {
        let contexts = "[{name: a, context: {cluster: x}}, {name: b, context: {cluster: y, namespace: shop}}]";
        let clusters = "[{name: x, cluster: {server: 'https://x'}}, {name: y, cluster: {server: 'https://u:p@y'}}]";
        let files = [
            format!("{{current-context: a, contexts: {contexts}}}"),
            format!("{{current-context: b, clusters: {clusters}}}"),
        ];
        let world = [("KUBECONFIG", "/1:/2"), ("/1", files[0].as_str()), ("/2", files[1].as_str())];
        assert_eq!(described("", "", &world), "the namespace default of https://x");
        assert_eq!(described("b", "", &world), "the namespace shop of y");
        assert_eq!(described("b", "blog", &world), "the namespace blog of y");
        assert_eq!(described("", "", &[]), "the namespace default of the default cluster");
    }

    #[test]
    fn one_address_is_the_same_cluster_only_with_the_same_authority_or_on_the_same_node() {
        let on = |node: &str, more: &str| {
            let file = format!(
                "{{current-context: a, contexts: [{{name: a, context: {{cluster: x}}}}], \
                 clusters: [{{name: x, cluster: {{server: 'https://127.0.0.1:6443', {more}}}}}]}}"
            );
            let world =
                [("HOME", "/h"), ("/h/.kube/config", file.as_str()), ("/h/.kube/ca", "one\n"), ("NARUN_NODE_ID", node)];
            described("", "", &world)
        };
        let [one, two] = ["b25l", "dHdv"].map(|data| format!("certificate-authority-data: {data}"));
        assert_eq!(on("n1", &one), on("n2", "certificate-authority: ca"));
        assert_ne!(on("n1", &one), on("n1", &two));
        assert_ne!(on("n1", ""), on("n2", ""));
    }
}
