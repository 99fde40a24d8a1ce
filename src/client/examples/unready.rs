//! Prints the instances that are not running: `cargo run -p narun-client --example unready DATA_DIR/narun.sock`.

use std::error::Error;
use std::io::{self, Write};
use std::time::Duration;

use narun_client::Client;
use narun_client::wire::states::InstanceState;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let socket = std::env::args_os().nth(1).ok_or("expected the path of a node's socket")?;
    let client = Client::new(socket, Duration::from_secs(10));
    for service in client.services().await? {
        for instance in service.instances.iter().filter(|instance| instance.state != InstanceState::Running) {
            writeln!(io::stdout(), "{} on {}: {}", instance.instance, instance.node, instance.state)?;
        }
    }
    Ok(())
}
