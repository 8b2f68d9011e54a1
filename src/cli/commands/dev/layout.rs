//! Pure. The ports, directories and command lines of the nodes of `kvstore dev`.

use std::ops::RangeInclusive;

use crate::cli::args::shell::quoted_line;

pub(super) struct Layout {
    /// The name by which the user has started this program.
    pub program: String,
    pub ports: RangeInclusive<u16>,
    pub dir: String,
    /// The settings that all nodes get through their environment.
    pub variables: Vec<(&'static str, String)>,
    /// The variables of this process that the nodes do not inherit.
    pub ignored: Vec<&'static str>,
}

pub(super) fn address(port: u16) -> String {
    format!("localhost:{port}")
}

impl Layout {
    pub(super) fn addresses(&self) -> Vec<String> {
        self.ports.clone().map(address).collect()
    }

    pub(super) fn dir_of(&self, port: u16) -> String {
        format!("{}/node{}", self.dir.trim_end_matches('/'), port - self.ports.start() + 1)
    }

    pub(super) fn arguments(&self, port: u16) -> Vec<String> {
        let peers = self.addresses().join(",");
        let words =
            ["-port", &port.to_string(), "-dir", &self.dir_of(port), "-peers", &peers, "-env-file", "/dev/null"];
        words.map(str::to_owned).into()
    }

    /// Returns the shell command that starts one node by hand.
    pub(super) fn start_command(&self, port: u16) -> String {
        let mut words = vec!["env".to_owned()];
        words.extend(self.ignored.iter().map(|name| format!("-u{name}")));
        words.extend(self.variables.iter().map(|(name, value)| format!("{name}={value}")));
        words.push(self.program.clone());
        words.extend(self.arguments(port));
        quoted_line(words.iter().map(String::as_str))
    }

    /// Returns the text for a cluster that has started. `pids` has the process id for each port.
    pub(super) fn describe(&self, pids: impl Iterator<Item = (u16, u32)>) -> String {
        let settings: Vec<_> = self.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut text = format!("The cluster is running, with {} on each node:\n\n", settings.join(" "));
        for (port, pid) in pids {
            text.push_str(&format!("    http://{}  pid {pid}  {}\n", address(port), self.dir_of(port)));
        }
        let program = quoted_line([self.program.as_str()]);
        let first = address(*self.ports.start());
        let last = address(*self.ports.end());
        let all = self.addresses().join(",");
        // Each command has `-url`, because `KVSTORE_URL` may name a cluster with real data.
        text + &format!(
            "\nStatus page: http://{first}/ui\n\n\
             Try, in another terminal:\n\n    \
             {program} put -url {first} greeting hello\n    \
             {program} get -url {last} greeting\n    \
             {program} history -url {first} greeting\n\n\
             To let commands use whichever node is up:\n\n    \
             export KVSTORE_URL={all}\n\n\
             Each node logs to node.log in its directory. Ctrl-C stops all nodes, and keeps their data.\n"
        )
    }
}
