//! Looks up the objects that requests name. Wiring.

use std::str::FromStr;
use std::time::Duration;

use narun_core::ids::NameError;
use narun_core::ids::{NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_describe::words::nearest;
use narun_engine::cluster::departed::Departed;
use narun_engine::view::{NodeView, View};

use crate::state::ApiState;

/// Parses the name of an app, a workflow or a target.
pub(crate) fn parse_name<T: FromStr<Err = NameError>>(text: &str) -> Result<T, Refusal> {
    text.parse().map_err(Refusal::invalid)
}

pub(crate) fn service_name(text: &str) -> Result<ServiceName, Refusal> {
    ServiceName::new(text).map_err(Refusal::invalid)
}

/// Maximum duration of a long poll. A client that wants to wait longer repeats the request.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// Resolves the name of a member in this node's view. A typo fails here, with a suggestion.
pub(crate) fn member(state: &ApiState, name: &str) -> Result<NodeName, Refusal> {
    let name = NodeName::new(name).map_err(Refusal::invalid)?;
    find_node(&state.node.view(), name.as_str()).map(|node| node.name.clone())
}

pub(crate) fn find_node<'a>(view: &'a View, name: &str) -> Result<&'a NodeView, Refusal> {
    let found = view.nodes.iter().find(|node| node.name.as_str() == name);
    found.map(|node| &**node).ok_or_else(|| {
        if let Some(refusal) = has_left(view, name) {
            return refusal;
        }
        let refusal = Refusal::not_found(format!("no node `{name}`"));
        match nearest(name, view.nodes.iter().map(|node| node.name.as_str())) {
            Some(near) => refusal.hint(format!("did you mean `{near}`?")),
            None => refusal.hint("`narun node list` shows all nodes"),
        }
    })
}

pub(crate) fn own_name(state: &ApiState) -> String {
    state.node.view().me.name.as_ref().map(ToString::to_string).unwrap_or_default()
}

/// The refusal of a request for a node that has departed recently.
pub(crate) fn has_left(view: &View, name: &str) -> Option<Refusal> {
    let gone = departed(view).into_iter().find(|gone| gone.name.as_str() == name)?;
    let how =
        gone.removed_by.as_ref().map_or_else(|| "left the cluster".to_owned(), |by| format!("was removed on `{by}`"));
    Some(Refusal::not_found(format!("no node `{name}`: it {how} at {}", gone.at)))
}

/// The last departure of each name that no member has now, if it was recent.
pub(crate) fn departed(view: &View) -> Vec<&Departed> {
    let now = narun_sys::clock::now();
    let is_listed = |gone: &&Departed| gone.is_listed(now) && view.nodes.iter().all(|node| node.name != gone.name);
    let mut all: Vec<&Departed> = view.departed.iter().filter(is_listed).collect();
    all.sort_by_key(|gone| (&gone.name, std::cmp::Reverse(gone.at)));
    all.dedup_by(|later, earlier| later.name == earlier.name);
    all
}
