//! A scratch directory with its own loopback network and process table. Recipes run there with the ports that the
//! manual names, cannot reach any other socket, and leave no process behind.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::TempDir;

use crate::process::{command, scratch};

const NAMESPACES: &str = "--map-root-user --net --pid --fork --kill-child --mount-proc";
/// Runs the file `script` for each line of input, in a process group of its own, and prints its exit code.
const DRIVER: &str = "ip link set lo up || exit; cd work; while read -r; do \
    timeout -s KILL 180 bash ../script </dev/null >../output 2>&1; echo $?; done 2>/dev/null";
/// The programs whose calls count as the steps of a recipe; see `step.sh`.
const STEP_PROGRAMS: &str = "cargo chmod cp curl docker install jq kubectl kvstore mv npm npx openssl \
    openapi-python-client sync systemctl systemd-sysusers systemd-tmpfiles tar";

pub(super) struct Sandbox {
    driver: Child,
    exit_codes: BufReader<ChildStdout>,
    dir: TempDir,
}

pub(super) struct RunResult {
    pub(super) succeeded: bool,
    pub(super) output: String,
}

impl Sandbox {
    /// Returns `None`, and prints why, if the machine does not allow a sandbox.
    pub(super) fn open() -> Option<Sandbox> {
        let unshare = |script: &str| {
            let mut unshare = Command::new("unshare");
            unshare.args(NAMESPACES.split(' ')).args(["bash", "-c", script]);
            unshare
        };
        let tried = unshare("ip link set lo up && hash ss curl jq openssl").output();
        if !tried.as_ref().is_ok_and(|output| output.status.success()) {
            println!("skipped: recipes need user namespaces, iproute2, curl, jq and openssl: {tried:?}");
            return None;
        }
        let dir = scratch();
        let kvstore = command(dir.path());
        prepare_work_dir(dir.path(), Path::new(kvstore.get_program())).expect("the directory is writable");
        let place = dir.path().display();
        let root = env!("CARGO_MANIFEST_DIR");
        let path = std::env::var("PATH").expect("there is a PATH");
        let real_path = format!("{place}/program:{root}/target/openapi-venv/bin:{path}");
        // Recipes run `kvstore lock`, which must not share a process group with nodes that other tests have stopped.
        let mut driver = unshare(DRIVER)
            .process_group(0)
            .current_dir(dir.path())
            .env_clear()
            .envs(kvstore.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("PATH", format!("{place}/steps:{real_path}"))
            .env("REAL_PATH", real_path)
            .env("HOME", dir.path())
            .env("KVSTORE_CORES", "1")
            .env_remove("KVSTORE_SHARED_CPUS")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare starts");
        let exit_codes = BufReader::new(driver.stdout.take().expect("a pipe"));
        Some(Sandbox { driver, exit_codes, dir })
    }

    /// Returns the path of a file beside the working directory, which scripts call `~/name`.
    pub(super) fn home(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a script with the functions of `helpers.sh`. The script ends at its first error.
    pub(super) fn run(&mut self, script: &str) -> RunResult {
        let script = format!("set -eo pipefail\n{}\n{script}\n", include_str!("helpers.sh"));
        std::fs::write(self.home("script"), script).expect("the directory is writable");
        // Servers that an earlier script has started keep writing to the old file.
        std::fs::remove_file(self.home("output")).unwrap_or_default();
        let mut code = String::new();
        writeln!(self.driver.stdin.as_mut().expect("a pipe")).expect("the driver runs");
        self.exit_codes.read_line(&mut code).expect("an exit code");
        let output = std::fs::read(self.home("output")).expect("the driver has written it");
        RunResult { succeeded: code == "0\n", output: String::from_utf8_lossy(&output).into_owned() }
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) fn run_ok(&mut self, script: &str) -> String {
        let ran = self.run(script);
        assert!(ran.succeeded, "{script}\n{}", ran.output);
        ran.output
    }
}

impl Drop for Sandbox {
    /// The driver ends with its input, and the kernel then kills all other processes in the sandbox.
    fn drop(&mut self) {
        drop(self.driver.stdin.take());
        self.driver.wait().expect("it is our child");
    }
}

/// Makes `work` look like a clone of the repository with `./kvstore` in it.
fn prepare_work_dir(dir: &Path, kvstore: &Path) -> std::io::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for folder in ["program", "steps", "work"] {
        std::fs::create_dir(dir.join(folder))?;
    }
    symlink(std::fs::canonicalize(kvstore)?, dir.join("program/kvstore"))?;
    let step = root.join("tests/cluster/recipes/step.sh");
    for program in STEP_PROGRAMS.split_whitespace() {
        symlink(&step, dir.join("steps").join(program))?;
    }
    symlink(&step, dir.join("work/kvstore"))?;
    symlink(root.join("deploy"), dir.join("work/deploy"))?;
    symlink(root.join("tests"), dir.join("work/tests"))
}
