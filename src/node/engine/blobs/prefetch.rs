//! Fetches a binary while it is still being uploaded. Pure.
//!
//! The dry run of a deploy shows which members will run a binary. When its upload begins, the receiving node sends them
//! a [`Message::Prefetch`]. This only saves time: the revision makes each node fetch whatever it still lacks, and a
//! binary that no revision names is swept like an upload. The receiving node is a holder of the pieces that have
//! arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::manifest::PIECE_LEN_MAX;
use narun_blobs_core::plan::Urgency;
use narun_core::feature::Feature;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::image::Image;
use narun_core::time::Mono;
use narun_gossip_core::message::Message;

use crate::ClusterState;
use crate::effect::Effect;
use crate::instances::launch::image_for;
use crate::out::Out;

/// How long after a dry run its uploads may begin. A user may have to answer a question in between.
const UPLOAD_WITHIN: Duration = Duration::from_secs(10 * 60);

/// The maximum number of binaries whose upload is expected. The oldest make way.
const EXPECTED_MAX: usize = 64;

/// The maximum number of concurrent prefetches. They wait for uploads, so they may occupy only half of the store's
/// places for fetches.
const PREFETCHES_MAX: usize = 2;

/// The uploads that this node expects, and its own prefetches.
#[derive(Debug, Default)]
pub(crate) struct Prefetches {
    expected: BTreeMap<BlobHash, Expected>,
    under_way: BTreeSet<BlobHash>,
}

#[derive(Debug)]
struct Expected {
    runs_on: BTreeSet<NodeKey>,
    until: Mono,
}

impl Prefetches {
    /// Notes that a dry run has placed a revision with these images on `nodes`.
    pub(crate) fn expect(&mut self, cluster: &ClusterState, images: &[Image], nodes: &BTreeSet<NodeKey>) {
        let now = cluster.now.mono;
        self.expected.retain(|hash, expected| now < expected.until && images.iter().all(|image| image.hash != *hash));
        for node in nodes.iter().filter(|node| **node != cluster.me) {
            let facts = cluster.reports.facts(node).filter(|facts| Feature::Prefetch.is_in(&facts.version));
            let Some(image) = facts.and_then(|facts| image_for(images, &facts.platform)) else { continue };
            if image.is_binary() && image.size > PIECE_LEN_MAX && !cluster.copies.holds(&image.hash) {
                let new = Expected { runs_on: BTreeSet::new(), until: now + UPLOAD_WITHIN };
                self.expected.entry(image.hash).or_insert(new).runs_on.insert(*node);
            }
        }
        while self.expected.len() > EXPECTED_MAX {
            let oldest = self.expected.iter().min_by_key(|(_, expected)| expected.until).map(|(hash, _)| *hash);
            self.expected.retain(|hash, _| Some(*hash) != oldest);
        }
    }

    /// Announces an upload that has started, or notes the end of a prefetch.
    pub(crate) fn apply(&mut self, cluster: &ClusterState, event: &BlobEvent, out: &mut Out) {
        match *event {
            BlobEvent::UploadBegun(hash, size) => {
                let expected = self.expected.get(&hash).filter(|expected| cluster.now.mono < expected.until);
                for node in expected.into_iter().flat_map(|it| it.runs_on.intersection(cluster.nodes.reachable())) {
                    out.send(*node, &Message::Prefetch { hash, size });
                }
            }
            BlobEvent::Stored(hash, _) | BlobEvent::FetchFailed(hash, _) => drop(self.under_way.remove(&hash)),
            _ => {}
        }
    }

    /// Handles a member's announcement of an upload.
    pub(crate) fn receive(&mut self, cluster: &ClusterState, from: NodeKey, hash: BlobHash, size: u64, out: &mut Out) {
        let has_place = self.under_way.len() < PREFETCHES_MAX || self.under_way.contains(&hash);
        if has_place && cluster.copies.is_known() && !cluster.copies.holds(&hash) {
            self.under_way.insert(hash);
            out.act(Effect::Fetch { hash, size, from: vec![from], urgency: Urgency::ToRun });
        }
    }
}

#[cfg(test)]
mod tests {
    use narun_core::platform::Platform;
    use narun_core::release::Blob;
    use narun_spec::ServiceSpec;

    use super::*;
    use crate::input::{Deploy, Input, Request};
    use crate::tests::{Node, exchange, two_nodes};

    const SIZE: u64 = 10 << 20;

    fn hash(number: u8) -> BlobHash {
        BlobHash([number; 32])
    }

    /// A dry run of a service on the second node.
    fn try_out(node: &mut Node, number: u8, platform: Platform) {
        let deploy = Deploy {
            spec: ServiceSpec::parse("{name: web, tag: v1, nodes: [{name: n2, replicas: 1}]}").unwrap(),
            images: vec![Image::of_binary(platform, Blob { hash: hash(number), size: SIZE }, "web")],
            acks: 1,
            acks_timeout: Duration::from_secs(1),
            dry_run: true,
            first_lines: BTreeMap::new(),
            files: vec![],
            stopped: false,
            rules: Default::default(),
        };
        node.input(Input::Request { id: 900 + u64::from(number), request: Request::Deploy(Box::new(deploy)) });
    }

    /// Begins an upload to `a`, and returns whether `b` fetches it.
    fn is_prefetched(a: &mut Node, b: &mut Node, number: u8) -> bool {
        a.input(Input::Blob(BlobEvent::UploadBegun(hash(number), SIZE)));
        exchange(a, b);
        let is_fetch = |effect: &Effect| matches!(effect, Effect::Fetch { hash: of, .. } if *of == hash(number));
        !b.take(|effect| is_fetch(effect).then_some(())).is_empty()
    }

    #[test]
    fn only_a_node_that_would_run_a_binary_and_lacks_it_prefetches_it() {
        let (mut a, mut b) = two_nodes();
        assert!(!is_prefetched(&mut a, &mut b, 101), "there was no dry run");
        try_out(&mut a, 102, Platform::new("linux", "s390x"));
        assert!(!is_prefetched(&mut a, &mut b, 102));
        try_out(&mut a, 103, Platform::any());
        assert!(is_prefetched(&mut a, &mut b, 103));
        assert!(is_prefetched(&mut a, &mut b, 103), "the upload is resumed");
        b.input(Input::Blob(BlobEvent::Stored(hash(103), SIZE)));
        assert!(!is_prefetched(&mut a, &mut b, 103));
    }

    #[test]
    fn prefetches_and_expected_uploads_are_limited() {
        let (mut a, mut b) = two_nodes();
        for number in 100..=100 + EXPECTED_MAX as u8 {
            try_out(&mut a, number, Platform::any());
        }
        let fetched = [100, 101, 102, 103].map(|number| is_prefetched(&mut a, &mut b, number));
        assert_eq!(fetched, [false, true, true, false]);
        b.input(Input::Blob(BlobEvent::FetchFailed(hash(101), String::new())));
        assert!(is_prefetched(&mut a, &mut b, 103));
    }
}
