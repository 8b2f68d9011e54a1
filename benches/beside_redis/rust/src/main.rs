//! Prints the CPU time of this process for a call of our Rust client and of redis-rs. `../run.sh` starts it.

use std::time::Duration;

use kvstore_client::Client;
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, TlsCertificates};
use rustix::time::{ClockId, clock_gettime};

type Fallible<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The clients take turns, so that a busy machine slows both alike.
const TURNS: usize = 15;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Fallible {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (transport, (ours, mut theirs)) = match &arguments[..] {
        [node, valkey] => ("plain", connect(node, valkey).await?),
        [node, valkey, ca_file] => ("TLS", connect_with_tls(node, valkey, std::fs::read(ca_file)?).await?),
        _ => return Err("usage: beside-redis NODE VALKEY [CA_FILE]".into()),
    };
    for (bytes, calls) in [(100, 500), (100_000, 40)] {
        let (key, value) = (format!("bench/{bytes}"), vec![b'v'; bytes]);
        let our_put = async || Ok(ours.put(&key, &value).await.map(drop)?);
        let their_put = async || Ok(theirs.set(&key, &value).await?);
        compare(&format!("{transport} | put | {bytes}"), calls, our_put, their_put).await?;
        let our_get = async || Ok(ours.get(&key).await.map(drop)?);
        let their_get = async || Ok(theirs.get::<_, Vec<u8>>(&key).await.map(drop)?);
        compare(&format!("{transport} | get | {bytes}"), calls, our_get, their_get).await?;
    }
    Ok(())
}

async fn connect(node: &str, valkey: &str) -> Fallible<(Client, MultiplexedConnection)> {
    let theirs = redis::Client::open(format!("redis://{valkey}"))?;
    Ok((Client::new([node])?, theirs.get_multiplexed_async_connection().await?))
}

async fn connect_with_tls(node: &str, valkey: &str, ca: Vec<u8>) -> Fallible<(Client, MultiplexedConnection)> {
    let ours = Client::builder([format!("https://{node}")]).ca_pem(ca.clone()).build()?;
    let certificates = TlsCertificates { client_tls: None, root_cert: Some(ca) };
    let theirs = redis::Client::build_with_tls(format!("rediss://{valkey}"), certificates)?;
    Ok((ours, theirs.get_multiplexed_async_connection().await?))
}

async fn compare(
    name: &str,
    calls: u32,
    mut ours: impl AsyncFnMut() -> Fallible,
    mut theirs: impl AsyncFnMut() -> Fallible,
) -> Fallible {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..TURNS {
        times[0].push(time_per_call(&mut ours, calls).await?);
        times[1].push(time_per_call(&mut theirs, calls).await?);
    }
    let [our, their] = times.map(|mut times| times.select_nth_unstable(TURNS / 2).1.as_secs_f64() * 1e6);
    println!("| Rust | {name} | {our:.1} | {their:.1} | {:.2} |", our / their);
    Ok(())
}

async fn time_per_call(call: &mut impl AsyncFnMut() -> Fallible, calls: u32) -> Fallible<Duration> {
    let before = clock_gettime(ClockId::ProcessCPUTime);
    for _ in 0..calls {
        call().await?;
    }
    Ok(Duration::try_from(clock_gettime(ClockId::ProcessCPUTime) - before)? / calls)
}
