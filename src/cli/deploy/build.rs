//! Runs the builds of a folder and shows their output. Wiring.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use narun_client::Client;
use narun_client::wire::apps::NewPartBuild;
use narun_client::wire::jobs::Job;
use narun_client::wire::releases::{Build, BuildOptions, NewBuild};
use narun_client::wire::{Hidden, ImageRef};
use narun_core::feature::Feature;
use narun_spec::ServiceSpec;

use crate::apps::advice::for_missing_command;
use crate::console::attach::{self, AttachOptions, End};
use crate::console::escape::one_line;
use crate::console::failure::Failure;
use crate::console::output::note;
use crate::console::words;

/// A build that is still queued after this long is waiting for something.
const EXPLAINED_AFTER: Duration = Duration::from_secs(3);

/// The exit code of a shell that has not found a command.
const EXIT_NOT_FOUND: i32 = 127;

/// What a build gets besides its specification and its folder.
#[derive(Default)]
pub(crate) struct Inputs {
    pub(crate) options: BuildOptions,
    /// For a part with `buildSecrets`, the name of its app.
    pub(crate) app: Option<String>,
    /// The values of these secrets, and their checkout.
    pub(crate) secrets: (BTreeMap<String, Hidden>, Option<String>),
}

impl Inputs {
    pub(crate) fn new(rebuild: bool) -> Self {
        Self { options: BuildOptions { rebuild }, ..Self::default() }
    }
}

/// Returns the result for each platform. `known` has the results that other services share, by platform, and gets the
/// new ones. If one build fails, the others are cancelled.
pub(crate) async fn build(
    client: &Client,
    spec: &ServiceSpec,
    (source, containers): (ImageRef, &[ImageRef]),
    Inputs { options, app, secrets }: &Inputs,
    known: &mut BTreeMap<String, ImageRef>,
) -> Result<Vec<ImageRef>, Failure> {
    let except = known.keys().cloned().collect();
    if options.rebuild && !Feature::SafeDeploys.is_in(&client.version().await?.version) {
        return Err(Failure::failed("the node runs a version of narun without `--rebuild`").hint("upgrade it first"));
    }
    let build = NewBuild { spec: spec.to_yaml(), source, containers: containers.to_vec(), except };
    let builds = match (app, secrets.clone()) {
        (Some(app), (secrets, checkout)) => {
            client.start_part_builds(app, &NewPartBuild { build, secrets, checkout }, *options).await?
        }
        (None, _) => client.start_builds_with(&build, *options).await?,
    };
    for (number, build) in builds.iter().enumerate() {
        if known.contains_key(&build.platform) {
            continue;
        }
        match result(client, spec, build).await {
            Ok(image) => drop(known.insert(build.platform.clone(), image)),
            Err(failure) => {
                for job in builds[number..].iter().filter_map(|build| build.job.as_ref()) {
                    // The first failure is the one to report.
                    let _ = client.cancel_build(&job.job_id).await;
                }
                return Err(failure);
            }
        }
    }
    // A shared result may have the same container image under another name.
    let result = |build: &Build| {
        let built = &known[&build.platform];
        let container = containers.iter().find(|image| (&image.os, &image.arch) == (&built.os, &built.arch));
        container.map_or_else(|| built.clone(), |container| built.inside(container))
    };
    Ok(builds.iter().map(result).collect())
}

async fn result(client: &Client, spec: &ServiceSpec, build: &Build) -> Result<ImageRef, Failure> {
    let what = format!("`{}` for {}", spec.name, build.platform);
    let mut build = build.clone();
    if let Some(Job { job_id, .. }) = build.job.clone() {
        note(format!("building {what} in job {}", words::short(&job_id)));
        let options = AttachOptions { all_to_stderr: true, awaits_end: true, is_log: true, ..AttachOptions::default() };
        let end = tokio::select! {
            end = attach::stay_attached(client.watch_build(&job_id).await?, options) => end?,
            never = explain_wait(client, &job_id) => match never {},
        };
        if matches!(end, End::Interrupted | End::Left) {
            return Err(Failure::failed(format!("the build of {what} was cancelled; nothing was changed")));
        }
        build = client.build(&job_id).await?;
    }
    build.image.ok_or_else(|| {
        let unfound = build.job.as_ref().filter(|job| job.exit_code == Some(EXIT_NOT_FOUND));
        let hint = unfound.and_then(|job| for_missing_command(spec, job.node.as_deref()));
        let how = build.job.map(|job| match (job.error, job.exit_code, job.signal) {
            (Some(error), ..) => one_line(&error).to_string(),
            (_, Some(code), _) => format!("it exited with code {code}"),
            (_, _, Some(signal)) => format!("it was terminated by signal {signal}"),
            _ => format!("its job is {}", job.state),
        });
        let text = format!("the build of {what} failed, and nothing was changed: {}", how.unwrap_or_default());
        hint.into_iter().fold(Failure::failed(text), Failure::hint)
    })
}

/// Says what a build waits for, if it does not start soon.
async fn explain_wait(client: &Client, id: &str) -> Infallible {
    tokio::time::sleep(EXPLAINED_AFTER).await;
    if let Some(what) = client.build(id).await.ok().and_then(|build| build.job?.waits_for) {
        note(format!("the build waits for {}; `narun job list` shows the other jobs", one_line(&what)));
    }
    std::future::pending().await
}
