//! glommio 0.9.0 can sleep although tasks are ready (docs/decisions/0002-yields.md). These tests show that our settings
//! avoid that state, that our yield lets the reactor run, and that a core that stops responding ends the process. The
//! watchdog's own tests, which can provoke such a sleep, show that a ping wakes the executor.

use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use kvstore::rt::linux::{Cores, RunError, run};
use kvstore::rt::stop::Stop;
use signal_hook::consts::{SIGCONT, SIGSTOP};

use crate::{
    command, cpus, data_dir, in_child, isolated, on_each_backend, on_one_core, run_in_children, skip_without_io_uring,
    text,
};

/// A child that prints a counter for every line it is sent.
struct Counter {
    process: Child,
    answers: Receiver<String>,
}

impl Counter {
    fn start(mut command: Command) -> Counter {
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("this binary can be started");
        let lines: Lines<BufReader<ChildStdout>> = BufReader::new(process.stdout.take().expect("piped")).lines();
        let (tell, answers) = mpsc::channel();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let Some(count) = line.strip_prefix("count ") {
                    tell.send(count.to_owned()).unwrap_or_default();
                }
            }
        });
        Counter { process, answers }
    }

    fn signal(&self, signal: i32) {
        let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {}", self.process.id())]).status();
        assert!(sent.expect("kill(1) exists").success());
    }

    fn count(&mut self) -> u64 {
        let stdin = self.process.stdin.as_mut().expect("piped");
        stdin.write_all(b"\n").expect("the child lives");
        let answer = self.answers.recv_timeout(Duration::from_secs(60));
        answer.expect("the child answers").parse().expect("a count")
    }

    /// True if the count advances within a minute. A hang is permanent, whereas a busy host is only slow.
    fn advances(&mut self) -> bool {
        let before = self.count();
        (0..6000).any(|_| {
            thread::sleep(Duration::from_millis(10));
            self.count() != before
        })
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.process.kill().expect("it is our child");
        self.process.wait().expect("it is our child");
    }
}

/// In the child: answers with `count` until the parent closes the pipe.
fn answer(count: Arc<AtomicU64>) {
    thread::spawn(move || {
        for _ in std::io::stdin().lines() {
            println!("count {}", count.load(Ordering::Relaxed));
        }
    });
}

/// Checks each child in a thread of its own, so that their waits overlap.
fn side_by_side(commands: impl IntoIterator<Item = Command>, check: impl Fn(Counter) + Sync) {
    thread::scope(|scope| {
        for command in commands {
            scope.spawn(|| check(Counter::start(command)));
        }
    });
}

/// With glommio's default preemption timer (100 ms) one such stop in seven puts the executor to sleep for good.
#[test]
fn a_stopped_process_resumes() {
    const NAME: &str = "hangs::a_stopped_process_resumes";
    const STOPS: usize = 80;
    const CHILDREN: usize = 2;
    if in_child(NAME) {
        let count = Arc::new(AtomicU64::new(0));
        answer(Arc::clone(&count));
        let dir = data_dir();
        // The watchdog is not started, because it would end the hang.
        let cores = Cores::start(None, &cpus(1), dir.path()).expect("the core starts");
        let ended = cores.run(&Stop::default(), vec![count], {
            |rt, count| async move {
                while !rt.stop().is_raised() {
                    rt.yield_now().await;
                    count.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<(), ()>(())
            }
        });
        panic!("{ended:?}");
    }
    if skip_without_io_uring(NAME) {
        return;
    }
    side_by_side((0..CHILDREN).map(|_| command(NAME)), |mut child| {
        assert!(child.advances(), "it runs");
        for stop in 0..STOPS / CHILDREN {
            child.signal(SIGSTOP);
            thread::sleep(Duration::from_millis(120));
            child.signal(SIGCONT);
            assert!(child.advances(), "hung after stop {stop}");
        }
    });
}

/// Two tasks that wake each other around their yields keep the queue busy; a yield that ends at any wake-up
/// would then never let the reactor turn, and the timer would never fire.
#[test]
fn yields_let_the_reactor_run_even_when_tasks_wake_each_other() {
    isolated("hangs::yields_let_the_reactor_run_even_when_tasks_wake_each_other", || {
        let dir = data_dir();
        on_one_core(dir.path(), |rt, _| async move {
            let over = std::rc::Rc::new(std::cell::Cell::new(false));
            let wakers = std::rc::Rc::new(std::cell::RefCell::new([const { None }; 2]));
            for me in 0..2 {
                let rt2 = rt.clone();
                let over = over.clone();
                let wakers = wakers.clone();
                rt.spawn(async move {
                    while !over.get() {
                        std::future::poll_fn(|cx| {
                            wakers.borrow_mut()[me] = Some(cx.waker().clone());
                            std::task::Poll::Ready(())
                        })
                        .await;
                        let other: Option<std::task::Waker> = wakers.borrow_mut()[1 - me].take();
                        if let Some(other) = other {
                            other.wake();
                        }
                        rt2.yield_now().await;
                    }
                });
            }
            rt.sleep(Duration::from_millis(5)).await;
            over.set(true);
        });
    });
}

/// `Rt::start` first polls with a waker that does nothing. A sleep that has elapsed by then turns into a yield.
#[test]
fn a_started_task_is_woken_after_a_yield_or_an_overdue_sleep() {
    isolated("hangs::a_started_task_is_woken_after_a_yield_or_an_overdue_sleep", || {
        let dir = data_dir();
        on_one_core(dir.path(), |rt, _| async move {
            let ended = std::rc::Rc::new(std::cell::Cell::new(0));
            for pause in [None, Some(Duration::from_nanos(1))] {
                let task_rt = rt.clone();
                let ended = ended.clone();
                rt.start(async move {
                    match pause {
                        None => task_rt.yield_now().await,
                        Some(pause) => task_rt.sleep(pause).await,
                    }
                    ended.update(|count| count + 1);
                });
            }
            for _ in 0..100 {
                rt.yield_now().await;
            }
            assert_eq!(ended.get(), 2);
        });
    });
}

#[test]
fn an_unresponsive_core_ends_the_process() {
    let outputs = run_in_children("hangs::an_unresponsive_core_ends_the_process", || {
        let dir = data_dir();
        let ended = run(&cpus(2), dir.path(), &Stop::default(), vec![false, true], |rt, blocks| async move {
            let mut net = rt.net(&[]).expect("an epoll set can be made");
            rt.yield_now().await;
            if blocks {
                thread::sleep(Duration::from_secs(60));
            }
            let stop = rt.stop().clone();
            net.park(None, &mut |cx| stop.poll_raised(cx).is_ready()).await
        });
        panic!("{ended:?}");
    });
    for output in outputs {
        let stderr = text(&output.stderr);
        assert_eq!(output.status.signal(), Some(6), "SIGABRT: {stderr}");
        assert!(stderr.contains("error: core 1 has not answered for 2000 ms (thread "), "{stderr}");
        assert!(stderr.contains("\nhint: start it again"), "{stderr}");
        assert!(!stderr.contains("panicked"), "{stderr}");
    }
}

/// The watchdog must not mistake a recovery that blocks before the sockets are open, or a stopped process, for a hung
/// core.
#[test]
fn the_watchdog_ignores_recovery_and_a_stopped_process() {
    const NAME: &str = "hangs::the_watchdog_ignores_recovery_and_a_stopped_process";
    if in_child(NAME) {
        let count = Arc::new(AtomicU64::new(0));
        answer(Arc::clone(&count));
        let dir = data_dir();
        let ended: Result<(), RunError<std::io::Error>> =
            run(&cpus(1), dir.path(), &Stop::default(), vec![count], |rt, count| async move {
                thread::sleep(Duration::from_millis(2500));
                let mut net = rt.net(&[]).expect("an epoll set can be made");
                loop {
                    count.fetch_add(1, Ordering::Relaxed);
                    let till = rt.now() + Duration::from_millis(1);
                    net.park(Some(till), &mut |_| false).await?;
                }
            });
        panic!("{ended:?}");
    }
    side_by_side(on_each_backend(NAME), |mut child| {
        assert!(child.advances(), "a blocked recovery is no reason to end");
        child.signal(SIGSTOP);
        thread::sleep(Duration::from_millis(2500));
        child.signal(SIGCONT);
        assert!(child.advances(), "a stopped process goes on");
    });
}
