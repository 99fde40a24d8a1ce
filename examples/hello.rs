//! The web server that `scripts/local-cluster.sh demo` deploys. Each instance listens on `PORT` plus its index.

use std::env::var;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

fn main() -> Result<(), Box<dyn Error>> {
    let port = var("PORT")?.parse::<u16>()? + var("NARUN_REPLICA_INDEX")?.parse::<u16>()?;
    let page = format!("Hello from {} on {}\n", var("NARUN_INSTANCE_ID")?, var("NARUN_NODE_ID")?);
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    writeln!(io::stdout(), "serving at http://127.0.0.1:{port}/")?;
    for client in listener.incoming().flatten() {
        let page = page.clone();
        std::thread::spawn(move || respond(&client, &page));
    }
    Ok(())
}

fn respond(mut client: &TcpStream, page: &str) -> io::Result<()> {
    for line in BufReader::new(client).lines() {
        if line?.is_empty() {
            break;
        }
    }
    write!(client, "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{page}", page.len())
}
