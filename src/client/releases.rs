//! The requests for releases and builds. Shell.

use crate::endpoints::*;
use crate::sessions::Line;
use crate::wire::jobs::Job;
use crate::wire::releases::{Build, BuildOptions, NewBuild, RevisionFile};
use crate::wire::sessions::JobEvents;
use crate::{Client, ClientError};

methods! {
    /// The files of a service's current revision.
    revision_files(service: &str) -> Vec<RevisionFile> = LIST_REVISION_FILES.at([service]);
    /// Starts the builds that a deploy of a folder needs.
    start_builds(new: &NewBuild) -> Vec<Build> = START_BUILDS.at([]).body(new);
    /// Like [`start_builds`](Self::start_builds), with options.
    start_builds_with(new: &NewBuild, options: BuildOptions) -> Vec<Build> =
        START_BUILDS.at([]).query(&options).body(new);
    /// A build, by the ID of its job.
    build(id: &str) -> Build = SHOW_BUILD.at([id]);
    cancel_build(id: &str) -> Job = CANCEL_BUILD.at([id]);
}

impl Client {
    /// Follows the output of a build until it has finished.
    pub async fn watch_build(&self, id: &str) -> Result<Line, ClientError> {
        self.line(WATCH_BUILD.at([id]).query(&JobEvents { follow: true, ..JobEvents::default() })).await
    }
}
