//! Child processes and signals, for a command that must be able to end all processes that it has started.
//!
//! A process that is a subreaper adopts its orphaned descendants. They therefore stay below it in the process tree,
//! whatever process group or session they move to, and it has no descendants once it has no children.

#![expect(unsafe_code, reason = "rustix has no signal dispositions, and no process group 0; code runs before exec")]

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{self, Pid, WaitOptions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

pub(crate) use libc::{SIGCONT, SIGINT, SIGKILL, SIGTERM};

/// A signal that this process has caught.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signal {
    pub(crate) number: i32,
    /// True for Ctrl-C and Ctrl-\, which the terminal sends to all processes of the foreground process group.
    pub(crate) is_from_keyboard: bool,
}

impl Signal {
    /// True for SIGUSR1 and SIGUSR2. The other signals ask a process to end.
    pub(crate) fn is_user_defined(self) -> bool {
        [libc::SIGUSR1, libc::SIGUSR2].contains(&self.number)
    }
}

/// Catches SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1 and SIGUSR2 from now on, and returns a function that waits for the
/// next one. A signal that is ignored, as under `nohup`, stays ignored, also in child processes.
pub(crate) fn catch_signals() -> io::Result<impl FnMut() -> Option<Signal> + Send> {
    let numbers = [libc::SIGHUP, SIGINT, libc::SIGQUIT, SIGTERM, libc::SIGUSR1, libc::SIGUSR2];
    let numbers = numbers.into_iter().filter(|number| !is_ignored(*number));
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(numbers)?;
    Ok(move || {
        let info = signals.forever().next()?;
        Some(Signal {
            number: info.si_signo,
            is_from_keyboard: info.si_code == libc::SI_KERNEL && info.si_signo != libc::SIGHUP,
        })
    })
}

/// Ends this process by the default action of SIGINT. Returns only in the first process of a PID namespace, for which
/// the kernel discards the signal.
pub(crate) fn end_by_interrupt() {
    // SAFETY: neither call takes a pointer.
    unsafe {
        libc::signal(SIGINT, libc::SIG_DFL);
        libc::raise(SIGINT);
    }
}

fn is_ignored(signal: i32) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only writes the current one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

/// Makes this process a subreaper. Fails if `/proc` does not list the processes under the ids that this process uses.
pub(crate) fn become_subreaper() -> io::Result<()> {
    let own_id = std::process::id().to_string();
    if !std::fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own_id)) {
        return Err(io::Error::other("/proc is not mounted for this PID namespace"));
    }
    // SAFETY: the call takes no pointer. An inherited SIG_IGN for SIGCHLD would discard the children's exit codes.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

fn check(outcome: libc::c_int) -> io::Result<()> {
    match outcome {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// The id of a process group whose leader is outside this PID namespace. Such a group can be inherited, but not joined.
const OUTER_GROUP: i32 = 0;

/// Returns the process group of this process.
pub(crate) fn own_group() -> i32 {
    // SAFETY: the call has no arguments.
    unsafe { libc::getpgrp() }
}

/// Starts a command in the process group `group`, with more environment variables, and returns its process id. The
/// kernel kills the command when the calling thread ends. [`wait_for_child`] returns how it has ended.
///
/// The calling process has a process group of its own afterwards.
pub(crate) fn spawn(argv: &[OsString], variables: &[(&str, &str)], group: i32) -> io::Result<u32> {
    let (program, arguments) = argv.split_first().ok_or(ErrorKind::InvalidInput)?;
    let mut command = Command::new(program);
    command.args(arguments).envs(variables.iter().copied());
    if group != OUTER_GROUP {
        command.process_group(group);
    }
    end_with_parent(&mut command);
    let child = command.spawn()?;
    process::setpgid(None, None).unwrap_or_default();
    Ok(child.id())
}

/// Makes the kernel kill the process when the thread that has started it ends.
pub(super) fn end_with_parent(command: &mut Command) {
    let parent = std::process::id();
    // SAFETY: between fork and exec, the closure only makes system calls and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            process::set_parent_process_death_signal(Some(process::Signal::KILL))?;
            if parent_id() == parent { Ok(()) } else { Err(ErrorKind::BrokenPipe.into()) }
        });
    }
}

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Exit {
    Code(u8),
    Signal(i32),
}

impl Exit {
    /// Returns the exit code that a shell reports, which is 128 + N after signal N.
    pub(crate) fn code(self) -> u8 {
        match self {
            Exit::Code(code) => code,
            Exit::Signal(number) => 128 + number as u8,
        }
    }
}

/// Makes a wait include the children that report their end with another signal than SIGCHLD.
const ALL_CHILDREN: WaitOptions = WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());

/// Waits until a child has ended, and returns its process id and how it has ended. Returns `None` if this process has
/// no children.
pub(crate) fn wait_for_child() -> Option<(u32, Exit)> {
    loop {
        match process::wait(ALL_CHILDREN) {
            Ok(Some((child, status))) => {
                let code = Exit::Code(status.exit_status().map_or(u8::MAX, |code| code as u8));
                return Some((
                    child.as_raw_pid().cast_unsigned(),
                    status.terminating_signal().map_or(code, Exit::Signal),
                ));
            }
            Err(Errno::INTR) => {}
            Ok(None) | Err(_) => return None,
        }
    }
}

/// Sends a signal to a child that has not been waited for.
pub(crate) fn signal_child(child: u32, signal: i32) {
    Process::own_child(child).signal(signal);
}

/// Sends each of `signals` to the descendants of this process that are not in `except_group`, parents first. They
/// include `child`, whatever `/proc` shows. A process that is started meanwhile may be missed, and so is one that this
/// process has no permission to signal.
pub(crate) fn signal_descendants(child: Option<u32>, signals: &[i32], except_group: Option<i32>) {
    let descendants = descendants(child, &[]).into_iter();
    for process in descendants.filter(|process| Some(process.group) != except_group) {
        signals.iter().for_each(|signal| process.signal(*signal));
    }
}

/// Describes each descendant of this process that has not ended, as in `process 12 (gzip)`.
pub(crate) fn describe_descendants() -> Vec<String> {
    let describe = |Process { id, .. }| match std::fs::read(format!("/proc/{id}/comm")) {
        Ok(name) => format!("process {id} ({})", String::from_utf8_lossy(&name).trim_end()),
        Err(_) => format!("process {id}"),
    };
    let descendants = descendants(None, &[]).into_iter();
    descendants.filter(|process| !process.is_zombie).map(describe).collect()
}

/// Returns the ids of the children of this process. An id is not reused until this process has waited for the child.
pub(crate) fn children() -> Vec<i32> {
    let own_id = std::process::id().cast_signed();
    let children = descendants(None, &[]).into_iter().filter(|process| process.parent == own_id);
    children.map(|process| process.id).collect()
}

/// Sends SIGKILL to the descendants of this subreaper every `interval`, until only the children in `spared` and their
/// descendants are left. No other thread may wait for children meanwhile.
pub(crate) fn kill_descendants(spared: &[i32], interval: Duration) {
    loop {
        // A child that has ended is listed until it is waited for, so a list that misses a new process is not empty.
        let left = descendants(None, spared);
        if left.is_empty() {
            return;
        }
        left.iter().for_each(|process| process.signal(SIGKILL));
        std::thread::sleep(interval);
        for process in left {
            // The call fails for a process that is not a child.
            process::waitpid(Pid::from_raw(process.id), ALL_CHILDREN | WaitOptions::NOHANG).unwrap_or_default();
        }
    }
}

struct Process {
    id: i32,
    parent: i32,
    group: i32,
    is_zombie: bool,
}

impl Process {
    /// Reads the process that an entry of `/proc` describes.
    fn read(entry: &OsStr) -> Option<Process> {
        let id: i32 = entry.to_str()?.parse().ok()?;
        let stat = std::fs::read(format!("/proc/{id}/stat")).ok()?;
        // The state, the parent and the group follow the name, which is in parentheses and may contain any bytes.
        let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let mut fields = fields.split_whitespace();
        let is_zombie = fields.next()? == "Z";
        let parent = fields.next()?.parse().ok()?;
        let group = fields.next()?.parse().ok()?;
        Some(Process { id, parent, group, is_zombie })
    }

    /// Describes a process without its entry in `/proc`.
    fn unlisted(id: i32, parent: i32) -> Process {
        // SAFETY: the call takes no pointer.
        let group = unsafe { libc::getpgid(id) };
        Process { id, parent, group, is_zombie: false }
    }

    fn own_child(id: u32) -> Process {
        Process::unlisted(id.cast_signed(), std::process::id().cast_signed())
    }

    fn signal(&self, signal: i32) {
        if let (Some(id), Some(signal)) = (Pid::from_raw(self.id), process::Signal::from_named_raw(signal)) {
            process::kill_process(id, signal).unwrap_or_default();
        }
    }
}

/// Returns the children that the threads of `parent` list. These lists include the processes that `hidepid` hides, but
/// can miss a child while another one ends, and need a kernel with `CONFIG_PROC_CHILDREN`.
fn children_of_threads(parent: i32) -> Vec<Process> {
    let threads = std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
    let lists: Vec<String> =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()).collect();
    let ids = lists.iter().flat_map(|list| list.split_whitespace());
    ids.filter_map(|id| Some(Process::unlisted(id.parse().ok()?, parent))).collect()
}

/// Returns the descendants of this process, parents first, with `child`, and without the processes in `spared` and
/// their descendants. A hidden child of a hidden process is found only once it has been adopted.
fn descendants(child: Option<u32>, spared: &[i32]) -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| Process::read(&entry.file_name()));
    for process in processes.chain(child.map(Process::own_child)) {
        children.entry(process.parent).or_default().push(process);
    }
    let mut seen: BTreeSet<i32> = spared.iter().copied().collect();
    let mut found = Vec::new();
    let mut parents = vec![std::process::id().cast_signed()];
    while let Some(parent) = parents.pop() {
        let listed = children.remove(&parent).unwrap_or_default();
        for child in listed.into_iter().chain(children_of_threads(parent)) {
            if seen.insert(child.id) {
                parents.push(child.id);
                found.push(child);
            }
        }
    }
    found
}

/// Runs this program again with these arguments, and waits for its output.
pub(crate) fn run_own_program(arguments: &[&str]) -> io::Result<Output> {
    Command::new("/proc/self/exe").args(arguments).output()
}

/// One end of a connection between this program and a child process that runs the same program. Each message is a line
/// of JSON.
#[derive(Clone)]
pub(crate) struct Channel(Arc<UnixStream>);

impl Channel {
    /// Starts this program again as `name`, in a process group of its own. The child calls [`Channel::from_parent`].
    /// If this process is in [`OUTER_GROUP`], the child stays there until [`spawn`] has passed the group on.
    pub(crate) fn to_new_child(name: &CStr) -> io::Result<Channel> {
        let (ours, theirs) = UnixStream::pair()?;
        let descriptor = theirs.as_raw_fd();
        let mut command = Command::new("/proc/self/exe");
        command.arg0(OsStr::from_bytes(name.to_bytes()));
        command.arg(descriptor.to_string());
        if own_group() != OUTER_GROUP {
            command.process_group(0);
        }
        // SAFETY: between fork and exec, the closure only makes a system call. It lets the child inherit its end.
        unsafe { command.pre_exec(move || check(libc::fcntl(descriptor, libc::F_SETFD, 0))) };
        command.spawn().map(|_| Channel(Arc::new(ours)))
    }

    /// Returns the connection to the parent, if [`Channel::to_new_child`] has started this process as `name`. It must
    /// be called at most once, before the process opens any file.
    pub(crate) fn from_parent(name: &CStr) -> Option<Channel> {
        let mut argv = std::env::args_os();
        argv.next().filter(|argument| argument.as_bytes() == name.to_bytes())?;
        let descriptor: RawFd = argv.next()?.to_str()?.parse().ok()?;
        rustix::thread::set_name(name).unwrap_or_default();
        // SAFETY: `fcntl` shows that the descriptor is open, and nothing else in this process owns it.
        unsafe {
            check(libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC)).ok()?;
            Some(Channel(Arc::new(UnixStream::from_raw_fd(descriptor))))
        }
    }

    /// Sends a message. If the other process has ended, the message is dropped, and [`Channel::messages`] ends.
    pub(crate) fn send(&self, message: &impl Serialize) {
        let mut line = serde_json::to_vec(message).expect("messages always serialize");
        line.push(b'\n');
        (&*self.0).write_all(&line).unwrap_or_default();
    }

    /// Returns the incoming messages, which end when the other process ends. It must be called at most once.
    pub(crate) fn messages<M: DeserializeOwned>(&self) -> impl Iterator<Item = M> {
        let lines = BufReader::new(&*self.0).lines();
        lines.map_while(|line| serde_json::from_str(&line.ok()?).ok())
    }
}
