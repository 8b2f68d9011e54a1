//! How a task waits inside glommio for a descriptor: the epoll set of a parked core, or the core's own ring.
//!
//! glommio has no public "wait for any descriptor". [`ArmedPoll`] gets one from a glommio `UnixStream` made from a dup
//! of the set: it arms POLL_ADD at creation; once that completes, its next read finds no socket and fails with
//! ENOTSOCK, which is the signal. Undocumented, hence glommio `=0.9.0` and a test of exactly this.

#![expect(unsafe_code, reason = "a dup of the set, owned by a stream")]

use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_io::AsyncRead;
use glommio::net::UnixStream;
use glommio::timer::Timer;

use crate::base::limits::ACCEPT_PAUSE;

/// See `Backend::wait_readable`.
pub(in crate::rt::linux) async fn wait_readable(
    set: BorrowedFd<'_>,
    waiting: &mut Option<ArmedPoll>,
    timeout: Option<Duration>,
    ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
) -> bool {
    // A completion found at the first poll is stale: it arrived after the previous park had ended. A new POLL_ADD
    // checks the set when it is submitted, so no event since the last poll of the sockets is missed.
    let mut fresh = false;
    let mut timer = timeout.map(Timer::new);
    let mut retry_timer: Option<Timer> = None;
    let mut polls = 0;
    poll_fn(|cx| {
        polls += 1;
        if ready(cx) {
            return Poll::Ready(());
        }
        if let Some(timer) = &mut timer
            && Pin::new(timer).poll(cx).is_ready()
        {
            return Poll::Ready(());
        }
        if let Some(retry_timer) = &mut retry_timer {
            return Pin::new(retry_timer).poll(cx).map(drop);
        }
        loop {
            let armed = match waiting {
                Some(armed) => armed,
                None => match ArmedPoll::arm(set) {
                    Ok(armed) => waiting.insert(armed),
                    // No descriptor is free for the wait, so poll the sockets every few milliseconds until one has been
                    // closed.
                    Err(_) => {
                        let retry_timer = retry_timer.insert(Timer::new(ACCEPT_PAUSE));
                        return Pin::new(retry_timer).poll(cx).map(drop);
                    }
                },
            };
            if armed.poll(cx).is_pending() {
                fresh = true;
                return Poll::Pending;
            }
            *waiting = None;
            if fresh {
                return Poll::Ready(());
            }
        }
    })
    .await;
    polls > 1
}

/// One POLL_ADD on the epoll set, in flight or completed.
pub(in crate::rt::linux) struct ArmedPoll(UnixStream);

impl ArmedPoll {
    fn arm(set: BorrowedFd<'_>) -> io::Result<ArmedPoll> {
        let dup = set.try_clone_to_owned()?;
        // SAFETY: ownership moves into the stream, which closes it. It is no socket, and nothing is ever sent
        // or received on it: the only call made is the poll below.
        Ok(ArmedPoll(unsafe { UnixStream::from_raw_fd(dup.into_raw_fd()) }))
    }

    /// Ready once the set has had an event since it was armed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // This never reads anything: ENOTSOCK says that the POLL_ADD behind it has completed.
        Pin::new(&mut self.0).poll_read(cx, &mut [0]).map(|_| ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::epoll::{Epoll, READABLE};
    use std::io::Write;
    use std::os::fd::AsFd;

    /// The undocumented detail this file relies on: pending while the set is quiet, and once it has an event, an error
    /// that is no I/O error but "this is no socket".
    #[test]
    fn a_glommio_stream_on_an_epoll_set_pends_until_the_set_has_an_event() {
        if let Err(why) = crate::rt::linux::preflight() {
            eprintln!("skipped: {why}");
            return;
        }
        let executor =
            glommio::LocalExecutorBuilder::new(glommio::Placement::Unbound).make().expect("preflight has passed");
        executor.run(async {
            let set = Epoll::new().expect("a set");
            let (mut client, server) = std::os::unix::net::UnixStream::pair().expect("a pair");
            set.watch(libc::EPOLL_CTL_ADD, &server, READABLE, 0).expect("watch");
            let mut waiting = ArmedPoll::arm(set.as_fd()).expect("arm");
            for turn in 0..10 {
                let polled = poll_fn(|cx| Poll::Ready(waiting.poll(cx))).await;
                assert!(polled.is_pending(), "turn {turn}: the set is quiet");
                super::super::ReactorYield::default().await;
            }
            client.write_all(b"x").expect("send");
            let result = poll_fn(|cx| Pin::new(&mut waiting.0).poll_read(cx, &mut [0])).await;
            let error = result.expect_err("there is nothing to read from an epoll set");
            assert_eq!(error.raw_os_error(), Some(libc::ENOTSOCK));
            // Level-triggered: armed again, it completes again.
            let mut again = ArmedPoll::arm(set.as_fd()).expect("arm");
            poll_fn(|cx| again.poll(cx)).await;
        });
    }
}
