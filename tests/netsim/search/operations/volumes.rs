//! Operations on volumes.

use rand::RngExt;

use narun_core::ids::InstanceId;
use narun_engine::input::{Request, WhichVolumes};
use narun_engine::transfers::{Places, TransferRequest};

use crate::search::user::User;

/// All volumes of a service that has some, or had some.
pub(super) fn any_volumes(user: &mut User) -> Option<WhichVolumes> {
    let view = user.view();
    let service = (!view.volumes.is_empty()).then(|| user.pick(&view.volumes).id.instance.service)?;
    Some(WhichVolumes { service, index: None, name: None, node: None, unused: false })
}

pub(super) async fn transfer(mut user: User) -> Option<()> {
    let instance = InstanceId { service: any_volumes(&mut user)?.service, index: 0 };
    let places = Places { instance: instance.clone(), from: None, to: user.dares(0.5).then(|| user.any_node()) };
    let request = match user.stream.random_range(0..6) {
        0..3 => TransferRequest::Move { places, dry_run: false },
        3 | 4 => TransferRequest::Restore { places, volume: None, snapshot: None, dry_run: false },
        _ => TransferRequest::Cancel(instance.clone()),
    };
    if !matches!(request, TransferRequest::Move { .. }) {
        user.with_history(|history| history.rewound.insert(instance.service));
    }
    user.say(&format!("{request:?}"));
    user.ask(Request::Transfer(Box::new(request))).await
}

/// Stops a service, and deletes its volumes.
pub(super) async fn delete(mut user: User) -> Option<()> {
    let which = any_volumes(&mut user)?;
    let (service, now) = (which.service.clone(), user.dares(0.3));
    user.send(Request::Stop { service: service.clone() }).await?;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    user.with_history(|history| history.purged.extend(now.then_some(service)));
    user.ask(Request::DeleteVolumes { which, now }).await
}

pub(super) async fn undelete(mut user: User) -> Option<()> {
    let which = any_volumes(&mut user)?;
    user.ask(Request::UndeleteVolumes(which)).await
}
