//! Tests of which tokens can reach the secrets of a webhook.

use narun_core::refusal::RefusalCode;

use super::tests::{By, PLAIN, World};
use crate::input::Request;

const APP: By = Some(1);
const SCOPED: By = Some(2);

fn is_allowed(world: &mut World, by: By, (signing, token): (&str, &str), step: &str) -> bool {
    let webhook = format!("{{secret: {signing}, status: {{url: 'https://h/repos/a/b', secret: {token}}}}}");
    let text = format!("{{name: a1, on: {{webhook: {webhook}}}, steps: [{step}]}}");
    let request = Request::PutWorkflow {
        name: "a1".parse().unwrap(),
        text,
        by: String::new(),
        images: Vec::new(),
        is_paused: None,
        imported: None,
    };
    world.ask(by, request).inspect_err(|refusal| assert_eq!(refusal.code, RefusalCode::NotAllowed)).is_ok()
}

#[test]
fn a_webhook_has_only_secrets_that_its_deployer_could_read() {
    let mut world = World::new();
    assert!(!is_allowed(&mut world, PLAIN, ("a-key", "a-token"), "{approve: Sure?}"));
    for secrets in [("b-key", "a-token"), ("a-key", "b-token")] {
        assert!(!is_allowed(&mut world, SCOPED, secrets, "{run: x, user: app}"));
    }
    assert!(is_allowed(&mut world, SCOPED, ("a-key", "a-token"), "{run: x, user: app}"));
}

#[test]
fn the_secrets_of_a_webhook_belong_to_its_workflow() {
    let mut world = World::new();
    assert!(is_allowed(&mut world, None, ("a-key", "a-token"), "{run: x}"));
    assert!(world.set_secret(APP, "a-key", None).is_err() && world.set_secret(APP, "a-token", None).is_err());
}
