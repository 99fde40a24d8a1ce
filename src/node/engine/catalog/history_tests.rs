//! Tests for documents that would grow too large.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::image::Image;
use narun_core::refusal::RefusalCode;
use narun_crdt::catalog::DocKey;
use narun_crdt::revision::DESIRED_LEN_MAX;
use narun_spec::{EnvVar, ServiceSpec};

use crate::effect::Effect;
use crate::input::{Deploy, Request};
use crate::tests::{BINARY, Node, exchange, two_nodes};
use crate::*;

/// A deploy with `len` bytes of incompressible environment.
fn deploy(len: usize, acks: u32) -> Request {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    let mut spec = ServiceSpec::parse("{name: web, tag: v1, replicas: 1}").unwrap();
    let value = bytes.iter().map(|byte| char::from(b'A' + byte % 58)).filter(|letter| *letter != '\\').collect();
    spec.env.push(EnvVar { name: "LONG".into(), value, secret: None });
    let image = Image {
        platform: Platform::new("linux", "amd64"),
        hash: BINARY,
        size: 100,
        file_name: "app".into(),
        release: None,
        container: None,
    };
    let acks_timeout = Duration::from_secs(60);
    let first_lines = BTreeMap::new();
    Request::Deploy(Box::new(Deploy {
        spec,
        images: vec![image],
        acks,
        acks_timeout,
        dry_run: false,
        first_lines,
        files: vec![],
        stopped: false,
        rules: Default::default(),
    }))
}

#[test]
fn a_specification_that_no_document_can_hold_is_refused_before_anything_changes() {
    let (mut node, _) = two_nodes();
    node.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    let refusal = node.request(deploy(2 * DESIRED_LEN_MAX, 1)).unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Limit);
    assert!(refusal.to_string().contains(&format!("the limit is {DESIRED_LEN_MAX}")), "{refusal}");
    assert!(node.engine.view().services.is_empty());
}

#[test]
fn a_deploy_is_acknowledged_though_its_history_was_ended_meanwhile() {
    let (mut a, mut b) = two_nodes();
    let (name, asked) = (ServiceName::new("web").unwrap(), 900);
    a.input(Input::Blob(BlobEvent::Stored(BINARY, 100)));
    a.input(Input::Request { id: asked, request: deploy(100_000, 2) });
    // The update is lost in transit.
    a.take(|effect| matches!(effect, Effect::Send { .. }).then_some(()));
    let epoch =
        |node: &Node| node.engine.cluster.catalog.get(&DocKey::service(&name)).map(|entry| entry.epoch().number);
    for change in 0_u32.. {
        let replicas = change % 2 + 2;
        a.request(Request::Scale { service: name.clone(), node: None, replicas }).unwrap();
        if epoch(&a) == Some(1) {
            break;
        }
        assert!(change < 30, "the history does not end");
    }
    exchange(&mut a, &mut b);
    assert_eq!(epoch(&b), Some(1));
    a.wait(Duration::from_secs(2));
    exchange(&mut a, &mut b);
    let answers = a.take(|effect| match effect {
        Effect::Reply { id, response } if *id == asked => Some(response.is_ok()),
        _ => None,
    });
    assert_eq!(answers, [true]);
}
