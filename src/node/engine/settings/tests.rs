//! Settings on one and two nodes.

use narun_core::confinement::Group;
use narun_core::refusal::RefusalCode;
use narun_crdt::doc_kind::DocKind;

use super::*;
use crate::input;
use crate::tests::{Node, exchange, hear_version, two_nodes};

pub(crate) fn change(node: &mut Node, name: &str, on: Option<&str>, value: Option<&str>) -> Result<Response, Refusal> {
    let (setting, on) = (Setting::named(name).unwrap(), on.map(|name| NodeName::new(name).unwrap()));
    let request = Request::Change { setting, node: on, value: value.map(str::to_owned) };
    node.request(input::Request::Settings(Box::new(request)))
}

#[test]
fn every_setting_is_in_the_manual_and_has_a_valid_default() {
    let manual = include_str!("../../../../docs/reference/settings.md");
    for setting in Setting::ALL {
        let row = setting.row();
        assert!(manual.contains(&format!("| `{}` |", row.name)), "{}", row.name);
        let node = NodeKey([9; 32]);
        assert_eq!(key_of(*setting, Some(node)).kind(), DocKind::Setting(&format!("{node}/{}", row.name)));
        assert!(setting.secret().is_none() || (row.scope, row.default) == (Scope::Cluster, Fallback::Unset));
        setting.fixed_default();
    }
    assert_eq!(Values::default().duration(Setting::ReplaceAfter), Some(REPLACE_AFTER));
}

#[test]
fn values_are_read_as_users_type_them() {
    for (name, typed, stored) in [
        ("Placement.Replace_After", " 120\r\n", "2m"),
        ("logs.retention", "7D", "7d"),
        ("programs.allow-root", "No", "false"),
        ("programs.mode", "Landlock", "landlock"),
        ("jobs.slots", "007", "7"),
    ] {
        assert_eq!(Setting::named(name).unwrap().parse(typed).unwrap().text, stored);
    }
    for (setting, typed, reason) in [
        (Setting::ReplaceAfter, "1s", "from `5s` to `1d`"),
        (Setting::Slots, "-1", "a number from 0"),
        (Setting::LogLevel, "verbose", "invalid log level"),
        (Setting::DefaultUser, "a:b", "invalid user"),
        (Setting::DefaultUser, "", "one line"),
        (Setting::NotificationTitle, "a\nb", "one line"),
    ] {
        assert!(setting.parse(typed).unwrap_err().to_string().contains(reason), "{typed}");
    }
}

#[test]
fn a_nodes_value_overrides_the_clusters_which_overrides_the_start_option() {
    let (mut a, mut b) = two_nodes();
    change(&mut a, "jobs.slots", None, Some("9")).unwrap();
    change(&mut a, "jobs.slots", Some("n2"), Some("1")).unwrap();
    assert_eq!(change(&mut a, "jobs.slots", None, Some("9")), Ok(Response::NodeSet { changed: false }));
    exchange(&mut a, &mut b);
    assert_eq!((a.engine.cluster.config.slots, b.engine.cluster.config.slots), (9, 1));
    assert_eq!(Node::start(1, None, a.stored.clone(), 5_000).engine.cluster.config.slots, 9);
    change(&mut b, "jobs.slots", None, None).unwrap();
    exchange(&mut a, &mut b);
    assert_eq!((a.engine.cluster.config.slots, b.engine.view().settings.own.count(Setting::Slots)), (4, Some(1)));
    assert!(change(&mut a, "programs.user", Some("n2"), Some("app")).unwrap_err().message.contains("whole cluster"));
}

#[test]
fn concurrent_changes_of_different_settings_both_hold() {
    let (mut a, mut b) = two_nodes();
    for (node, name, title) in [(&mut a, "jobs.slots", "a"), (&mut b, "placement.replace-after", "b")] {
        change(node, name, None, Some("30")).unwrap();
        change(node, "notify.title", None, Some(title)).unwrap();
    }
    exchange(&mut a, &mut b);
    assert_eq!(a.engine.view().settings, b.engine.view().settings);
    assert_eq!(a.engine.view().settings.assigned.len(), 3);
}

#[test]
fn an_older_member_prevents_a_change() {
    let (mut a, b) = two_nodes();
    hear_version(&mut a, &b, "0.12.1");
    assert!(change(&mut a, "jobs.slots", None, Some("1")).unwrap_err().message.contains("`n2`"));
    hear_version(&mut a, &b, "0.13.0");
    assert_eq!(change(&mut a, "compat.release", None, Some("0.12")).unwrap_err().code, RefusalCode::Unavailable);
}

#[test]
fn defaults_are_written_into_new_revisions_only() {
    let mut node = Node::founder();
    let confinement = |node: &Node, name| node.engine.view().service(name).unwrap().current.spec.confinement.clone();
    node.deploy("name: old\ntag: v1").unwrap();
    change(&mut node, "programs.user", None, Some("app")).unwrap();
    change(&mut node, "programs.mode", None, Some("landlock")).unwrap();
    node.deploy("name: new\ntag: v1").unwrap();
    node.deploy("name: own\ntag: v1\nuser: www\nreach: host").unwrap();
    let (old, new, own) = (confinement(&node, "old"), confinement(&node, "new"), confinement(&node, "own"));
    assert_eq!((old.user, old.landlock), (None, None));
    assert!(new.user.as_deref() == Some("app") && new.landlock.unwrap().groups.contains(&Group::Shared));
    assert_eq!((own.user.as_deref(), own.landlock), (Some("www"), None));
    assert_eq!(node.deploy("name: new\ntag: v1"), Ok(Response::Revised { revision: 1, changed: false }));
}

#[test]
fn root_is_forbidden_only_once_no_service_needs_it() {
    let mut node = Node::founder();
    node.deploy("name: web\ntag: v1").unwrap();
    assert!(change(&mut node, "programs.allow-root", None, Some("false")).unwrap_err().message.contains("`web`"));
    node.deploy("name: web\ntag: v1\nuser: app").unwrap();
    change(&mut node, "programs.allow-root", None, Some("false")).unwrap();
    for user in ["", "user: root", "user: '00'"] {
        assert_eq!(node.deploy(&format!("name: db\ntag: v1\n{user}")).unwrap_err().code, RefusalCode::NotAllowed);
    }
    let launched = node.obey();
    assert!(!launched.is_empty() && launched.iter().all(|plan| plan.confinement.refuses_root));
}

#[test]
fn root_is_forbidden_only_once_no_triggered_workflow_needs_it() {
    let mut node = Node::founder();
    let put = input::Request::PutWorkflow {
        name: "nightly".parse().unwrap(),
        text: "{name: nightly, on: {cron: '@every 1h'}, steps: [{run: id}]}".to_owned(),
        by: String::new(),
        images: Vec::new(),
        is_paused: None,
        imported: None,
    };
    node.request(put).unwrap();
    let refusal = change(&mut node, "programs.allow-root", None, Some("false")).unwrap_err();
    assert!(refusal.message.contains("workflow `nightly`"), "{refusal:?}");
    change(&mut node, "programs.user", None, Some("app")).unwrap();
    change(&mut node, "programs.allow-root", None, Some("false")).unwrap();
}

#[test]
fn a_node_that_would_run_programs_as_root_cannot_join() {
    let mut node = Node::founder();
    change(&mut node, "programs.allow-root", None, Some("false")).unwrap();
    let (ttl, role, secret) = (std::time::Duration::from_secs(60), narun_crdt::admission::Role::MEMBER, [5; 32]);
    node.request(input::Request::CreateTicket { ttl, uses: 1, role, secret }).unwrap();
    let mut join = |version: &str| {
        let (key, name) = (NodeKey([2; 32]), NodeName::new("n2").unwrap());
        let admit =
            narun_gossip_core::event::Admit { key, name, addresses: Vec::new(), secret, version: version.into() };
        node.request(input::Request::Admit(admit))
    };
    assert!(join("0.12.1").unwrap_err().message.contains("programs.allow-root"));
    join("0.13.0").unwrap();
}
