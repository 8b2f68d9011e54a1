//! Tests what only the Rust client has, with sockets that stand in for nodes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::mpsc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use kvstore_client::{Client, Condition, Error, Event, Item};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nX-KV-Version: 1\r\nContent-Length: 3\r\n\r\n[7]";

async fn listen() -> TestResult<(TcpListener, String)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    Ok((listener, address))
}

async fn receive(listener: &TcpListener) -> TestResult<TcpStream> {
    Ok(receive_head(listener).await?.0)
}

/// Accepts a connection, and reads the head of a request.
async fn receive_head(listener: &TcpListener) -> TestResult<(TcpStream, String)> {
    let (mut socket, _) = tokio::time::timeout(Duration::from_secs(60), listener.accept()).await??;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await?);
    }
    Ok((socket, String::from_utf8(head)?))
}

#[tokio::test]
async fn a_dropped_write_is_reset_and_the_next_call_avoids_its_node() -> TestResult {
    let (first, first_address) = listen().await?;
    let (second, second_address) = listen().await?;
    let kv = Client::builder([&first_address]).max_calls(1).build()?;
    let write = tokio::spawn(kv.delete("a").into_future());
    let mut frozen = receive(&first).await?;
    kv.set_nodes([first_address, second_address])?;
    assert!(kv.get("a").await.unwrap_err().to_string().contains("max_calls"));
    write.abort();
    assert_eq!(frozen.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);

    let write = tokio::spawn(kv.delete("a").into_future());
    for _probe_and_write in 0..2 {
        receive(&second).await?.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n").await?;
    }
    Ok(write.await??)
}

async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_call_that_has_spent_most_of_the_callers_deadline_in_a_queue_waits_until_it_has_outlasted_it() -> TestResult {
    let (listener, address) = listen().await?;
    let kv = Client::builder([address]).timeout(Duration::MAX).build()?.with_receipts(false);
    let write = || kv.delete("a").condition(Condition::Present).into_future();
    let mut first = Vec::new();
    for _ in 0..8 {
        first.push((tokio::spawn(write()), receive(&listener).await?));
    }
    let mut impatient = write();
    assert!((&mut impatient).now_or_never().is_none());
    skip(1000).await;
    drop(impatient);
    let mut late = write();
    assert!((&mut late).now_or_never().is_none());
    skip(600).await;

    // One turn becomes free. If the late call took it, the fresh one would get none.
    let (call, mut socket) = first.remove(0);
    socket.write_all(OK).await?;
    call.await??;
    drop(socket);
    assert!((&mut late).now_or_never().is_none());
    let fresh = tokio::spawn(write());
    receive(&listener).await?.write_all(OK).await?;
    fresh.await??;

    skip(700).await;
    let late = tokio::spawn(late);
    receive(&listener).await?.write_all(OK).await?;
    Ok(late.await??)
}

#[tokio::test]
async fn calls_that_wait_for_the_budget_leave_room_for_others() -> TestResult {
    // A socket that does not listen refuses connections.
    let down = TcpSocket::new_v4()?;
    down.bind("127.0.0.1:0".parse()?)?;
    let kv = Client::builder([down.local_addr()?.to_string()]).max_calls(200).retry_for(Duration::MAX).build()?;
    let writes: FuturesUnordered<_> = (0..200).map(|_| kv.delete("a").into_future()).collect();
    let ended = tokio::time::timeout(Duration::from_secs(60), writes.take(100).collect::<Vec<_>>()).await?;
    assert!(ended.iter().all(|result| matches!(result, Err(Error::Unavailable { .. }))));
    Ok(())
}

#[tokio::test]
async fn a_write_avoids_a_connection_that_the_node_has_just_closed() -> TestResult {
    let (listener, address) = listen().await?;
    let kv = Client::new([address])?;
    for _ in 0..2 {
        let write = tokio::spawn(kv.delete("a").into_future());
        let mut socket = receive(&listener).await?;
        socket.write_all(OK).await?;
        write.await??;
    }
    Ok(())
}

#[test]
fn a_second_runtime_gets_its_answers_while_the_first_is_idle() -> TestResult {
    let new_runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtimes = [new_runtime()?, new_runtime()?];
    let server = tokio::runtime::Runtime::new()?;
    let (listener, address) = server.block_on(listen())?;
    server.spawn(async move {
        let mut open_sockets = Vec::new();
        loop {
            let mut socket = receive(&listener).await.unwrap();
            socket.write_all(OK).await.unwrap();
            open_sockets.push(socket);
        }
    });
    let kv = Client::new([address])?;
    for runtime in &runtimes {
        runtime.block_on(kv.delete("a").into_future())?;
    }
    Ok(())
}

#[tokio::test]
async fn a_truncated_value_is_read_again() -> TestResult {
    let (listener, address) = listen().await?;
    let kv = Client::builder([address]).timeout(Duration::MAX).retry_for(Duration::MAX).build()?;
    let read = tokio::spawn(async move { kv.get("a").await });
    receive(&listener).await?.write_all(&OK[..OK.len() - 1]).await?;
    receive(&listener).await?.write_all(OK).await?;
    let row = read.await??.unwrap();
    assert_eq!(row.json::<Vec<u8>>()?, [7]);
    assert!(matches!(row.json::<bool>(), Err(Error::Decode { .. })));
    Ok(())
}

#[tokio::test]
async fn a_watch_loses_nothing_if_a_wait_for_it_is_dropped() -> TestResult {
    let (listener, address) = listen().await?;
    let mut events = Client::new([address])?.watch("").stream();
    let mut socket = tokio::select! {
        socket = receive(&listener) => socket?,
        event = events.try_next() => panic!("{event:?}"),
    };
    socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n{\"state\":\"end\"}\n{\"key\":\"a\",").await?;
    assert!(matches!(events.try_next().await?, Some(Event::StateEnd)));
    assert!(events.try_next().now_or_never().is_none());
    socket.write_all(b"\"deleted\":true}\n").await?;
    drop(socket);
    assert!(matches!(events.try_next().await?, Some(Event::Delete { key, .. }) if key == "a"));
    assert!(matches!(events.try_next().await?, Some(Event::Interrupted(_))));
    Ok(())
}

#[tokio::test]
async fn wrong_arguments_are_errors() -> TestResult {
    let (_listener, address) = listen().await?;
    let kv = Client::new([&address])?;
    for error in [
        kv.put_json("a", &BTreeMap::from([((1, 2), 3)])).await.err(),
        kv.delete("a").idempotency_key("two\nlines").await.err(),
        kv.batch([Item::get("a")]).await.err(),
        kv.batch([Item::incr("a", 1)]).await.err(),
        kv.batch([Item::delete("a").condition(Condition::Present)]).await.err(),
        kv.batch([Item::delete("a").if_value("")]).await.err(),
        kv.at("").get("a").await.err(),
        kv.with_timeout(Duration::ZERO).delete("a").await.err(),
        Client::new([""; 0]).err(),
        Client::builder([&address]).timeout(Duration::ZERO).build().err(),
        Client::builder([&address]).ca_pem("").build().err(),
        Client::builder([format!("https://{address}")]).ca_pem("ca.pem").build().err(),
    ] {
        assert!(matches!(error, Some(Error::InvalidArgument { .. })), "{error:?}");
    }
    Ok(())
}

#[test]
fn debug_output_has_no_token() -> TestResult {
    let builder = Client::builder(["localhost:8081"]).token("secret");
    let put = builder.clone().build()?.put("a", "");
    assert!(!format!("{builder:?} {put:?}").contains("secret"));
    Ok(())
}

/// Answers a request on a new connection, and returns its head.
async fn answer(listener: &TcpListener, status_and_fields: &str) -> TestResult<String> {
    let (mut socket, head) = receive_head(listener).await?;
    socket.write_all(format!("HTTP/1.1 {status_and_fields}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    Ok(head)
}

#[tokio::test]
async fn an_extra_header_does_not_replace_accept_and_a_dropped_attempt_is_reported() -> TestResult {
    let (listener, address) = listen().await?;
    let (reporter, reports) = mpsc::channel();
    let kv = Client::builder([&address])
        .headers_fn(|| [("accept".into(), "text/html".into())])
        .on_attempt(move |attempt| reporter.send(attempt.error.cloned()).unwrap())
        .build()?;
    let write = tokio::spawn(kv.delete("a").into_future());
    assert!(!answer(&listener, "200 OK").await?.contains("text/html"));
    write.await??;
    assert!(kv.delete("a").into_future().now_or_never().is_none());
    let errors: Vec<Error> = reports.try_iter().flatten().collect();
    assert!(errors.iter().map(Error::code).eq([Some("cancelled")]));
    Ok(())
}

#[tokio::test]
async fn an_extra_header_cannot_break_a_request() -> TestResult {
    let (_listener, address) = listen().await?;
    for (name, value) in [("a b", "1"), ("a", "1\r\nb: 2"), ("Content-Length", "1"), ("Idempotency-Key", "1")] {
        let kv = Client::builder([&address]).headers_fn(move || [(name.into(), value.into())]).build()?;
        assert!(matches!(kv.get("a").await, Err(Error::InvalidArgument { .. })));
    }
    Ok(())
}

#[tokio::test]
async fn a_mirror_says_what_is_wrong_until_it_is_current_or_closed() -> TestResult {
    const STATE: &[u8] =
        b"HTTP/1.1 200 OK\r\n\r\n{\"state\":\"begin\"}\n{\"key\":\"a\",\"value\":\"\",\"version\":\"1\"}\n\
        {\"state\":\"end\",\"next\":\"1\"}\n";
    let (listener, address) = listen().await?;
    let kv = Client::new([address])?;
    let clone = kv.clone();
    let opening = tokio::spawn(async move { clone.mirror("").await });
    receive(&listener).await?.write_all(STATE).await?;
    let mirror = opening.await??;
    answer(&listener, "403 Forbidden").await?;
    let mut next_watch = receive(&listener).await?;
    assert!(matches!(mirror.error(), Some(Error::Refused { status: 403, .. })));
    next_watch.write_all(STATE).await?;
    drop(next_watch);
    let mut last_watch = receive(&listener).await?;
    assert!(mirror.error().is_none());
    kv.close();
    assert!(last_watch.read_u8().await.is_err());
    assert!(mirror.error().is_some() && mirror.get("a").is_some());
    Ok(())
}
