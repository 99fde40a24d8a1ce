//! A program that was written for the crate `narun-client` of 0.13.0. If it no longer compiles, fix the client.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};

use narun_client::wire::access::NewToken;
use narun_client::wire::jobs::{Jobs, NewJob};
use narun_client::wire::states::{InstanceState, JobState, WaitOutcome, WorkflowRunState};
use narun_client::wire::workflows::{NewWorkflow, RunWorkflow, WorkflowWait};
use narun_client::wire::{Deploy, ImageRef, LogEvent, Logs, Scale, WaitFor};
use narun_client::{Client, ClientError, Page, Remote};
use narun_crdt::access::Bearer;

use crate::cluster::{Cluster, WAIT_MAX};

const TIMEOUT_MS: u64 = WAIT_MAX.as_millis() as u64;

async fn program(socket: &Path, url: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::new(socket, Duration::from_millis(TIMEOUT_MS));
    assert_eq!(client.version().await?.api, 1);

    let script = futures::stream::iter([Ok("#!/bin/sh\necho started\nexec sleep 600\n".into())]);
    let blob = client.upload(script.boxed()).await?;
    let (os, arch, file_name) = ("any".to_owned(), "any".to_owned(), "web".to_owned());
    let deploy = Deploy {
        spec: "{name: web, tag: v1}".to_owned(),
        images: vec![ImageRef {
            os,
            arch,
            hash: blob.hash,
            size: blob.size,
            file_name,
            release: None,
            container: None,
        }],
        acks: 1,
        timeout_ms: TIMEOUT_MS,
        dry_run: false,
        first_lines: BTreeMap::new(),
        files: Vec::new(),
        stopped: false,
        create: true,
        given: None,
    };
    client.deploy(&deploy).await?;
    let revised = client.scale("web", &Scale { replicas: 2, node: None }).await?;
    let waited =
        client.wait("web", &WaitFor { revision: revised.revision, id: revised.id, timeout_ms: TIMEOUT_MS }).await?;
    assert_eq!((waited.outcome, waited.ready), (WaitOutcome::Done, 2));
    let mut logs = client.logs(&Logs { app: Some("web".to_owned()), follow: true, ..Logs::default() }).await?;
    while !matches!(logs.try_next().await?.ok_or("no output")?, LogEvent::Line(line) if line.message == "started") {}

    let spec = "{name: fails, tag: v1, runMode: job, command: /bin/sh, args: [-c, exit 7]}".to_owned();
    let submitted = client.submit_job(&NewJob { spec, ..NewJob::default() }).await?;
    let mut wanted = Jobs::default();
    while client.job(&submitted.job_id).await?.state != JobState::Failed {
        let Page { changed, .. } = client.jobs(&wanted).await?;
        wanted = Jobs { changed_after: Some(changed), timeout_ms: 200, ..Jobs::default() };
    }
    assert_eq!(client.job(&submitted.job_id).await?.exit_code, Some(7));

    let spec = "{name: ci, steps: [{run: 'true'}]}".to_owned();
    client.deploy_workflow(&NewWorkflow { spec, ..NewWorkflow::default() }).await?;
    let begun = client.run_workflow("ci", &RunWorkflow { inputs: BTreeMap::new(), request_id: None }).await?;
    let mut run = client.workflow_run(&begun.run_id).await?;
    while run.state != WorkflowRunState::Succeeded {
        run = client
            .wait_for_workflow_run(&run.run_id, &WorkflowWait { since: run.changed, timeout_ms: TIMEOUT_MS })
            .await?;
    }

    let (holder, role) = ("reader".to_owned(), "read".to_owned());
    let new = NewToken { holder, role, run_as: Vec::new(), scope: Vec::new(), allow: Vec::new(), ttl_seconds: 600 };
    let token: Bearer = client.create_token(&new).await?.token.parse()?;
    let reader = Client::remote(Remote::new(url, token)?, WAIT_MAX);
    let services = reader.services().await?;
    assert!(services[0].instances.iter().all(|instance| instance.state == InstanceState::Running));
    assert!(
        matches!(reader.delete("web", false).await, Err(ClientError::Refused(words)) if words.code == "not_allowed")
    );
    assert!(reader.service("none").await.is_err_and(|error| error.is_not_found()));
    assert!(client.delete("web", false).await?.existed);
    Ok(())
}

#[test]
fn a_program_for_the_client_of_0_13_0_works() {
    let mut cluster = Cluster::start(1);
    let url = cluster[0].answer_at("127.0.0.1:0");
    let socket = cluster[0].data_dir().join("narun.sock");
    let bounded = async { tokio::time::timeout(3 * WAIT_MAX, program(&socket, &url)).await };
    tokio::runtime::Runtime::new().unwrap().block_on(bounded).expect("the program to finish").unwrap();
}
