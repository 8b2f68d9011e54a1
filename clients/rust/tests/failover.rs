//! Tests how the client treats frozen nodes and gateways, with servers that stand in for them.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryStreamExt};
use kvstore_client::{Client, Condition, Error, Event};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns the response to a request line, or `None` to leave it unanswered.
type Script = fn(&str) -> Option<String>;

/// A server that records its requests. They must have no body.
struct Stub {
    address: String,
    script: Arc<Mutex<Script>>,
    log: watch::Sender<Log>,
}

#[derive(Default)]
struct Log {
    connections: usize,
    requests: Vec<String>,
}

impl Log {
    fn count(&self, path: &str) -> usize {
        self.requests.iter().filter(|line| line.contains(path)).count()
    }
}

impl Stub {
    async fn start(script: Script) -> TestResult<Stub> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let stub = Stub { address, script: Arc::new(Mutex::new(script)), log: watch::Sender::default() };
        let (script, log) = (Arc::clone(&stub.script), stub.log.clone());
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                log.send_modify(|log| log.connections += 1);
                tokio::spawn(serve(socket, Arc::clone(&script), log.clone()));
            }
        });
        Ok(stub)
    }

    fn set_script(&self, script: Script) {
        *self.script.lock().expect("no script panics") = script;
    }

    fn count(&self, path: &str) -> usize {
        self.log.borrow().count(path)
    }

    async fn wait_until(&self, is_met: impl FnMut(&Log) -> bool) -> TestResult {
        soon(self.log.subscribe().wait_for(is_met)).await??;
        Ok(())
    }
}

async fn serve(socket: TcpStream, script: Arc<Mutex<Script>>, log: watch::Sender<Log>) -> io::Result<()> {
    let mut lines = BufReader::new(socket).lines();
    while let Some(request) = lines.next_line().await? {
        while lines.next_line().await?.is_some_and(|field| !field.is_empty()) {}
        let response = script.lock().expect("no script panics")(&request);
        log.send_modify(|log| log.requests.push(request));
        lines.get_mut().write_all(response.unwrap_or_default().as_bytes()).await?;
    }
    Ok(())
}

fn response(status_and_fields: &str, body: &str) -> Option<String> {
    Some(format!("HTTP/1.1 {status_and_fields}\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
}

fn healthy(_: &str) -> Option<String> {
    response("200 OK\r\nX-KV-Version: 1", "{\"state\":\"end\"}\n")
}

fn frozen(_: &str) -> Option<String> {
    None
}

/// Fails a test that would otherwise wait for ever.
async fn soon<T>(future: impl Future<Output = T>) -> TestResult<T> {
    Ok(tokio::time::timeout(Duration::from_secs(60), future).await?)
}

/// Returns a client that prefers the nodes in this order, and whose calls never time out.
fn client(stubs: &[&Stub]) -> TestResult<Client> {
    let kv = Client::builder([&stubs[0].address]).timeout(Duration::MAX).build()?;
    for count in 1..=stubs.len() {
        kv.set_nodes(stubs[..count].iter().map(|stub| &stub.address))?;
    }
    Ok(kv)
}

#[tokio::test]
async fn a_new_client_passes_over_frozen_nodes() -> TestResult {
    let stubs = [&Stub::start(frozen).await?, &Stub::start(frozen).await?, &Stub::start(healthy).await?];
    assert!(soon(client(&stubs)?.get("a")).await??.is_some());
    assert!(matches!(client(&stubs)?.watch("").stream().try_next().await?, Some(Event::StateEnd)));
    let kv = client(&stubs)?;
    soon(try_join_all((0..200).map(|_| kv.delete("a").into_future()))).await??;
    assert_eq!(stubs.map(|stub| stub.count("/delete")), [0, 0, 200]);
    Ok(())
}

#[tokio::test]
async fn calls_at_a_frozen_node_hold_up_no_others() -> TestResult {
    // The limits of all requests, and of the conditional writes of one key.
    for (limit, is_conditional) in [(64, false), (8, true)] {
        let (first, second) = (Stub::start(frozen).await?, Stub::start(healthy).await?);
        let kv = client(&[&first])?.with_receipts(false);
        let write = || if is_conditional { kv.delete("a").condition(Condition::Present) } else { kv.delete("a") };
        for _ in 0..limit {
            tokio::spawn(write().into_future());
        }
        first.wait_until(|log| log.count("/delete") == limit).await?;
        kv.set_nodes([&first.address, &second.address])?;
        soon(write().into_future()).await??;
        assert_eq!([first.count("/delete"), second.count("/delete")], [limit, 1]);
    }
    Ok(())
}

#[tokio::test]
async fn calls_at_a_frozen_node_do_not_count_towards_max_calls() -> TestResult {
    let (first, second) = (Stub::start(frozen).await?, Stub::start(healthy).await?);
    let kv = Client::builder([&first.address]).timeout(Duration::MAX).max_calls(1).build()?;
    let stuck = tokio::spawn(kv.delete("a").into_future());
    first.wait_until(|log| log.count("/delete") == 1).await?;
    kv.set_nodes([&first.address, &second.address])?;
    // The first call counts until it is overdue.
    soon(async {
        while kv.delete("a").await.is_err() {
            tokio::task::yield_now().await;
        }
    })
    .await?;
    assert!(!stuck.is_finished());
    assert_eq!([first.count("/delete"), second.count("/delete")], [1, 1]);
    Ok(())
}

#[tokio::test]
async fn a_node_stays_overdue_after_its_read_has_lost() -> TestResult {
    let (first, second) = (Stub::start(healthy).await?, Stub::start(healthy).await?);
    let kv = client(&[&first])?;
    kv.delete("a").await?;
    kv.set_nodes([&first.address, &second.address])?;
    first.set_script(frozen);
    soon(kv.get("a")).await??;
    // Even a node that refuses is preferred to one that is overdue.
    second.set_script(|_| response("429 Too Many Requests", ""));
    let refused = soon(kv.with_retry_for(Duration::from_millis(100)).delete("a").into_future()).await?;
    assert!(matches!(refused, Err(Error::Unavailable { .. })));
    assert_eq!(first.count("/delete"), 1);

    first.set_script(healthy);
    kv.delete("a").await?;
    assert_eq!(first.count("/delete"), 2);
    Ok(())
}

#[tokio::test]
async fn a_read_leaves_a_node_that_falls_silent_within_its_response() -> TestResult {
    let cut = Stub::start(|_| Some("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut".to_owned())).await?;
    let kv = client(&[&cut, &Stub::start(healthy).await?])?;
    assert!(soon(kv.get("a")).await??.is_some());
    Ok(())
}

#[tokio::test]
async fn a_connection_whose_caller_has_left_joins_the_pool() -> TestResult {
    let stub = Stub::start(healthy).await?;
    let kv = client(&[&stub])?;
    assert!(kv.get("a").now_or_never().is_none());
    stub.wait_until(|log| log.connections == 1).await?;
    // The client may see that its connection is open one turn after the server does.
    tokio::task::yield_now().await;
    kv.get("a").await?;
    assert_eq!((stub.log.borrow().connections, stub.count("/")), (1, 1));
    Ok(())
}

#[tokio::test]
async fn a_caller_who_resets_a_new_connection_leaves_a_spare_one() -> TestResult {
    let stub = Stub::start(frozen).await?;
    let kv = client(&[&stub])?;
    tokio::select! {
        result = kv.get("a") => panic!("got {result:?}"),
        sent = stub.wait_until(|log| log.count("/get") == 1) => sent?,
    }
    stub.wait_until(|log| log.connections == 2).await?;
    tokio::task::yield_now().await;
    stub.set_script(healthy);
    kv.get("a").await?;
    assert_eq!(stub.log.borrow().connections, 2);
    Ok(())
}

#[tokio::test]
async fn a_failure_does_not_win_a_hedge() -> TestResult {
    let failures: [Script; 3] = [
        |_| response("404 Not Found", "no such route"),
        |_| response("401 Unauthorized", r#"{"error":"wrong_token"}"#),
        |_| response("503 Unavailable", r#"{"error":"overloaded"}"#),
    ];
    for failure in failures {
        // The third node is asked only if the call has outlasted the failure of the second.
        let stubs = [&Stub::start(frozen).await?, &Stub::start(failure).await?, &Stub::start(healthy).await?];
        assert!(soon(client(&stubs)?.with_retry_for(Duration::ZERO).get("a")).await??.is_some());
        assert_eq!(stubs.map(|stub| stub.count("/get")), [1, 1, 1]);
    }
    Ok(())
}

#[tokio::test]
async fn a_node_that_was_unavailable_gets_a_further_hedge_and_a_missing_key_wins() -> TestResult {
    let second = Stub::start(|_| response("503 Unavailable", "")).await?;
    let kv = client(&[&Stub::start(frozen).await?, &second])?;
    let read = tokio::spawn(async move { kv.get("a").await });
    second.wait_until(|log| log.count("/get") > 0).await?;
    second.set_script(|_| response("404 Not Found", r#"{"error":"not_found"}"#));
    assert_eq!(soon(read).await???, None);
    Ok(())
}

#[tokio::test]
async fn one_timeout_leaves_the_other_connections_open() -> TestResult {
    let stub = Stub::start(|line| healthy(line).filter(|_| !line.contains("held"))).await?;
    let kv = client(&[&stub])?;
    tokio::try_join!(kv.get("a"), kv.get("a"))?;
    let held = kv.with_timeout(Duration::from_millis(10)).delete("held").await;
    assert!(matches!(held, Err(Error::UnknownOutcome { .. })));
    kv.get("a").await?;
    assert_eq!(stub.log.borrow().connections, 2);
    Ok(())
}

#[tokio::test]
async fn after_a_5xx_a_write_is_repeated_only_if_a_node_has_refused_it() -> TestResult {
    let cases: [(Script, bool); 7] = [
        (|_| response("504 Gateway Timeout", r#"{"error":"Gateway Timeout"}"#), false),
        (|_| response("503 Unavailable", r#"{"error":"no healthy upstream"}"#), false),
        (|_| response("500 Error", r#"{"error":"Internal Server Error"}"#), false),
        // A proxy has removed the request's `Accept` header.
        (|_| response("503 Unavailable\r\nServer: kvstore", "it may have been stored; outcome: unknown"), false),
        (|_| response("503 Unavailable\r\nServer: kvstore", "too many connections"), true),
        (|_| response("503 Unavailable\r\nServer: kvstore", r#"{"error":"Service Unavailable"}"#), false),
        (|_| response("503 Unavailable", r#"{"error":"stopping","outcome":"not_applied"}"#), true),
    ];
    for (script, is_repeated) in cases {
        let stub = Stub::start(script).await?;
        let write = tokio::spawn(client(&[&stub])?.delete("a").into_future());
        stub.wait_until(|log| log.count("/delete") > 0).await?;
        stub.set_script(healthy);
        let result = write.await?;
        assert_eq!(result.is_ok(), is_repeated, "{:?}", script(""));
        assert!(matches!(result, Ok(()) | Err(Error::UnknownOutcome { .. })));
    }
    Ok(())
}

#[tokio::test]
async fn an_interim_response_is_read_past() -> TestResult {
    let hinted = |line: &str| response("103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nX-KV-Version: 1", line);
    let kv = client(&[&Stub::start(hinted).await?])?;
    for key in ["first", "second"] {
        assert!(kv.get(key).await?.unwrap().text()?.contains(key));
    }
    Ok(())
}
