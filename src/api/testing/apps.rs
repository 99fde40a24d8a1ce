//! Sample apps.

use narun_core::ids::{NodeKey, ServiceName};
use narun_core::time::Wall;
use narun_crdt::app::{AppRevision, Part, Stamp};
use narun_crdt::document::RevisionId;
use narun_engine::apps::view::{AppOutcome, AppRevisionView, AppView};

fn name(text: &str) -> ServiceName {
    ServiceName::new(text).expect("it is a name")
}

/// The app `web` with these revisions, of which the first is current.
pub fn app(history: Vec<AppRevisionView>) -> AppView {
    AppView {
        warnings: Vec::new(),
        name: "web".parse().unwrap(),
        current: history[0].clone(),
        history,
        holds: Default::default(),
    }
}

/// A revision of the app `web` that changes its only part.
pub fn app_revision(number: u32, outcome: AppOutcome) -> AppRevisionView {
    let stamp = Stamp(number.into());
    let part = Part {
        name: name("api"),
        service: name("web-api"),
        stamp,
        revision: number,
        depends_on: Vec::new(),
        has_pre_deploy: false,
        secrets: Default::default(),
    };
    let revision = AppRevision {
        number,
        parent: None,
        stamp,
        parts: vec![part],
        tag: format!("v{number}"),
        commit: None,
        message: None,
        author: NodeKey([1; 32]),
        author_name: "n1".to_owned(),
        at: Wall(1_000),
        cause: "up".to_owned(),
        by: Some("ada".to_owned()),
        like: None,
        undoes: None,
        keep_data: false,
        retiring: Vec::new(),
        secrets: Default::default(),
        follows_failure: None,
        notes: Vec::new(),
        waiting: Vec::new(),
    };
    AppRevisionView { id: RevisionId { number, hash: [0; 4] }, revision: revision.into(), outcome }
}
