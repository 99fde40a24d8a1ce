//! Combines the results of several queries, such as those for the parts of an app. Wiring.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use super::local::{Gone, history, received};
use super::{ITEMS_MAX, LogItem};

/// Merges the histories in time order. With `follows`, live lines then pass as they arrive.
pub fn combine(mut streams: Vec<BoxStream<'static, LogItem>>, follows: bool) -> BoxStream<'static, LogItem> {
    if streams.len() == 1 {
        return streams.remove(0);
    }
    let (items, shown) = mpsc::channel(ITEMS_MAX);
    let closed = items.clone();
    let merge = async move {
        history(&mut streams, &items).await?;
        if follows {
            items.send(LogItem::Live).await?;
        }
        let mut live = futures::stream::select_all(streams);
        while let Some(item) = live.next().await {
            items.send(item).await?;
        }
        Ok::<(), Gone>(())
    };
    tokio::spawn(async move {
        tokio::select! {
            () = closed.closed() => {}
            _ = merge => {}
        }
    });
    // In its history, each query reports the same unreachable node.
    let (mut reported, mut is_live) = (BTreeSet::new(), false);
    Box::pin(received(shown).filter(move |item| {
        is_live |= *item == LogItem::Live;
        std::future::ready(is_live || !matches!(item, LogItem::Notice(text) if !reported.insert(text.clone())))
    }))
}
