//! Runs a node and every command under `deploy/docker/seccomp.json`. The profile is loaded with libseccomp, as
//! container runtimes do.

#![expect(unsafe_code, reason = "libseccomp is loaded at run time")]

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::io::{BufRead, BufReader};
use std::mem::transmute;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process::{Node, command, free_port, output, scratch};

/// The command lines that need a running node, whose address replaces `URL`.
const ONLINE: &[&str] = &[
    "put k v",
    "get k",
    "scan",
    "ls",
    "du",
    "history k",
    "revert -to now k",
    "incr n",
    "expire n 1h",
    "del n",
    "lock l -- /bin/sh -c /bin/true;/bin/true",
    "export",
    "import URL rows.csv",
    "backup -into backups -keep 1",
    "compact",
    "top -once",
    "cluster",
    "config",
    "status URL",
    "bench -n 2 -c 1 URL/kv/k",
    "verify -duration 4s -c 1 -keys 2 URL",
];
const OFFLINE: &[&str] = &[
    "restore backups/latest restored",
    "check data",
    "salvage data salvaged",
    "reshard -shards 2 data resharded",
    "sim -seed 4",
    "completion bash",
    "help get",
    "version",
];

/// Applies the profile to this thread and the programs that it starts. Returns false if libseccomp is not installed.
fn load_profile() -> bool {
    type Symbol = *mut c_void;
    type Init = unsafe extern "C" fn(u32) -> *mut c_void;
    type Resolve = unsafe extern "C" fn(*const c_char) -> c_int;
    type AddRule = unsafe extern "C" fn(*mut c_void, u32, c_int, c_uint, ...) -> c_int;
    type Load = unsafe extern "C" fn(*mut c_void) -> c_int;

    let profile = include_str!("../../../deploy/docker/seccomp.json");
    let profile: Value = serde_json::from_str(profile).expect("JSON");
    let groups = profile["syscalls"].as_array().expect("a list").iter();
    let names = groups.flat_map(|group| group["names"].as_array().expect("a list"));
    let names = names.map(|name| CString::new(name.as_str().expect("a name")).expect("no NUL"));
    // SAFETY: every libseccomp.so.2 has these functions with these signatures, and the strings outlive the calls.
    unsafe {
        let library = libc::dlopen(c"libseccomp.so.2".as_ptr(), libc::RTLD_NOW);
        if library.is_null() {
            return false;
        }
        let symbol = |name: &CStr| libc::dlsym(library, name.as_ptr());
        let init = transmute::<Symbol, Init>(symbol(c"seccomp_init"));
        let resolve = transmute::<Symbol, Resolve>(symbol(c"seccomp_syscall_resolve_name"));
        let add_rule = transmute::<Symbol, AddRule>(symbol(c"seccomp_rule_add"));
        let load = transmute::<Symbol, Load>(symbol(c"seccomp_load"));
        let filter = init(libc::SECCOMP_RET_ERRNO | libc::EPERM.unsigned_abs());
        // A call that this architecture lacks has a negative number.
        for call in names.map(|name| resolve(name.as_ptr())).filter(|call| *call >= 0) {
            assert_eq!(add_rule(filter, libc::SECCOMP_RET_ALLOW, call, 0), 0);
        }
        assert_eq!(load(filter), 0);
    }
    true
}

/// An export ignores a failure to set its file's extended attribute, so its exit code does not show a refused call.
fn assert_export_records_its_time(mut export: Command, dir: &Path) {
    let file = std::fs::File::create(dir.join("export.ndjson")).expect("it is writable");
    assert!(export.stdout(file.try_clone().expect("a descriptor")).status().expect("it starts").success());
    // SAFETY: the name ends with NUL, and with a size of 0 the call writes nothing.
    let length = unsafe { libc::fgetxattr(file.as_raw_fd(), c"user.kvstore.as-of".as_ptr(), std::ptr::null_mut(), 0) };
    let error = std::io::Error::last_os_error();
    assert!(length >= 0 || error.raw_os_error() == Some(libc::ENOTSUP), "{error}");
}

fn run_all_commands(dir: &Path) {
    let node = Node::start(dir, &[("HISTORY", "1h")], &["-cores", "1"]);
    let url = format!("http://localhost:{}", node.port);
    let program = |line: &str| {
        let mut program = command(dir);
        program.env("KVSTORE_URL", &url).args(line.replace("URL", &url).split(' '));
        program
    };
    let run = |line: &&str| {
        let result = output(&mut program(line));
        assert!(result.status.success(), "{line}: {result:?}");
    };
    std::fs::write(dir.join("rows.csv"), "key,value\na,b\n").expect("it is writable");
    ONLINE.iter().for_each(run);
    assert_export_records_its_time(program("export"), dir);
    let input = dir.join("txn.json");
    std::fs::write(&input, r#"{"items":[{"key":"n","by":1}]}"#).expect("it is writable");
    let input = std::fs::File::open(input).expect("it exists");
    let result = program("txn").stdin(input).output().expect("it starts");
    assert!(result.status.success(), "txn: {result:?}");
    let refused = program("repair").output().expect("it starts");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("runs alone"), "repair: {refused:?}");
    let mut watch = program("watch").stdout(Stdio::piped()).spawn().expect("it starts");
    let first = BufReader::new(watch.stdout.take().expect("a pipe")).lines().next();
    watch.kill().expect("it is our child");
    watch.wait().expect("it is our child");
    assert!(first.expect("a line").expect("text").contains("begin"));
    assert!(node.stop().success());
    let mut dev =
        program(&format!("dev -nodes 1 -port {}", free_port())).stdout(Stdio::piped()).spawn().expect("it starts");
    let first = BufReader::new(dev.stdout.take().expect("a pipe")).lines().next();
    dev.kill().expect("it is our child");
    dev.wait().expect("it is our child");
    assert!(first.expect("a line").expect("text").contains("is running"));
    OFFLINE.iter().for_each(run);
}

#[test]
fn every_command_runs_under_the_shipped_profile() {
    let dir = scratch();
    let restored = dir.path().join("restored");
    std::fs::create_dir(&restored).expect("the scratch directory is writable");
    // Only root can do this, and only as root does `restore` change the owner of its copies.
    chown(&restored, Some(10_001), None).unwrap_or_default();
    let owner = |path: &Path| path.metadata().expect("it exists").uid();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            if !load_profile() {
                return println!("skipped: libseccomp is not installed");
            }
            run_all_commands(dir.path());
            assert_eq!(owner(&restored.join("shards")), owner(&restored));
        });
    });
}

#[test]
fn no_command_is_left_out() {
    let help = output(command(scratch().path()).args(["help", "commands"])).stdout;
    let help = String::from_utf8_lossy(&help);
    let usages = help.lines().filter_map(|line| line.strip_prefix("       kvstore "));
    let listed: BTreeSet<_> = usages.map(|line| line.split(' ').next()).collect();
    let tried = ONLINE.iter().chain(OFFLINE).chain(&["txn", "watch", "repair", "dev"]);
    assert_eq!(listed, tried.map(|line| line.split(' ').next()).collect());
}
