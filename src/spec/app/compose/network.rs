//! Converts ports, networks and the names by which services reach each other. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::document::scalar;
use super::keys::Keys;
use super::service::Service;
use super::{Project, valid_name};
use crate::tree::{present, shortened};

/// The network of a service that names none.
const DEFAULT: &str = "default";

const NO_IPV6: &str = "the networks of instances have no IPv6";

/// `text` has the values of all services.
pub(super) fn convert(service: &mut Service<'_>, project: &Project<'_>, text: &str) {
    let modes = ["bridge", DEFAULT, "host", "none"];
    let mode = service
        .keys
        .parsed("network_mode", "`bridge`, `host` or `none`", |text| modes.into_iter().find(|mode| *mode == text));
    let hostname = service.keys.text("hostname");
    service.set("hostname", hostname);
    service.aliases.extend(service.keys.text("container_name"));
    service.aliases.insert(service.name.clone());
    service.set("network", mode.filter(|mode| *mode == "host"));
    service.set("nonet", (mode == Some("none")).then_some(true));
    for (key, field) in [("dns", "dns"), ("dns_search", "dnsSearch"), ("dns_opt", "dnsOptions")] {
        let words: Vec<String> = service.keys.texts(key).into_iter().filter(|word| !word.is_empty()).collect();
        service.set(field, (!words.is_empty()).then_some(words));
    }
    if matches!(mode, Some("host" | "none")) {
        return service.keys.ignore(&["ports"], "this `network_mode` publishes no ports");
    }
    service.keys.maps("ports").into_iter().for_each(|keys| port(service, keys));
    let address = |(name, address): (String, Value)| {
        (name, scalar(&address).map_or(address, |address| json!(address.trim_matches(['[', ']']))))
    };
    let hosts: Value = service.keys.map("extra_hosts").into_entries().into_iter().map(address).collect();
    service.set("extraHosts", Some(hosts).filter(|hosts| *hosts != json!({})));
    for (name, mut keys) in service.keys.named("networks") {
        if name != DEFAULT && !project.networks.contains_key(&name) {
            keys.refuse("", "not declared in the top-level `networks`");
        }
        service.aliases.extend(keys.texts("aliases"));
        keys.ignore(&["priority", "gw_priority"], "an instance has one network interface");
        keys.ignore(&["ipv6_address"], NO_IPV6);
        if let Some(address) = keys.text("ipv4_address") {
            let is_whole =
                |(at, _): &(usize, &str)| !text[at + address.len()..].starts_with(|c: char| c.is_ascii_digit());
            match text.match_indices(&address).filter(is_whole).count() {
                0 | 1 => keys.note("ipv4_address", "ignored; the service is reached by its name, or a published port"),
                _ => {
                    keys.refuse("ipv4_address", "not supported, and other keys use it; write the service's name there");
                }
            }
        }
        keys.finish();
        service.networks.insert(name);
    }
    if service.networks.is_empty() {
        service.networks.insert(DEFAULT.to_owned());
    }
    let is_internal = |name: &&String| {
        let path = format!("networks.{}", shortened(name));
        declared(Keys::new(&path, project.networks.get(*name).cloned(), project.report))
    };
    if service.networks.iter().filter(is_internal).count() == service.networks.len() {
        service.set("network", Some("internal"));
        if service.part.shift_remove("ports").is_some() {
            service.keys.note("ports", "ignored, as in Docker, because the service has only internal networks");
        }
    }
}

/// Checks an entry of the top-level `networks`. Returns whether it is internal.
fn declared(mut keys: Keys<'_>) -> bool {
    keys.parsed("driver", "`bridge` or `overlay`", |driver| matches!(driver, "bridge" | "overlay").then_some(()));
    keys.ignore(&["external"], "`connect` in `x-narun` reaches the services of other apps");
    keys.ignore(&["name", "labels", "attachable", "ipam", "driver_opts"], "narun manages the instances' networks");
    keys.ignore(&["enable_ipv6"], NO_IPV6);
    let is_internal = keys.flag("internal") == Some(true);
    keys.finish();
    is_internal
}

fn port(service: &mut Service<'_>, mut keys: Keys<'_>) {
    let Some(target) = keys.parsed("target", "a port", |text| text.parse::<u16>().ok()) else {
        return keys.refuse("", "has no valid `target`");
    };
    let published = keys.parsed("published", "one port, not a range to choose from", |text| text.parse::<u16>().ok());
    let protocol = keys.text("protocol").unwrap_or_else(|| "tcp".to_owned()).to_ascii_lowercase();
    let taken = service.part.get("ports").and_then(Value::as_array).cloned().unwrap_or_default();
    let given = keys.text("name").map(|name| valid_name(&name).replace(['.', '_'], "-"));
    let stem = given.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{protocol}-{target}"));
    let mut names = std::iter::once(stem.clone()).chain((2..).map(|count| format!("{stem}-{count}")));
    let entry = present([
        ("name", names.find(|name| !taken.iter().any(|other| other["name"] == *name)).map(Value::String)),
        ("port", published.filter(|port| *port != 0).map(Value::from)),
        ("target", Some(json!(target))),
        ("protocol", (protocol != "tcp").then(|| json!(protocol))),
        ("address", keys.text("host_ip").map(Value::String)),
    ]);
    // Neither changes how Compose publishes a port.
    keys.take("mode");
    keys.take("app_protocol");
    keys.finish();
    service.push("ports", Value::Object(entry));
}

/// Gives each service its aliases, and its networks if they keep any services apart.
pub(super) fn connect(services: &mut [Service<'_>], project: &Project<'_>) {
    let hostname = |service: &Service<'_>| service.part.get("hostname").and_then(scalar);
    let names = services.iter().flat_map(|service| {
        let own = service.aliases.iter().cloned().chain(hostname(service));
        own.map(|name| name.to_ascii_lowercase()).collect::<BTreeSet<_>>()
    });
    let names: Vec<String> = names.collect();
    for service in services.iter_mut().filter(|service| !service.networks.is_empty()) {
        // Several services may have one host name, which then selects none of them.
        let is_unique = |name: &String| names.iter().filter(|other| other.eq_ignore_ascii_case(name)).count() == 1;
        let all = service.aliases.iter().cloned().chain(hostname(service).filter(is_unique));
        let mut all: BTreeSet<String> = all.map(|name| name.to_ascii_lowercase()).collect();
        all.remove(&service.key);
        service.set("aliases", (!all.is_empty()).then(|| Vec::from_iter(all)));
    }
    let networks = || services.iter().map(|service| &service.networks).filter(|networks| !networks.is_empty());
    if !networks().any(|one| networks().any(|other| one.is_disjoint(other))) {
        return;
    }
    if project.deployed.has_older_nodes {
        return project.report.note("networks", "they keep no services apart while a node is older than 0.14");
    }
    for service in services.iter_mut().filter(|service| !service.networks.is_empty()) {
        service.set("networks", Some(Vec::from_iter(service.networks.clone())));
    }
}

/// Sends the routes that name no port to the first port in `expose`, if the service publishes none.
pub(super) fn route_to_exposed(service: &mut Service<'_>, exposed: &[String]) {
    let port = exposed.iter().find_map(|port| port.strip_suffix("/tcp").unwrap_or(port).parse::<u16>().ok());
    let Some(port) = port.filter(|_| !service.part.contains_key("ports")) else { return };
    let routes = service.part.get_mut("routes").and_then(Value::as_array_mut).into_iter().flatten();
    for route in routes
        .filter_map(Value::as_object_mut)
        .filter(|route| !["redirect", "static", "upstream"].iter().any(|key| route.contains_key(*key)))
    {
        route.entry("port").or_insert(json!(port));
    }
}
