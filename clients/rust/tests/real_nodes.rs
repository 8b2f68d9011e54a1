//! Tests locks and mirrors on the nodes in `KVSTORE_TEST_NODES`, to which they write. Run them with `--ignored`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvstore_client::{Client, Error, Item, Lease};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};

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

async fn await_renewal(kv: &Client, key: &str, lease: &Lease) -> TestResult {
    eventually(async || Ok(kv.get(key).await?.is_some_and(|row| row.version != lease.token()))).await
}

/// What a relay does with the node's answer to a write.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Pass,
    /// The connection is closed instead.
    Lose,
    /// The answer waits until the relay is opened.
    Hold,
}

#[derive(Default)]
struct RelayState {
    answered_writes: usize,
    is_open: bool,
}

/// Returns a client whose requests pass through a relay. `fate` gets the number of each write, counted from 1.
async fn client_of_relay(fate: fn(usize) -> Fate) -> TestResult<(Client, watch::Sender<RelayState>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let kv = Client::builder([listener.local_addr()?.to_string()]).timeout(HOUR).build()?;
    let (node, state) = (nodes()?.remove(0), watch::Sender::default());
    let shared = state.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, node.clone(), fate, shared.clone()));
        }
    });
    Ok((kv, state))
}

async fn relay(
    mut client: TcpStream,
    node: String,
    fate: fn(usize) -> Fate,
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
                if std::mem::take(&mut is_write) && !lets_pass(fate, &state).await {
                    return Ok(());
                }
                client.write_all(&answer[..length]).await?;
            }
        }
    }
}

async fn lets_pass(fate: fn(usize) -> Fate, state: &watch::Sender<RelayState>) -> bool {
    state.send_modify(|state| state.answered_writes += 1);
    let fate = fate(state.borrow().answered_writes);
    fate == Fate::Pass || fate == Fate::Hold && state.subscribe().wait_for(|state| state.is_open).await.is_ok()
}

async fn await_writes(relay: &watch::Sender<RelayState>, count: usize) -> TestResult {
    soon(relay.subscribe().wait_for(|state| state.answered_writes >= count)).await??;
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn holders_take_turns_and_their_tokens_increase() -> TestResult {
    let (kv, key) = client_and_key()?;
    let last_token = Arc::new(Mutex::new(String::new()));
    let holders = (0..12).map(|_| {
        let (kv, key, last_token) = (kv.clone(), key.clone(), Arc::clone(&last_token));
        tokio::spawn(async move {
            let lease = kv.lock(&key, HOUR).await?;
            let mut last_token = last_token.try_lock().expect("no other holder");
            assert!(lease.token() > last_token.as_str());
            *last_token = kv.get(&key).await?.expect("the key is held").version;
            assert_eq!(lease.token(), *last_token);
            drop(last_token);
            lease.release().await
        })
    });
    Ok(soon(try_join_all(holders)).await??.into_iter().collect::<Result<(), _>>()?)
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
async fn a_waiter_gets_the_lock_of_a_holder_that_has_died() -> TestResult {
    let (kv, key) = client_and_key()?;
    kv.put(&key, "dead").ttl(Duration::from_millis(300)).await?;
    Ok(soon(kv.lock(&key, HOUR)).await??.release().await?)
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_guard_holds_for_one_whole_term() -> TestResult {
    let (kv, key) = client_and_key()?;
    let write = |guard| kv.transaction([guard, Item::incr(format!("{key}/count"), 1)]);
    let first = kv.lock(&key, SHORT).await?;
    let guard = first.guard();
    await_renewal(&kv, &key, &first).await?;
    write(guard.clone()).await?;
    first.release().await?;
    assert!(matches!(write(guard.clone()).await, Err(Error::ConditionFailed { .. })));

    let second = kv.lock(&key, HOUR).await?;
    assert!(matches!(write(guard).await, Err(Error::ConditionFailed { .. })));
    write(second.guard()).await?;
    assert!(matches!(kv.batch([Item::delete(&key).if_value("")]).await, Err(Error::InvalidArgument { .. })));
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn lost_answers_neither_lock_out_the_holder_nor_end_its_lease_nor_fail_its_release() -> TestResult {
    // Writes 1 and 2 take the key, 3 to 5 are the first renewal, 6 is the second, and 7 is the deletion.
    let (relayed, relay) = client_of_relay(|n| if [1, 3, 7].contains(&n) { Fate::Lose } else { Fate::Pass }).await?;
    let (kv, key) = client_and_key()?;
    let lease = soon(relayed.with_receipts(false).lock(&key, SHORT)).await??;
    await_writes(&relay, 6).await?;
    lease.release().await?;
    assert_eq!(kv.get(&key).await?, None);
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_lease_outlasts_a_renewal_that_is_never_answered() -> TestResult {
    // Writes 2 to 4 are the first renewal, and 5 is the second.
    let (relayed, relay) = client_of_relay(|n| if n == 2 { Fate::Hold } else { Fate::Pass }).await?;
    let lease = relayed.lock(client_and_key()?.1, SHORT).await?;
    await_writes(&relay, 5).await?;
    Ok(lease.release().await?)
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_lease_ends_while_no_renewal_is_answered() -> TestResult {
    let (relayed, _relay) = client_of_relay(|n| if n == 1 { Fate::Pass } else { Fate::Hold }).await?;
    let lease = relayed.lock(client_and_key()?.1, SHORT).await?;
    assert!(soon(lease.lost()).await?.to_string().contains("not renewed in time"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_lease_ends_when_somebody_else_writes_its_key() -> TestResult {
    let (kv, key) = client_and_key()?;
    let lease = kv.lock(&key, SHORT).await?;
    kv.put(&key, "other").await?;
    assert!(soon(lease.lost()).await?.to_string().contains("somebody else"));
    assert!(matches!(lease.release().await, Err(Error::LeaseLost { .. })));
    assert_eq!(kv.leader(&key).await?.as_deref(), Some("other"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_waiter_that_is_dropped_during_its_write_leaves_the_key_free() -> TestResult {
    let (relayed, relay) = client_of_relay(|_| Fate::Hold).await?;
    let (kv, key) = client_and_key()?;
    tokio::select! {
        result = relayed.lock(&key, HOUR) => panic!("got {result:?}"),
        written = await_writes(&relay, 1) => written?,
    }
    assert!(kv.get(&key).await?.is_some());
    relay.send_modify(|state| state.is_open = true);
    eventually(async || Ok(kv.get(&key).await?.is_none())).await
}

#[tokio::test]
#[ignore = "needs nodes"]
async fn a_mirror_follows_its_prefix_until_its_client_is_closed() -> TestResult {
    let (kv, prefix) = client_and_key()?;
    let [a, b] = ["a", "b"].map(|name| format!("{prefix}/{name}"));
    kv.put(&a, "1").await?;
    let mirror = soon(kv.mirror(&prefix)).await??;
    assert_eq!(mirror.get(&a), kv.get(&a).await?);
    kv.batch([Item::delete(&a), Item::put(&b, "2")]).await?;
    eventually(async || Ok(mirror.rows().keys().eq([&b]))).await?;
    assert!(mirror.error().is_none() && mirror.age() < HOUR);
    kv.close();
    eventually(async || Ok(mirror.error().is_some())).await?;
    assert!(mirror.get(&b).is_some());
    Ok(())
}
