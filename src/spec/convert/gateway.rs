//! Converts the route file of `narun-gw`, the gateway of the NATS-based narun. Pure.

use serde_json::{Value, json};

use super::{Converted, TAG, name_from};
use crate::tree::{self, Fields, Node, shortened};
use crate::{ServiceSpec, yaml};

/// The settings of the gateway's process, with what replaces each.
const SETTINGS: [(&str, &str); 5] = [
    ("nats_url", "there is no broker"),
    ("nkey_seed_file", "there is no broker"),
    ("server_addr", "pass the address to `narun start --ingress-http`"),
    ("grpc_addr", "gRPC and HTTP share the address of `narun start --ingress-http`"),
    ("metrics_addr", "the node's `/metrics` includes the routes"),
];

/// Whether a YAML file is a route file. A route of a specification names no service.
pub(crate) fn is_one(top: &Fields) -> bool {
    let names_service = |route: &Node| route.fields().is_some_and(|route| tree::field(route, "service").is_some());
    tree::field(top, "name").is_none() && tree::list(top, "routes").iter().any(names_service)
}

/// Converts a route file to one specification per service, with the routes on `host`.
pub fn gateway(text: &str, host: &str) -> Result<Converted, String> {
    let tree = Node::read(text).map_err(|error| error.to_string())?;
    let top = tree.fields().ok_or("expected a map with `routes`")?;
    let mut notes = vec![
        "each program must serve HTTP or gRPC on the port in `NARUN_PORT_HTTP`, instead of subscribing to NATS"
            .to_owned(),
        format!("the routes apply to the host `{host}`, over plain HTTP; `--host` selects another host"),
    ];
    for (key, _) in top.iter().filter(|(key, _)| key != "routes" && key != "request_timeout_seconds") {
        let instead = SETTINGS.iter().find(|(name, _)| name == key).map_or("it is unknown", |(_, instead)| instead);
        notes.push(format!("`{}` is left out: {instead}", shortened(key)));
    }
    let mut services: Vec<(String, Vec<Value>)> = Vec::new();
    for (index, given) in tree::list(top, "routes").iter().enumerate() {
        let wrong = || format!("`routes[{index}]` needs `service`, and either `path` or `grpc`");
        let given = given.fields().ok_or_else(wrong)?;
        let text = |key| tree::text(given, key).filter(|text| !text.is_empty());
        let service = text("service").ok_or_else(wrong)?;
        let mut route = match (text("path"), text("grpc")) {
            (Some(path), None) => {
                if !path.ends_with('/') {
                    notes.push(format!("`{}` also matches the paths below it", shortened(path)));
                }
                json!({ "host": host, "path": path })
            }
            (None, Some(grpc)) => json!({ "host": host, "path": format!("/{grpc}"), "protocol": "http2" }),
            _ => return Err(wrong()),
        };
        let methods: Vec<String> =
            tree::list(given, "methods").iter().filter_map(Node::text).map(str::to_ascii_uppercase).collect();
        if !methods.is_empty() {
            route["methods"] = json!(methods);
        }
        route["tls"] = json!("off");
        if let Some(seconds) = tree::whole(top, "request_timeout_seconds").filter(|seconds| *seconds > 0) {
            route["idleSeconds"] = json!(seconds);
        }
        let name = narun_core::ids::ServiceName::new(service).map_or_else(|_| name_from(service), |it| it.to_string());
        match services.iter_mut().find(|(known, _)| *known == name) {
            Some((_, routes)) => routes.push(route),
            None => services.push((name, vec![route])),
        }
    }
    if services.len() > 1 {
        notes.push("each document is the specification of one service; save and deploy them separately".to_owned());
    }
    let document = |(name, routes): (String, Vec<Value>)| {
        let fields = [
            ("name", json!(name)),
            ("tag", json!(TAG)),
            ("ports", json!([{ "name": "http" }])),
            ("routes", json!(routes)),
        ];
        let text = yaml::write(&fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect());
        ServiceSpec::parse(&text).map(|_| text).map_err(|mistakes| format!("service `{name}`: {mistakes}"))
    };
    let documents: Vec<String> = services.into_iter().map(document).collect::<Result<_, _>>()?;
    Ok(Converted { yaml: documents.join("---\n"), notes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileKind;

    const FILE: &str = "nats_url: nats://localhost:4222\r\nserver_addr: ':8080'\r\nrequest_timeout_seconds: 15\r\n\
        routes:\r\n- {path: /hello/, methods: [post], service: hello}\r\n\
        - {grpc: hello.v1.Greeter, service: Greeter}\r\n- {path: /hi, methods: [GET], service: hello}\r\n";

    #[test]
    fn each_service_gets_its_routes() {
        assert_eq!(FileKind::of(FILE), Some(FileKind::Gateway));
        let Converted { yaml, notes } = gateway(FILE, "api.example.com").unwrap();
        let specs: Vec<ServiceSpec> = yaml.split("---\n").map(|text| ServiceSpec::parse(text).unwrap()).collect();
        let [hello, greeter] = &specs[..] else { panic!("{yaml}") };
        let first = &hello.traffic.routes[0];
        assert_eq!((hello.traffic.routes.len(), first.methods.join(","), first.idle_seconds), (2, "POST".into(), 15));
        assert!(greeter.name.as_str() == "greeter" && yaml.contains("/hello.v1.Greeter") && yaml.contains("http2"));
        assert!(notes.iter().any(|note| note.contains("--ingress-http")), "{notes:?}");
        assert!(notes.iter().any(|note| note.contains("`/hi` also matches")), "{notes:?}");
    }

    #[test]
    fn an_incomplete_route_is_refused() {
        for route in ["{service: a}", "{service: a, path: /, grpc: b}", "{path: /}", "text"] {
            assert!(gateway(&format!("routes: [{route}]"), "localhost").unwrap_err().contains("routes[0]"), "{route}");
        }
    }
}
