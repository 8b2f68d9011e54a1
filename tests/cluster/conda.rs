//! Programs from conda-forge that Debian lacks. Each is installed below `target` on first use.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of a program in `package`, or prints why the test is skipped.
pub(crate) fn program(package: &str, program: &str) -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("conda");
    std::fs::create_dir_all(&root).expect("target is writable");
    // Tests run in parallel, and none may use a half-installed package.
    let lock = File::create(root.join("lock")).expect("target is writable");
    lock.lock().expect("the file can be locked");
    let prefix = root.join(package);
    let path = prefix.join("bin").join(program);
    if !path.exists()
        && let Err(why) = install(package, &prefix)
    {
        eprintln!("skipped: micromamba cannot install {package}: {why}");
        return None;
    }
    Some(path)
}

fn install(package: &str, prefix: &Path) -> Result<(), String> {
    let mut command = Command::new("micromamba");
    command.args(["create", "-qy", "--override-channels", "-c", "conda-forge", "-p"]);
    let output = command.arg(prefix).arg(package).output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}
