//! Which releases the routes with `static` serve, and which bundles this node prepares for its proxy. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use narun_core::image::Image;
use narun_core::layout::Layout;
use narun_core::refusal::Refusal;
use narun_core::route_options::{Bundle, StaticFiles};
use narun_core::time::Wall;
use narun_core::traffic::{Action, Table};
use narun_spec::ServiceSpec;
use narun_spec::traffic::{Route, Target};

use crate::ClusterState;
use crate::services::{Rev, Service};
use crate::view::RevisionStatus;

/// How long after a deploy the files of the previous release are served. Open pages still load their scripts from it.
const PREVIOUS_KEPT: Duration = Duration::from_secs(3_600);

/// The bundles that the proxy needs, each with its unpacked release if this node has that.
pub type Bundles = BTreeMap<Bundle, Option<PathBuf>>;

fn has_files(spec: &ServiceSpec) -> bool {
    spec.traffic.routes.iter().any(|route| matches!(route.target, Target::Files { .. }))
}

/// A folder that was built for several platforms has the same static files in each result.
pub(crate) fn release_of(images: &[Image]) -> Option<&Image> {
    images.iter().find(|image| image.release.is_some())
}

pub(crate) fn check_static_files(spec: &ServiceSpec, images: &[Image]) -> Result<(), Refusal> {
    if has_files(spec) && release_of(images).is_none() {
        return Err(Refusal::invalid(format!(
            "a route of `{}` has `static`, but the service has no folder",
            spec.name
        ))
        .hint("deploy a folder; the files of an image are not served"));
    }
    Ok(())
}

impl ClusterState {
    /// The revisions whose files are served, in the order in which they are searched, and until when. Until an instance
    /// of the current revision is ready, the pages of the previous one come first, because they fit the instances.
    pub(crate) fn revisions_with_files<'a>(&self, service: &'a Service) -> Vec<(&'a Rev, Option<Wall>)> {
        let current = &service.current;
        if !has_files(&current.spec) || !service.wants_instances() || !self.proxy_facts().is_ingress() {
            return Vec::new();
        }
        let reported = || self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        let is_ready = |rev: &Rev| reported().any(|one| one.ready && one.launch_hash == rev.launch_hash);
        let release = |rev: &Rev| release_of(&rev.revision.images).map(|image| image.hash);
        let earlier = || {
            let past = service
                .kept()
                .filter(|rev| rev.status == RevisionStatus::Past && rev.revision.origin == current.revision.origin);
            past.filter(|rev| release(rev).is_some_and(|hash| Some(hash) != release(current)))
        };
        match (earlier().find(|rev| is_ready(rev)), earlier().next()) {
            (Some(running), _) if !is_ready(current) => vec![(running, None), (current, None)],
            (Some(running), _) => vec![(current, None), (running, None)],
            (None, previous) => {
                // A later revision may have changed only the routes.
                let same = service.history.iter().filter(|rev| previous.is_some_and(|it| rev.id > it.id));
                let until = same.map(|rev| rev.revision.at.plus(PREVIOUS_KEPT)).min();
                [(current, None)].into_iter().chain(previous.map(|rev| (rev, until))).collect()
            }
        }
    }

    pub(super) fn static_files(&self, service: &Service, route: &Route) -> StaticFiles {
        let files_of = |route: &Route| match &route.target {
            Target::Files { dir, fallback } => Some((dir.clone(), fallback.clone())),
            _ => None,
        };
        let bundle = |(rev, until): (&Rev, Option<Wall>)| {
            // An earlier release serves only what its own revision has published there.
            let own = rev.spec.traffic.routes.iter().find(|own| own.is_at(route) && own.methods == route.methods);
            Some((Bundle { release: release_of(&rev.revision.images)?.hash, dir: files_of(own?)?.0 }, until))
        };
        let bundles = self.revisions_with_files(service).into_iter().filter_map(bundle).collect();
        StaticFiles { bundles, fallback: files_of(route).and_then(|(_, fallback)| fallback) }
    }

    pub(super) fn bundles_of(&self, table: &Table) -> Bundles {
        let files = table.routes.iter().filter_map(|route| match &route.action {
            Action::Files(files) => Some(&files.bundles),
            _ => None,
        });
        let source = |bundle: &Bundle| {
            self.copies
                .is_executable(&bundle.release)
                .then(|| Layout::new(&self.config.data_dir).executable(&bundle.release))
        };
        files.flatten().map(|(bundle, _)| (bundle.clone(), source(bundle))).collect()
    }
}
