//! The cache and the result of a build's job. Pure.

use std::path::Path;

use narun_core::ids::{BlobHash, InstanceId, RunId, VolumeId, VolumeName, attempt_service};
use narun_core::layout::Layout;
use narun_core::plan::{Ended, GivenVolume, LaunchPlan};
use narun_core::release::{BUILD_CACHE, Blob};
use narun_core::shell_error::ShellError;
use narun_spec::ServiceSpec;
use narun_spec::workflow::recipe::Report;

use crate::effect::Effect;
use crate::out::Out;
use crate::runs::Runs;

/// The variables that name the cache or a directory in it. pip and Go follow `XDG_CACHE_HOME`.
const CACHE_VARIABLES: [(&str, &str); 3] =
    [("NARUN_BUILD_CACHE", ""), ("XDG_CACHE_HOME", ""), ("npm_config_cache", "/npm")];

/// Gives a build its cache, and a working directory that outlives the process.
pub(super) fn prepare(plan: &mut LaunchPlan, spec: &ServiceSpec, layout: &Layout) {
    plan.move_to(layout.work_dir(&InstanceId { service: attempt_service(plan.run), index: 0 }, 0));
    // A build must not get files from one with other privileges.
    let key = BlobHash::of(format!("{}\n{:?}", spec.name, spec.privileges()).as_bytes());
    plan.volumes.push(GivenVolume {
        id: VolumeId {
            instance: plan.instance.clone(),
            origin: 0,
            name: VolumeName::new("cache").expect("it is a name"),
        },
        path: BUILD_CACHE.to_owned(),
        folder: layout.build_caches().join(key.to_string()),
        len_max: None,
        must_exist: false,
        is_shared: false,
        is_read_only: false,
        subpath: None,
        upload: None,
        binds_when_written: false,
    });
    for (name, below) in CACHE_VARIABLES {
        if !plan.env.iter().any(|(own, _)| own == name) {
            plan.env.push((name.to_owned(), format!("{}{below}", plan.work_dir.join(BUILD_CACHE).display())));
        }
    }
}

impl Runs {
    /// Starts storing the result of a successful build. Its exit is reported afterwards.
    pub(super) fn store_build(&mut self, attempt: RunId, folder: &Path, ended: &Ended, out: &mut Out) {
        if self.storing.insert(attempt, *ended).is_none() {
            out.act(Effect::StoreBuild(attempt, folder.to_owned()));
        }
    }

    /// Handles the result of storing a build. The job fails if that failed.
    pub(crate) fn build_stored(&mut self, attempt: RunId, stored: Result<Vec<Blob>, ShellError>) {
        let Some(ended) = self.storing.remove(&attempt) else { return };
        let (code, report) = match stored {
            Ok(built) => (ended.code, Report { built: Some(built), ..Report::default() }),
            Err(error) => (
                Some(super::steps::NOT_STORED),
                Report { built: Some(Vec::new()), error: Some(error.to_string()), ..Report::default() },
            ),
        };
        self.runner.reported(attempt, report);
        self.runner.ended(attempt, &Ended { code, ..ended });
    }
}
