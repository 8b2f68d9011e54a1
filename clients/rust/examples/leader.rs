//! Elects one leader among the running copies of this program. If the leader dies, another takes over.
//!
//! ```text
//! cargo run --example leader -- localhost:8081,localhost:8082,localhost:8083
//! ```

use std::convert::Infallible;
use std::process::ExitCode;
use std::time::Duration;

use kvstore_client::{Client, Error, Lease};

/// Stands for the leader's work. A leader that is paused can overrun its term, so it should add `term.guard()` to its
/// transactions, and send the token with whatever it writes elsewhere.
async fn lead(term: &Lease) -> Infallible {
    println!("leading {}", term.token());
    std::future::pending().await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Error> {
    let Some(nodes) = std::env::args().nth(1) else {
        eprintln!("usage: leader NODE,NODE,..");
        return Ok(ExitCode::from(2));
    };
    let kv = Client::new(nodes.split(','))?;
    let name = format!("process {}", std::process::id());
    loop {
        println!("following");
        let term = kv.campaign("leader", &name, Duration::from_secs(5)).await?;
        tokio::select! {
            error = term.lost() => eprintln!("{error}"),
            never = lead(&term) => match never {},
        }
    }
}
