//! Client methods for apps. A shell.

use crate::endpoints::*;
use crate::wire::apps::{
    App, AppDeleted, AppDeletion, AppRevised, AppRevision, AppRollback, AppWait, NewPartBuild, PreDeployRun,
    RollbackOptions, Up, UpOptions,
};
use crate::wire::releases::{Build, BuildOptions};

methods! {
    /// All apps.
    apps() -> Vec<App> = LIST_APPS.at([]);
    app(name: &str) -> App = SHOW_APP.at([name]);
    /// The revisions of an app, newest first.
    app_history(name: &str) -> Vec<AppRevision> = LIST_APP_REVISIONS.at([name]);
    /// Deploys all parts of an app as one revision.
    up(up: &Up) -> AppRevised = DEPLOY_APP.at([]).body(up).awaiting("the node to fetch the programs");
    /// Like [`up`](Self::up), with options.
    up_with(up: &Up, options: &UpOptions) -> AppRevised =
        DEPLOY_APP.at([]).query(options).body(up).awaiting("the node to fetch the programs");
    roll_back_app(name: &str, rollback: &AppRollback) -> AppRevised = ROLL_BACK_APP.at([name]).body(rollback);
    /// Like [`roll_back_app`](Self::roll_back_app), with options.
    roll_back_app_with(name: &str, rollback: &AppRollback, options: RollbackOptions) -> AppRevised =
        ROLL_BACK_APP.at([name]).query(&options).body(rollback);
    /// Starts the builds of a part, with values of secrets that are not current yet.
    start_part_builds(name: &str, new: &NewPartBuild, options: BuildOptions) -> Vec<Build> =
        START_PART_BUILDS.at([name]).query(&options).body(new);
    /// Waits until a revision has an outcome or the timeout expires, and returns the app with that revision.
    wait_for_app(name: &str, wanted: &AppWait) -> App = WAIT_FOR_APP.at([name]).query(wanted).held(wanted.timeout_ms);
    /// The latest run of the `preDeploy` of a service.
    pre_deploy_run(service: &str) -> PreDeployRun = SHOW_PRE_DEPLOY.at([service]);
    /// Deletes an app and all its parts.
    delete_app(name: &str, deletion: AppDeletion) -> AppDeleted = DELETE_APP.at([name]).query(&deletion);
}
