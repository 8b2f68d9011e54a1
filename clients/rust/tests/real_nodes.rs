//! Tests locks on the nodes in `KVSTORE_TEST_NODES`, to which they write. Run them with `--ignored`.

use std::io;
use std::time::Duration;

use kvstore_client::{Client, Error};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

const HOUR: Duration = Duration::from_secs(3600);
/// Such a lease is renewed after 2.2 s, and has another 4.4 s for that on a busy machine.
const SHORT: Duration = Duration::from_secs(10);

fn nodes() -> TestResult<Vec<String>> {
    Ok(std::env::var("KVSTORE_TEST_NODES")?.split(',').map(str::to_owned).collect())
}

/// Returns a client, and a key that no earlier run has used.
fn client_and_key() -> TestResult<(Client, String)> {
    Ok((Client::new(nodes()?)?, format!("rust/{:x}", fastrand::u64(..))))
}

/// Fails a test that would otherwise wait for ever.
async fn soon<T>(future: impl Future<Output = T>) -> TestResult<T> {
    Ok(tokio::time::timeout(Duration::from_secs(60), future).await?)
}

async fn eventually(mut is_met: impl AsyncFnMut() -> Result<bool, Error>) -> TestResult {
    soon(async {
        while !is_met().await? {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    })
    .await?
}

#[derive(Default)]
struct RelayState {
    answered_writes: usize,
    is_open: bool,
}

/// Returns a client whose requests pass through a relay. After the first `passing` writes, that holds the answer
/// to each until it is opened.
async fn client_of_relay(passing: usize) -> TestResult<(Client, watch::Sender<RelayState>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let kv = Client::builder([listener.local_addr()?.to_string()]).timeout(HOUR).build()?;
    let (node, state) = (nodes()?.remove(0), watch::Sender::default());
    let shared = state.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, node.clone(), passing, shared.clone()));
        }
    });
    Ok((kv, state))
}

async fn relay(
    mut client: TcpStream,
    node: String,
    passing: usize,
    state: watch::Sender<RelayState>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let (mut request, mut answer) = ([0; 4096], [0; 4096]);
    let mut is_write = false;
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let length @ 1.. = length? else { return Ok(()) };
                is_write |= request[..length].starts_with(b"POST");
                node.write_all(&request[..length]).await?;
            }
            length = node.read(&mut answer) => {
                let length @ 1.. = length? else { return Ok(()) };
                if std::mem::take(&mut is_write) && !lets_pass(passing, &state).await {
                    return Ok(());
                }
                client.write_all(&answer[..length]).await?;
            }
        }
    }
}

async fn lets_pass(passing: usize, state: &watch::Sender<RelayState>) -> bool {
    state.send_modify(|state| state.answered_writes += 1);
    state.subscribe().wait_for(|state| state.answered_writes <= passing || state.is_open).await.is_ok()
}

async fn await_writes(relay: &watch::Sender<RelayState>, count: usize) -> TestResult {
    soon(relay.subscribe().wait_for(|state| state.answered_writes >= count)).await??;
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_term_ends_when_it_is_dropped_or_its_client_is_closed() -> TestResult {
    let (kv, key) = client_and_key()?;
    assert_eq!(kv.leader(&key).await?, None);
    let first = kv.campaign(&key, "host a", HOUR).await?;
    assert_eq!(kv.leader(&key).await?.as_deref(), Some("host a"));
    assert!(kv.try_lock(&key, HOUR).await?.is_none());
    drop(first);
    let second = soon(kv.campaign(&key, "host a", HOUR)).await??;
    kv.close();
    assert!(matches!(soon(second.lost()).await?, Error::LeaseLost { .. }));
    assert!(matches!(second.release().await, Err(Error::LeaseLost { .. })));
    assert!(kv.try_lock(&key, HOUR).await?.is_some());
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_lease_ends_while_no_renewal_is_answered() -> TestResult {
    let (relayed, _relay) = client_of_relay(1).await?;
    let lease = relayed.lock(client_and_key()?.1, SHORT).await?;
    assert!(soon(lease.lost()).await?.to_string().contains("not renewed in time"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_waiter_that_is_dropped_during_its_write_leaves_the_key_free() -> TestResult {
    let (relayed, relay) = client_of_relay(0).await?;
    let (kv, key) = client_and_key()?;
    tokio::select! {
        result = relayed.lock(&key, HOUR) => panic!("got {result:?}"),
        written = await_writes(&relay, 1) => written?,
    }
    assert!(kv.get(&key).await?.is_some());
    relay.send_modify(|state| state.is_open = true);
    eventually(async || Ok(kv.get(&key).await?.is_none())).await
}
