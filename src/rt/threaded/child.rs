//! Another process of this program, which cannot outlive its parent.

use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use super::process::{end_with_parent, signal_child};

pub(crate) struct OwnProgram(Child);

impl OwnProgram {
    /// Starts the process with `variables` and without those in `removed`. Also returns the lines of its standard
    /// error, which end with the process. The kernel kills it when the calling thread ends.
    pub(crate) fn start(
        arguments: &[String],
        variables: &[(&str, String)],
        removed: &[&str],
    ) -> io::Result<(OwnProgram, impl Iterator<Item = String> + Send + use<>)> {
        // With `/proc/self/exe`, `ps` and `top` would call the process "exe".
        let mut command = Command::new(std::env::current_exe()?);
        for name in removed {
            command.env_remove(name);
        }
        command.args(arguments).envs(variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        // In its parent's group, the process would get each Ctrl-C twice: from the terminal and from the parent.
        command.process_group(0);
        end_with_parent(&mut command);
        let mut child = command.spawn()?;
        let stderr = child.stderr.take().ok_or(ErrorKind::BrokenPipe)?;
        let lines = BufReader::new(stderr).split(b'\n').map_while(Result::ok);
        Ok((OwnProgram(child), lines.map(|line| String::from_utf8_lossy(&line).into_owned())))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn signal(&self, signal: i32) {
        signal_child(self.id(), signal);
    }

    pub(crate) fn wait(mut self) -> io::Result<ExitStatus> {
        self.0.wait()
    }
}
