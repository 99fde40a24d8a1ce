use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::inventory::Cleanup;
use narun_core::oci::{Config, Container, Layer};
use narun_core::plan::ProcessEvent;
use narun_core::release::Release as Folder;
use narun_ledger_core::job::BlobChanges;

use super::*;
use crate::blobs::references::Release;
use crate::effect::Effect;
use crate::input::{Deploy, Input, Request};
use crate::solo_cluster::name;
use crate::tests::{Node, exchange, hear_version, two_nodes};

fn blob(number: u8) -> Blob {
    Blob { hash: BlobHash([number; 32]), size: 1 }
}

/// Stores an image with these layers on a node, as a pull does.
fn pull(node: &mut Node, reference: &str, layers: &[u8]) -> Image {
    let layers = layers.iter().map(|number| Layer { blob: blob(*number), diff_id: Digest([*number; 32]) }).collect();
    let config = Config { cmd: vec!["serve".to_owned()], ..Config::default() };
    let container = Container::new(reference.parse().unwrap(), Digest([0; 32]), layers, config).unwrap();
    container.blobs().for_each(|blob| node.input(Input::Blob(BlobEvent::Stored(blob.hash, blob.size))));
    Image::of_container(Platform::new("linux", "amd64"), container)
}

fn deploy(node: &mut Node, fields: &str, image: &Image) -> Answer {
    let spec = ServiceSpec::parse(&format!("{{name: web, tag: v1, {fields}}}")).unwrap();
    let (images, (first_lines, files, rules)) = (vec![image.clone()], Default::default());
    let (acks_timeout, dry_run, stopped) = (Duration::ZERO, false, false);
    let deploy = Deploy { spec, images, acks: 1, acks_timeout, dry_run, first_lines, files, stopped, rules };
    node.request(Request::Deploy(Box::new(deploy)))
}

fn keep(node: &mut Node, image: &Image, is_loaded: bool) {
    node.request(Request::Images(Box::new(ImageRequest::Name { images: vec![image.clone()], is_loaded }))).unwrap();
}

fn needed(node: &Node, layer: u8) -> bool {
    node.engine.cluster.needs().contains_key(&blob(layer).hash)
}

#[test]
fn a_tag_is_resolved_once_unless_it_is_latest_or_was_loaded() {
    let mut node = Node::founder();
    let find = |node: &Node, reference: &str, user: &str, refresh| {
        let pinned = node.engine.cluster.pinned_images(&name(user), false);
        node.engine.cluster.find_image(&reference.parse().unwrap(), pinned, refresh).pop()
    };
    let [pinned, pulled, loaded] = [1, 2, 3].map(|layer| pull(&mut node, "app:1", &[layer]));
    deploy(&mut node, "image: 'app:1'", &pinned).unwrap();
    assert_eq!(find(&node, "app:1", "other", false), None);
    keep(&mut node, &pulled, false);
    assert_eq!(find(&node, "docker.io/library/app:1", "web", false), Some(pinned));
    assert_eq!(find(&node, "app:1", "other", false), Some(pulled));
    assert_eq!((find(&node, "app:1", "web", true), find(&node, "app:2", "web", false)), (None, None));
    keep(&mut node, &loaded, true);
    assert_eq!(find(&node, "app:1", "web", true), Some(loaded));
    let latest = pull(&mut node, "app", &[4]);
    deploy(&mut node, "image: app", &latest).unwrap();
    assert_eq!(find(&node, "app", "web", false), None);
}

#[test]
fn a_folder_and_its_image_are_each_unpacked_once_their_parts_have_arrived() {
    let (mut a, mut b) = two_nodes();
    let image = pull(&mut a, "app:1", &[10, 11, 10]);
    pull(&mut a, "stores-the-folder", &[1, 2]);
    let release = Some(Folder { parts: vec![blob(2)], ..Folder::default() });
    let folder =
        Image { platform: Platform::any(), hash: blob(1).hash, size: 1, release, container: None, ..image.clone() };
    deploy(&mut a, "image: 'app:1', nodes: [{name: n2}]", &folder.inside(&image).unwrap()).unwrap();
    exchange(&mut a, &mut b);
    let (index, [folder, part, lower, upper]) = (image.hash, [1, 2, 10, 11].map(|number| blob(number).hash));
    for (hash, expected) in [(index, None), (lower, None), (part, None), (folder, Some(folder)), (upper, Some(index))] {
        b.input(Input::Blob(BlobEvent::Stored(hash, 1)));
        let made = b.take(|effect| if let Effect::MakeExecutable(hash) = effect { Some(*hash) } else { None });
        assert_eq!(made, Vec::from_iter(expected));
    }
}

#[test]
fn new_content_under_the_same_name_is_a_new_revision() {
    let mut node = Node::founder();
    pull(&mut node, "stores-the-folder", &[1]);
    for (layer, expected) in [(10, (1, true)), (10, (1, false)), (11, (2, true))] {
        let image = pull(&mut node, "app:1", &[layer]);
        let image = Image { hash: blob(1).hash, size: 1, release: Some(Folder::default()), ..image };
        let Ok(Response::Revised { revision, changed }) = deploy(&mut node, "image: 'app:1'", &image) else { panic!() };
        assert_eq!((revision, changed), expected);
    }
    let history = &node.engine.cluster.services.get(&name("web")).unwrap().history;
    assert_ne!(history[0].launch_hash, history[1].launch_hash);
}

#[test]
fn what_does_not_fit_the_image_is_refused() {
    let (mut a, b) = two_nodes();
    let image = pull(&mut a, "app:1", &[1]);
    let binary = Image { container: None, ..image.clone() };
    let mut without_command = image.clone();
    without_command.container.as_mut().unwrap().config.cmd.clear();
    for (fields, image, words) in [
        ("image: 'app:2'", &image, "is not the one in its `image`"),
        ("replicas: 1", &image, "is not the one in its `image`"),
        ("image: 'app:1'", &binary, "both an `image` and a binary"),
        ("image: 'app:1'", &without_command, "neither `ENTRYPOINT` nor `CMD`"),
    ] {
        assert!(deploy(&mut a, fields, image).unwrap_err().message.contains(words), "{fields}");
    }
    hear_version(&mut a, &b, "0.12.1");
    assert!(deploy(&mut a, "image: 'app:1'", &image).unwrap_err().message.contains("`n2`"));
    assert!(a.request(Request::Images(Box::new(ImageRequest::Platforms))).unwrap_err().message.contains("`n2`"));
}

#[test]
fn a_name_keeps_its_layers_until_it_is_deleted() {
    let mut node = Node::founder();
    for (reference, layer) in [("app:1", 11), ("app:2", 12), ("app:3", 13), ("other:1", 14)] {
        let image = pull(&mut node, reference, &[10, layer]);
        keep(&mut node, &image, true);
        node.wait(Duration::from_secs(1));
    }
    let running = pull(&mut node, "app:3", &[10, 13]);
    deploy(&mut node, "image: 'app:3'", &running).unwrap();
    let mut release = |which| node.request(Request::Release { which, dry_run: false }).map(drop);
    let image = |reference: &str| Release::Image(reference.parse().unwrap());
    assert!(release(image("app:3")).unwrap_err().message.contains("the current revision 1 of `web`"));
    release(image("other:1")).unwrap();
    release(Release::AllBut(1)).unwrap();
    assert_eq!([10, 11, 12, 13, 14].map(|layer| needed(&node, layer)), [true, false, true, true, false]);
}

#[test]
fn a_workflow_keeps_the_images_of_its_steps() {
    let mut node = Node::founder();
    let image = pull(&mut node, "app:1", &[10]);
    let mut put = |images| {
        let text = "{name: ci, steps: [{image: 'docker://app:1', run: make}]}".to_owned();
        node.request(Request::PutWorkflow {
            name: "ci".parse().unwrap(),
            text,
            by: String::new(),
            images,
            is_paused: None,
            imported: None,
        })
    };
    assert!(put(Vec::new()).unwrap_err().message.contains("not those of the workflow's steps"));
    put(vec![image.clone()]).unwrap();
    let pinned = |is_workflow| node.engine.cluster.pinned_images(&name("ci"), is_workflow);
    assert_eq!((pinned(true), pinned(false)), (Some(&[image][..]), None), "a service `ci` has its own digests");
    node.request(Request::PauseWorkflow { name: "ci".parse().unwrap(), is_paused: true }).unwrap();
    assert!(needed(&node, 10));
    node.request(Request::DeleteWorkflow { name: "ci".parse().unwrap() }).unwrap();
    assert!(!needed(&node, 10));
}

#[test]
fn an_image_stays_unpacked_until_the_last_run_of_a_deleted_service_has_ended() {
    let mut node = Node::founder();
    let image = pull(&mut node, "app:1", &[10]);
    deploy(&mut node, "image: 'app:1', stopGraceSeconds: 3600", &image).unwrap();
    let run = node.obey()[0].run;
    node.request(Request::Delete { service: name("web"), keep_data: false }).unwrap();
    node.request(Request::Release { which: Release::Image("app:1".parse().unwrap()), dry_run: false }).unwrap();
    node.engine.cluster.demand.change_jobs(BlobChanges { is_whole: true, blobs: Default::default() });
    let is_swept = |node: &mut Node| {
        node.wait(Duration::from_secs(20 * 60));
        node.request(Request::CleanStore(Cleanup { all: true, ..Cleanup::default() })).unwrap();
        node.take(|effect| if let Effect::Sweep(hash, _) = effect { Some(*hash) } else { None }).contains(&image.hash)
    };
    assert!(!is_swept(&mut node));
    node.input(Input::Process(ProcessEvent::Exited { run, ended: Default::default() }));
    assert!(is_swept(&mut node));
}

#[test]
fn an_older_node_is_kept_away_from_stored_images_and_earlier_revisions() {
    let (mut a, b) = two_nodes();
    let image = pull(&mut a, "app:1", &[10]);
    assert!(a.engine.cluster.check_joining_version("0.12.1").is_ok());
    keep(&mut a, &image, true);
    assert!(a.engine.cluster.check_joining_version("0.12.1").is_err());
    deploy(&mut a, "image: 'app:1'", &image).unwrap();
    a.deploy("{name: web, tag: v2}").unwrap();
    hear_version(&mut a, &b, "0.12.1");
    let refused = a.request(Request::RollBack { service: name("web"), revision: Some(1) });
    assert!(refused.unwrap_err().message.contains("`n2`"));
    a.request(Request::Delete { service: name("web"), keep_data: false }).unwrap();
    let refused = a.request(Request::Restore { service: name("web"), revision: Some(1) });
    assert!(refused.unwrap_err().message.contains("`n2`"));
}
