//! Starts a proxy with its shipped file. Only the ports are changed.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::client::Connection;
use crate::process::scratch;
use crate::three_nodes::{ports, wait_until};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Nginx,
    Haproxy,
}

impl Program {
    /// The programs that are installed. Prints a line for each of the others.
    pub(super) fn installed() -> Vec<Program> {
        let all = [Program::Nginx, Program::Haproxy];
        let is_installed = |program: &Program| {
            let found = Command::new(program.name()).arg("-v").output().is_ok();
            if !found {
                println!("skipped: {} is not installed", program.name());
            }
            found
        };
        all.into_iter().filter(is_installed).collect()
    }

    fn name(self) -> &'static str {
        match self {
            Program::Nginx => "nginx",
            Program::Haproxy => "haproxy",
        }
    }

    pub(super) fn shipped_file(self) -> &'static str {
        match self {
            Program::Nginx => include_str!("../../../deploy/proxy/nginx.conf"),
            Program::Haproxy => include_str!("../../../deploy/proxy/haproxy.cfg"),
        }
    }

    /// Writes the configuration into `dir`, and returns the arguments that start the program with it.
    fn configure(self, dir: &Path, text: &str, port: u16) -> &'static str {
        let write = |name: &str, text: &str| {
            std::fs::write(dir.join(name), text).expect("the scratch directory is writable");
        };
        let text = text.replace("{proxy}", &port.to_string());
        match self {
            Program::Nginx => {
                write("kvstore.conf", &text);
                // This replaces the nginx.conf of a distribution, so that nginx uses only files in `dir`.
                let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
                let paths = kinds.map(|kind| format!("{kind}_temp_path {kind};\n")).concat();
                let main = format!(
                    "daemon off;\nmaster_process off;\npid nginx.pid;\nerror_log stderr;\nevents {{}}\n\
                     http {{\naccess_log off;\n{paths}include kvstore.conf;\n}}\n"
                );
                write("nginx.conf", &main);
                "-p ./ -e stderr -c nginx.conf"
            }
            Program::Haproxy => {
                write("haproxy.cfg", &text);
                "-db -f haproxy.cfg"
            }
        }
    }
}

/// A running proxy. It is killed when dropped.
pub(super) struct Proxy {
    pub(super) program: Program,
    pub(super) port: u16,
    child: Child,
    dir: TempDir,
}

impl Proxy {
    /// Starts each installed proxy in front of the nodes with these ports.
    pub(super) fn all(nodes: [u16; 3]) -> Vec<Proxy> {
        let start = |program: Program| Proxy::start(program, program.shipped_file(), nodes);
        Program::installed().into_iter().map(start).collect()
    }

    /// Starts `program` with the configuration `text`, and waits until it accepts connections.
    pub(super) fn start(program: Program, text: &str, nodes: [u16; 3]) -> Proxy {
        let dir = scratch();
        let [port] = ports();
        // Placeholders come first, because a new port may contain the digits of an old one.
        let mut text = text.replace("8080", "{proxy}").replace(":808", ":{node}");
        for (at, node) in nodes.iter().enumerate() {
            text = text.replace(&format!("{{node}}{}", at + 1), &node.to_string());
        }
        let log = File::create(dir.path().join("log")).expect("the directory is writable");
        let child = Command::new(program.name())
            .args(program.configure(dir.path(), &text, port).split(' '))
            .current_dir(dir.path())
            .env("HOME", dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a descriptor is free"))
            .stderr(log)
            .spawn()
            .expect("the proxy starts");
        let mut proxy = Proxy { program, port, child, dir };
        wait_until("listening", || {
            let ended = proxy.child.try_wait().expect("it is our child");
            assert!(ended.is_none(), "{program:?} has ended");
            let opened = Connection::open(port);
            opened.map(drop).map_err(|error| error.to_string())
        });
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        self.child.kill().unwrap_or_default();
        self.child.wait().expect("it is our child");
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(10).collect();
            println!("{:?}, newest line first: {last:#?}", self.program);
        }
    }
}
