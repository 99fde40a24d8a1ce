//! Selects the route of a request. Pure.
//!
//! The routes of the exact host come first, then those of its wildcard. Among them the longest path wins, and for the
//! same path a route that lists the method wins over a route for all methods. `GET` includes `HEAD`.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use narun_core::traffic::Route;

use super::path;
use super::refusal::Refusal;

/// The maximum length of a DNS name.
const HOST_LEN_MAX: usize = 253;

/// An index over the routes of a table.
#[derive(Default)]
pub(crate) struct Router(Hosts<Vec<usize>>);

/// Values by host, where a host can be a wildcard.
pub(crate) struct Hosts<T> {
    exact: BTreeMap<String, T>,
    /// By the part after `*.`.
    wildcards: BTreeMap<String, T>,
}

impl<T> Default for Hosts<T> {
    fn default() -> Self {
        Self { exact: BTreeMap::new(), wildcards: BTreeMap::new() }
    }
}

impl<T> Hosts<T> {
    pub(crate) fn entry(&mut self, host: &str, new: impl FnOnce() -> T) -> &mut T {
        match host.strip_prefix("*.") {
            Some(parent) => self.wildcards.entry(parent.to_owned()).or_insert_with(new),
            None => self.exact.entry(host.to_owned()).or_insert_with(new),
        }
    }

    /// The value of the host itself, then that of its wildcard.
    pub(crate) fn matching(&self, host: &str) -> impl Iterator<Item = &T> {
        let parent = move || host.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, parent)| parent);
        let wildcard = std::iter::once_with(move || self.wildcards.get(parent()?)).flatten();
        self.exact.get(host).into_iter().chain(wildcard)
    }
}

impl Router {
    pub(crate) fn new(routes: &[Route]) -> Self {
        let mut order: Vec<usize> = (0..routes.len()).collect();
        let segments = |route: &Route| route.path.split('/').filter(|segment| !segment.is_empty()).count();
        let breadth = |route: &Route| (route.methods.is_empty(), !lists(route, "HEAD"));
        order.sort_by_key(|&index| (Reverse(segments(&routes[index])), breadth(&routes[index])));
        let mut hosts = Hosts::default();
        for index in order {
            hosts.entry(&routes[index].host, Vec::new).push(index);
        }
        Self(hosts)
    }

    /// The index of the route in `routes`, from which the router was made. `path` must be resolved.
    pub(crate) fn find(&self, routes: &[Route], host: &str, method: &str, path: &str) -> Result<usize, Refusal> {
        let on_host = || self.0.matching(host).flatten().copied();
        let covers = |index: usize, path: &str| path::strip(path, &routes[index].path).is_some();
        let allows = |index: usize| {
            let route = &routes[index];
            route.methods.is_empty() || lists(route, method) || (method == "HEAD" && lists(route, "GET"))
        };
        let found = on_host().find(|&index| allows(index) && covers(index, path));
        let first_lenient = |path: &str| {
            let covers = |prefix: &str| path::strip(path, path::lenient(prefix).as_deref().unwrap_or(prefix)).is_some();
            on_host().find(|&index| allows(index) && covers(&routes[index].path))
        };
        if let Some(lenient) = path::lenient(path)
            && (path::has_parent_segment(&lenient)
                || [&lenient, &*path::resolve(&lenient)].map(first_lenient) != [found; 2])
        {
            return Err(Refusal::AmbiguousPath);
        }
        // Express and others ignore the case of a path, so `/ADMIN` must not pass by the access rules of `/admin`.
        let mut guards =
            on_host().take_while(|&index| Some(index) != found).filter(|&it| routes[it].options.restricts_access());
        let matches = |prefix: &str| {
            path::starts_in_any_case(path, prefix)
                || path::lenient(path).is_some_and(|it| path::starts_in_any_case(&path::resolve(&it), prefix))
        };
        if found.is_some() && guards.any(|index| allows(index) && matches(&routes[index].path)) {
            return Err(Refusal::AmbiguousPath);
        }
        found.ok_or_else(|| {
            let covering = on_host().filter(|&index| covers(index, path));
            let allowed: BTreeSet<&str> =
                covering.flat_map(|index| &routes[index].methods).map(String::as_str).collect();
            if allowed.is_empty() { Refusal::NoRoute } else { Refusal::Method(Vec::from_iter(allowed).join(", ")) }
        })
    }
}

fn lists(route: &Route, method: &str) -> bool {
    route.methods.iter().any(|listed| listed.eq_ignore_ascii_case(method))
}

/// The host and port that a request names.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Authority<'a> {
    /// In the form of [`Route::host`]. An IPv6 address keeps its brackets.
    pub(crate) host: Cow<'a, str>,
    pub(crate) port: Option<u16>,
}

impl<'a> Authority<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, "")) => (host, None),
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => (host, Some(port.parse().ok()?)),
            Some(_) => return None,
            None => (text, None),
        };
        let host = host.strip_suffix('.').unwrap_or(host);
        let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
            None => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
        };
        let has_upper_case = host.bytes().any(|byte| byte.is_ascii_uppercase());
        let host = if has_upper_case { Cow::Owned(host.to_ascii_lowercase()) } else { Cow::Borrowed(host) };
        (is_valid && (1..=HOST_LEN_MAX).contains(&host.len())).then_some(Self { host, port })
    }
}
