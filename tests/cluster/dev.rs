//! Tests `kvstore dev`.

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::process::{Run, command, command_of, output, scratch};
use crate::three_nodes::{ports, wait_until};

/// A running `kvstore dev`, which is killed when dropped.
struct Dev {
    child: Child,
    printed: PathBuf,
}

impl Dev {
    fn start(cwd: &Path, port: u16) -> Dev {
        let printed = cwd.join("printed");
        let file = File::create(&printed).expect("a scratch directory");
        let mut program = command(cwd);
        program.env_remove("KVSTORE_SHARED_CPUS");
        // The shell of a user may have the settings for another cluster.
        program.envs([("CLIENT_TOKEN", "0123456789abcdef"), ("KVSTORE_ADVERTISE", "localhost:1")]);
        program
            .args(["dev", "-port", &port.to_string(), "-cores", "1", "-memory-limit", "512MB"])
            .stderr(file.try_clone().expect("a free descriptor"))
            .stdout(file);
        Dev { child: program.spawn().expect("the program starts"), printed }
    }

    /// Waits until the command has printed `part`, and returns all that it has printed.
    fn wait_for(&self, part: &str) -> String {
        let read = || std::fs::read_to_string(&self.printed).expect("it prints text");
        wait_until(part, || if read().contains(part) { Ok(()) } else { Err(read()) });
        read()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.child.kill().unwrap_or_default();
        self.child.wait().expect("the process is ours");
    }
}

/// Returns the first of three consecutive free ports.
fn first_port() -> u16 {
    loop {
        let [first, _, last] = ports();
        if last == first + 2 {
            return first;
        }
    }
}

fn signal(name: &str, pid: &str) {
    output(Command::new("sh").args(["-c", &format!("kill -{name} {pid}")])).exits(0);
}

fn is_any_listening(first: u16) -> bool {
    (first..first + 3).any(|port| TcpStream::connect(("127.0.0.1", port)).is_ok())
}

#[test]
fn the_cluster_survives_a_kill_keeps_its_data_and_leaves_no_node_behind() {
    let dir = scratch();
    let port = first_port();
    let run = |line: &str| command(dir.path()).env("KVSTORE_URL", format!("localhost:{port}")).run(line);
    let mut dev = Dev::start(dir.path(), port);
    let printed = dev.wait_for("Ctrl-C");
    assert!(printed.contains(&format!("http://localhost:{port}/ui")), "{printed}");
    assert!(printed.contains("KVSTORE_CORES=1 MEMORY_LIMIT=512MB"), "{printed}");
    let suggested = printed.lines().filter(|line| line.contains(" -url "));
    let results: Vec<_> =
        suggested.map(|line| output(command_of("sh", dir.path()).args(["-c", line])).exits(0).out()).collect();
    assert!(results[1] == "hello" && results[2].contains("hello"), "{results:?}");
    run("cluster").exits(0).says("W=2 R=2");

    signal("KILL", printed.rsplit(" pid ").next().unwrap().split(' ').next().unwrap());
    dev.wait_for("To start it again");
    run("put greeting again").exits(0);
    assert!(printed.contains(&format!("KVSTORE_URL=localhost:{port},localhost:{},", port + 1)), "{printed}");
    // A node that was started again by hand holds this lock.
    let lock = File::open(dir.path().join("data/dev/node3/LOCK")).unwrap();
    lock.lock().unwrap();
    // A terminal that is closed sends two signals. Different ones cannot be merged by the kernel.
    let pid = dev.child.id();
    output(Command::new("sh").args(["-c", &format!("kill -TERM {pid}; kill -HUP {pid}")])).exits(0);
    assert!(dev.wait_for("Stopped").contains("still runs: ./data/dev/node3"));
    drop(lock);
    assert!(dev.child.wait().unwrap().success() && !is_any_listening(port));

    run(&format!("dev -nodes 2 -port {port}")).exits(1).says(&format!("-nodes 3 -port {port}"));
    let dev = Dev::start(dir.path(), port);
    dev.wait_for("Ctrl-C");
    run("get greeting").exits(0).says("again");
    drop(dev);
    wait_until("the nodes end", || if is_any_listening(port) { Err("one listens".to_owned()) } else { Ok(()) });
}

#[test]
fn a_failed_start_says_why_and_leaves_no_node_behind() {
    let dir = scratch();
    let port = first_port();
    let run = || command(dir.path()).run(&format!("dev -dir d -port {port}")).exits(1);
    let taken = TcpListener::bind(("127.0.0.1", port + 2)).unwrap();
    run().says("is in use").says("-port 9081 -dir ");
    drop(taken);
    std::fs::create_dir(dir.path().join("d")).expect("no node has created it");
    std::fs::write(dir.path().join("d/node2"), "").unwrap();
    run().says(&format!("localhost:{} has ended", port + 1)).says("d/node2");
    assert!(!is_any_listening(port));
    for line in ["dev -nodes 0", "dev -port 65534", "dev -dir=", "dev 3", "dev -cores 0", "dev -memory-limit much"] {
        command(dir.path()).run(line).exits(2);
    }
}
