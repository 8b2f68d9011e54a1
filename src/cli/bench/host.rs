//! Describes the host of a run, from what the kernel reports.

use std::path::Path;

use crate::cli::VERSION;
use crate::load::outcome::Machine;
use crate::rt::blocking_fs;

/// Describes this host. The caller adds the server's `/health` response.
pub(super) fn describe_host(cpus: usize) -> Machine {
    let governor = "/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor";
    Machine {
        cpu: cpu_model(&read_or_empty("/proc/cpuinfo")),
        cpus,
        kernel: read_or_empty("/proc/sys/kernel/osrelease").trim().to_string(),
        governor: read_or_empty(governor).trim().to_string(),
        version: VERSION.to_string(),
        ..Machine::default()
    }
}

/// Returns the content of a file, or an empty string if it cannot be read, so that the report does not fail.
fn read_or_empty(path: &str) -> String {
    let bytes = blocking_fs::read_small(Path::new(path)).ok().flatten();
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

fn cpu_model(cpuinfo: &str) -> String {
    let lines = cpuinfo.lines().filter_map(|line| line.split_once(':'));
    let mut models = lines.filter(|(name, _)| name.trim() == "model name");
    models.next().map_or(String::new(), |(_, model)| model.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_found() {
        let cpuinfo = "processor\t: 0\nmodel name\t: Intel(R) Xeon(R)\nflags\t\t: a: b\n";
        assert_eq!(cpu_model(cpuinfo), "Intel(R) Xeon(R)");
        assert_eq!(cpu_model("processor: ARM"), "");
    }
}
