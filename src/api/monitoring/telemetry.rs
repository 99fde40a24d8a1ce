//! Gives the export by OTLP the metrics and events that the API serves. Wiring.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};

use narun_client::wire::events::Event;
use narun_core::ids::{NodeKey, ServiceName};
use narun_core::layout::Layout;
use narun_core::time::Wall;
use narun_ledger::job::Job;
use narun_ledger::question::{Answer, Question};
use narun_node::host_watch::Problems;
use narun_telemetry::{Exporter, Sources};

use super::{events, metrics};
use crate::jobs::lookup::spec_of;
use crate::state::ApiState;

/// Exports what the settings select, until the node stops. `state` must have all rights.
pub async fn run(state: ApiState, layout: Layout, problems: Problems) {
    state.node.shows().await;
    let (views, vault) = (state.node.views(), state.vault.clone());
    Exporter { views, layout, vault, problems, sources: Arc::new(state) }.run().await;
}

impl Sources for ApiState {
    fn metrics(&self) -> BoxFuture<'_, String> {
        metrics::current(self).boxed()
    }

    fn ledger_leader(&self) -> Option<NodeKey> {
        self.ledger.standing().leader
    }

    fn ask_ledger(&self, question: Question) -> BoxFuture<'_, Answer> {
        self.ledger.ask(question).boxed()
    }

    fn name_of(&self, job: &Job) -> Option<ServiceName> {
        spec_of(&job.new.body).ok().map(|spec| spec.name)
    }

    fn revision_events(&self, after: Option<&str>, since: Wall) -> BoxStream<'static, Event> {
        events::follow(self.clone(), "revision-", after, since).unwrap_or_else(|_| stream::empty().boxed())
    }
}
