//! The users of scenarios, who send requests and record the responses.

use std::time::Duration;

use tokio::task::JoinHandle;

use narun_core::refusal::Refusal;
use narun_engine::effect::Response;

use crate::operations::Operation;
use crate::world::World;

pub(crate) type Answer = Result<Response, Refusal>;

/// A user's request timeout.
const PATIENCE: Duration = Duration::from_secs(30);

/// Submits an operation to a running node in the background. The outcome is journaled and returned. A deploy must reach
/// the disks of `acks` nodes.
pub(crate) fn submit(world: &World, host: usize, operation: Operation, acks: u32) -> JoinHandle<Option<Answer>> {
    let (handle, journal, shelf) = (world.handle(host), world.journal.clone(), world.hosts[host].shelf.clone());
    world.trace.record(&format!("n{host}"), &format!("asked to {operation}"), &[]);
    let number = journal.begin(host, operation.write(), &handle.view());
    tokio::spawn(async move {
        if let Operation::Deploy(deployment) = &operation {
            shelf.import(deployment.blob, deployment.size).await;
        }
        let answer = tokio::time::timeout(PATIENCE, handle.request(operation.request(acks))).await.ok();
        journal.end(number, answer.clone());
        answer
    })
}

/// Submits an operation and runs the world until it finishes.
pub(crate) async fn demand(world: &mut World, host: usize, operation: Operation, acks: u32) -> Option<Answer> {
    let answer = submit(world, host, operation, acks);
    world.answer(answer).await
}
