//! Runs commands, and starts, signals and stops nodes as child processes.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::client::{Answer, Connection};
use crate::deadline;
use crate::ports::ports;

/// How long a test waits for an expected state before it fails.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command may run. Some move much data.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings that make a node independent of the machine: it has two cores however many CPUs there are, and waits
/// long for a busy member. A test may override them.
pub(crate) const TEST_SETTINGS: [(&str, &str); 3] =
    [("KVSTORE_CORES", "2"), ("KVSTORE_SHARED_CPUS", "true"), ("NETWORK_TIMEOUT", "30s")];
/// The commands whose default `-timeout` is too short for a busy machine.
const QUICK_COMMANDS: &[&str] = &["get", "put", "del", "scan", "ls", "du", "incr", "expire", "txn"];

/// A directory for one test, below `target/tmp`, removed at its end. The test also gets its deadline here.
pub(crate) fn scratch() -> TempDir {
    deadline::set();
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("target/tmp is writable")
}

/// The program; `KVSTORE_BIN` names another build of it, such as the release build.
pub(crate) fn program() -> OsString {
    let built = || env!("CARGO_BIN_EXE_kvstore").into();
    std::env::var_os("KVSTORE_BIN").unwrap_or_else(built)
}

/// The program, in `cwd` (where it looks for `.env`), with [`TEST_SETTINGS`]. From this process' environment it gets
/// only `IO_BACKEND`, with which any suite runs on a chosen backend.
pub(crate) fn command(cwd: &Path) -> Command {
    let mut command = command_of(program(), cwd);
    command.envs(TEST_SETTINGS).envs(backend());
    command
}

/// Any program, such as a released kvstore, in `cwd` and with an empty environment.
pub(crate) fn command_of(program: impl AsRef<OsStr>, cwd: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(cwd).env_clear().stdin(Stdio::null());
    command
}

/// The setting that chooses the backend. Where io_uring is refused it is `epoll`, so that tests which expect no warning
/// get none.
fn backend() -> Option<(&'static str, OsString)> {
    let fallback = || (!has_io_uring()).then(|| "epoll".into());
    let backend = std::env::var_os("IO_BACKEND").or_else(fallback)?;
    Some(("IO_BACKEND", backend))
}

/// Whether a node started from this process may use io_uring, for which glommio needs 512 KiB of locked memory.
pub(crate) fn has_io_uring() -> bool {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let memlock = limits.lines().find_map(|line| {
        let mut soft_and_hard = line.strip_prefix("Max locked memory")?.split_whitespace();
        soft_and_hard.nth(1)?.parse::<u64>().ok()
    });
    memlock.is_none_or(|bytes| bytes >= 512 << 10) && io_uring::IoUring::new(2).is_ok()
}

/// Whether enough of the disk is free that nodes keep history tables.
pub(crate) fn has_room_for_history() -> bool {
    let printed = output(Command::new("stat").args(["-f", "-c", "%a %b %f", env!("CARGO_TARGET_TMPDIR")])).out();
    let blocks: Vec<u64> = printed.split_whitespace().flat_map(str::parse).collect();
    let (available, used) = (blocks[0], blocks[1] - blocks[2]);
    let has_room = available > (available + used) / 4;
    if !has_room {
        println!("skipped: history needs more than a fifth of the disk free");
    }
    has_room
}

/// Runs a command to its end.
pub(crate) fn output(command: &mut Command) -> Ended {
    finish(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts"))
}

/// Waits for the end of a command, and collects what it prints to pipes.
pub(crate) fn finish(mut child: Child) -> Ended {
    let readers = [child.stdout.take().map(read_in_thread), child.stderr.take().map(read_in_thread)];
    let status = wait(&mut child, COMMAND_TIMEOUT);
    let [stdout, stderr] = readers.map(|reader| reader.map_or(Vec::new(), |reader| reader.join().expect("it reads")));
    Ended { status, stdout, stderr }
}

/// Sends a signal through the shell, because a minimal system has no program `kill`.
pub(crate) fn signal(pid: u32, name: &str) {
    let sent = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status().expect("there is a shell");
    assert!(sent.success(), "kill -{name}");
}

fn read_in_thread(mut pipe: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).expect("a pipe is readable");
        bytes
    })
}

/// Completes a command and runs it, as in `node.command().input("1").run("put k").exits(0)`.
pub(crate) trait Run {
    /// Sets the standard input.
    fn input(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self;
    /// Adds the words of `line` as arguments, and runs the command to its end. One of [`QUICK_COMMANDS`] gets a long
    /// `-timeout`, unless the line has its own.
    fn run(&mut self, line: &str) -> Ended;
}

impl Run for Command {
    fn input(&mut self, bytes: impl AsRef<[u8]>) -> &mut Command {
        let mut file = tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).expect("target/tmp is writable");
        file.write_all(bytes.as_ref()).and_then(|()| file.rewind()).expect("target/tmp is writable");
        self.stdin(file)
    }

    fn run(&mut self, line: &str) -> Ended {
        let mut words = line.split(' ').peekable();
        if self.get_program() == program()
            && self.get_args().len() == 0
            && let Some(name) = words.next_if(|word| QUICK_COMMANDS.contains(word))
        {
            self.args([name, "-timeout", "60s"]);
        }
        output(self.args(words))
    }
}

/// The result of a command.
#[derive(PartialEq)]
pub(crate) struct Ended {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

impl Ended {
    /// Asserts the exit code.
    #[track_caller]
    pub(crate) fn exits(self, code: i32) -> Ended {
        assert_eq!(self.status.code(), Some(code), "{self:?}");
        self
    }

    /// Asserts that one of the two outputs contains `part`.
    #[track_caller]
    pub(crate) fn says(self, part: &str) -> Ended {
        assert!(self.text().contains(part), "{part:?} is not in {self:?}");
        self
    }

    pub(crate) fn out(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    pub(crate) fn err(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// Returns standard output, followed by standard error.
    pub(crate) fn text(&self) -> String {
        self.out() + &self.err()
    }
}

impl std::fmt::Debug for Ended {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}\nstdout: {:.10000}\nstderr: {}", self.status, self.out(), self.err())
    }
}

/// A port that no other test gets.
pub(crate) fn free_port() -> u16 {
    let [port] = ports();
    port
}

/// A running node. Killed when dropped.
pub(crate) struct Node {
    child: Child,
    pub(crate) port: u16,
    pub(crate) cwd: PathBuf,
}

impl Node {
    /// Starts a node on `<cwd>/data`, unless `settings` have a KVSTORE_DIR, and waits until it serves. `settings` are
    /// environment variables, `flags` go last on the command line.
    pub(crate) fn start(cwd: &Path, settings: &[(&str, &str)], flags: &[&str]) -> Node {
        Node::on_free_port(|port| Node::try_start(cwd, port, settings, flags))
    }

    /// As [`Node::start`], but by a shell that first runs `before` (`ulimit`, say).
    pub(crate) fn start_under(before: &str, cwd: &Path, flags: &[&str]) -> Node {
        let script = format!("{before} && exec \"$0\" \"$@\"");
        Node::on_free_port(|port| {
            let mut shell = command_of("bash", cwd);
            shell.envs(TEST_SETTINGS).envs(backend()).args(["-c", &script]).arg(program());
            Node::try_run(shell, cwd, port, flags)
        })
    }

    fn on_free_port(start: impl Fn(u16) -> Result<Node, String>) -> Node {
        start(free_port()).unwrap_or_else(|text| panic!("the node does not start:\n{text}"))
    }

    /// As [`Node::start`], but on a given port. The error is everything the node printed.
    pub(crate) fn try_start(cwd: &Path, port: u16, settings: &[(&str, &str)], flags: &[&str]) -> Result<Node, String> {
        let mut program = command(cwd);
        program.envs(settings.iter().copied());
        Node::try_run(program, cwd, port, flags)
    }

    /// As [`Node::try_start`], but by a command that runs the program (`ip netns exec`, say).
    pub(crate) fn try_run(program: Command, cwd: &Path, port: u16, flags: &[&str]) -> Result<Node, String> {
        let running = format!("kv-store Node running on port {port}\n");
        let mut node = Node::spawn(program, cwd, port, flags);
        if node.has_printed(&running) { Ok(node) } else { Err(node.printed()) }
    }

    /// Starts a node and kills it as soon as it has begun to print its settings, and so while it recovers.
    pub(crate) fn start_and_kill(cwd: &Path, settings: &[(&str, &str)]) {
        let mut program = command(cwd);
        program.envs(settings.iter().copied());
        let mut node = Node::spawn(program, cwd, free_port(), &[]);
        assert!(node.has_printed("Starting..."), "{}", node.printed());
        node.kill();
    }

    fn spawn(mut program: Command, cwd: &Path, port: u16, flags: &[&str]) -> Node {
        let printed = cwd.join("printed");
        File::create(&printed).expect("the scratch directory is writable");
        let to = || {
            let file = File::options().append(true).open(&printed);
            Stdio::from(file.expect("just created"))
        };
        let names_dir = program.get_envs().any(|(name, _)| name == "KVSTORE_DIR");
        program.args(["-port", &port.to_string()]);
        if !names_dir {
            program.args(["-dir", "./data"]);
        }
        let child = program.args(flags).stdout(to()).stderr(to()).spawn().expect("the program starts");
        Node { child, port, cwd: cwd.to_path_buf() }
    }

    /// Waits until the node has printed `text`. False if it ends, or [`WAIT_TIMEOUT`] is over, before that.
    pub(crate) fn has_printed(&mut self, text: &str) -> bool {
        let since = Instant::now();
        loop {
            let ended = self.child.try_wait().expect("it is our child").is_some();
            if self.printed().contains(text) {
                return true;
            }
            if ended || since.elapsed() > WAIT_TIMEOUT {
                return false;
            }
            pause();
        }
    }

    /// Returns everything the node has printed so far, on stdout and stderr.
    pub(crate) fn printed(&self) -> String {
        std::fs::read_to_string(self.cwd.join("printed")).expect("it was created before the start")
    }

    pub(crate) fn connect(&self) -> Connection {
        Connection::open(self.port).expect("a running node accepts")
    }

    /// Sends one request on a new connection. [`crate::client::request`] describes the arguments.
    pub(crate) fn request(&self, line: &str, headers: &str, body: impl AsRef<[u8]>) -> Answer {
        self.connect().request(line, headers, body).unwrap_or_else(|error| panic!("{line:.60}: {error}"))
    }

    /// Returns the program as a client of this node, in the node's working directory.
    pub(crate) fn command(&self) -> Command {
        let mut command = command(&self.cwd);
        command.env("KVSTORE_URL", format!("http://localhost:{}", self.port));
        command
    }

    pub(crate) fn run(&self, line: &str) -> Ended {
        self.command().run(line)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process without warning, as `kill -9` does.
    pub(crate) fn kill(mut self) {
        self.child.kill().expect("it is our child");
        self.child.wait().expect("it is our child");
    }

    /// Sends a signal by name.
    pub(crate) fn signal(&self, name: &str) {
        signal(self.pid(), name);
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn stop(mut self) -> ExitStatus {
        self.signal("TERM");
        wait(&mut self.child, WAIT_TIMEOUT)
    }

    /// Waits for a node that ends by itself, and returns its exit status.
    pub(crate) fn ended(mut self) -> ExitStatus {
        wait(&mut self.child, WAIT_TIMEOUT)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // An error means that it has ended already, which is what is wanted.
        self.child.kill().unwrap_or_default();
        self.child.wait().expect("it is our child");
    }
}

fn wait(child: &mut Child, timeout: Duration) -> ExitStatus {
    let since = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("it is our child") {
            return status;
        }
        if since.elapsed() > timeout {
            child.kill().expect("it is our child");
            panic!("the program does not end");
        }
        pause();
    }
}

/// The pause between two checks of something that offers no way to wait for it.
fn pause() {
    std::thread::sleep(Duration::from_millis(5));
}
