//! Sends this node's metrics at an interval. Shell; `convert` reads them.

mod convert;

use narun_engine::settings::Setting;
use narun_sys::blocking;

use crate::proto::{OfResource, host, text};
use crate::receiver::{Receiver, gzip};
use crate::{Exporter, now};

/// Runs for ever. A failed request is not repeated, because the next one has newer values.
pub(crate) async fn export(exporter: &Exporter, mut receiver: Receiver) {
    let began = now();
    loop {
        let (page, view) = (exporter.sources.metrics().await, exporter.view());
        let interval = view.settings.own.duration(Setting::OtlpInterval).unwrap_or_default();
        let body = blocking(move || {
            let started = view.nodes.iter().find(|node| node.is_me).and_then(|node| node.started_at);
            let metrics = convert::parse(&page, started.unwrap_or(began), now());
            let id = view.me.name.as_ref().map(|name| text("service.instance.id", name));
            let mut request = Vec::new();
            OfResource::new(&view, "narun", id.into_iter().chain(host(&view)), metrics).encode_into(&mut request);
            gzip(&request)
        });
        let wanted = receiver.send_all(&mut vec![body.await]).await.err().and_then(|failure| failure.retry_after());
        receiver.pause(interval.max(wanted.unwrap_or_default())).await;
    }
}
