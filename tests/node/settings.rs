//! Settings and files as people write them: each test is named after what the user does.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::node::start::refused;
use crate::process::{Node, command, output, scratch};

fn write(dir: &Path, name: &str, bytes: impl AsRef<[u8]>) {
    std::fs::write(dir.join(name), bytes).expect("scratch is writable");
}

fn mode(path: &Path) -> u32 {
    let metadata = std::fs::metadata(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    metadata.permissions().mode() & 0o777
}

/// Starts a node that takes its directory from the environment alone.
fn start_in(cwd: &Path, dir: &str) -> Node {
    Node::start(cwd, &[("KVSTORE_DIR", dir)], &["-cores", "1"])
}

#[test]
fn stating_the_limits_of_the_disk() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("DISK_LIMITS", "3000,125MB")], &["-cores", "2"]);
    let metrics: serde_json::Value = serde_json::from_slice(&node.request("GET /metrics", "", "").body).unwrap();
    assert_eq!(metrics["disk_limit"], 2850);
    assert!(node.stop().success());
}

#[test]
fn quoting_values_for_docker_env_file() {
    let dir = scratch();
    let node = start_in(dir.path(), "\"./data/node1\"");
    assert!(dir.path().join("data/node1/NODE").exists());
    assert!(!dir.path().join("\".").exists());
    assert!(node.stop().success());
}

/// An older release kept the quotes, and so has stored its data in such a directory.
#[test]
fn having_data_in_a_folder_with_quotes_in_its_name() {
    let dir = scratch();
    let plain = start_in(dir.path(), "./one");
    assert!(plain.stop().success());
    let odd = dir.path().join("\".");
    std::fs::create_dir(&odd).expect("scratch is writable");
    std::fs::rename(dir.path().join("one"), odd.join("one\"")).expect("the same disk");
    let node = start_in(dir.path(), "\"./one\"");
    let printed = node.printed();
    assert!(printed.contains("WARN KVSTORE_DIR (environment): there is data in"), "{printed}");
    assert!(!dir.path().join("one").exists(), "no second store");
    assert!(node.stop().success());
}

#[test]
fn writing_a_tilde_or_home_where_no_shell_expands_it() {
    let dir = scratch();
    write(dir.path(), "in.env", "KVSTORE_DIR=~/data\n");
    for (args, variable, exit) in [
        (&["-dir=~/data"][..], "", 2),
        (&["-env-file", "in.env"], "", 1),
        (&[], "$HOME/data", 1),
        (&[], "'${HOME}/data'", 1),
    ] {
        let mut program = command(dir.path());
        program.env("HOME", "/home/me").env("KVSTORE_DIR", variable);
        let (error, hint) = refused(&output(program.args(args)), exit);
        assert!(error.starts_with("KVSTORE_DIR ("), "{error}");
        assert!(hint.starts_with("allowed: /home/me/data ("), "{hint}");
    }
    let mut program = command(dir.path());
    program.env("HOME", "/home/me").args(["-env-file", "~/my.env"]);
    let (_, hint) = refused(&output(&mut program), 2);
    assert!(hint.starts_with("name /home/me/my.env"), "{hint}");
    let names = std::fs::read_dir(dir.path()).expect("scratch is readable");
    assert_eq!(names.count(), 1, "a refused start leaves no folder");
}

#[test]
fn quoting_a_token() {
    const TOKEN: &str = "0123456789abcdef";
    let dir = scratch();
    let quoted = format!("\"{TOKEN}\"");
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", &quoted)], &["-cores", "1"]);
    for (token, status) in [(TOKEN, 404), (&*quoted, 404), ("0123456789abcdeX", 401)] {
        let answer = node.request("GET /get?key=a", &format!("Authorization: Bearer {token}"), "");
        assert_eq!(answer.status, status, "{token}");
    }
    assert!(node.stop().success());
}

#[test]
fn starting_in_the_folder_of_another_program() {
    let dir = scratch();
    write(
        dir.path(),
        ".env",
        "JWT_KEY=\"-----BEGIN KEY-----\nMIIEpAIB\nq7aX==\n-----END KEY-----\"\nphp.ini: on\nNET_HOST_NAMES=\n\
         KVSTORE_SHARDS=\nCACHE_SIZE=32MB\nRE=\"\\d\"\n",
    );
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let printed = node.printed();
    assert!(!printed.contains("WARN"), "{printed}");
    assert!(!printed.contains("MIIE") && !printed.contains("q7aX"), "{printed}");
    assert!(node.stop().success());
}

/// Notepad, PowerShell's `>` and old editors.
#[test]
fn saving_the_settings_as_other_editors_do() {
    let text = "MEMTABLE_SIZE=\"32MB\"\r\nCLUSTER_VIRTUAL_NODES=20\r\n";
    let wide = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
        let units = text.encode_utf16().flat_map(bytes);
        [mark, &units.collect::<Vec<u8>>()].concat()
    };
    for bytes in [
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        wide(b"\xff\xfe", u16::to_le_bytes),
        wide(b"\xfe\xff", u16::to_be_bytes),
        text.replace("\r\n", "\r").into_bytes(),
    ] {
        let dir = scratch();
        write(dir.path(), ".env", &bytes);
        let node = Node::start(dir.path(), &[], &["-cores", "1"]);
        let printed = node.printed();
        assert!(printed.contains("MemTable Size:    32 MB\n"), "{printed}");
        assert!(printed.contains("Virtual Nodes:    20\n"), "{printed}");
        assert!(!printed.contains("WARN"), "{printed}");
        assert!(node.stop().success());
    }
}

#[test]
fn making_a_mistake_that_would_leave_the_node_open_or_alone() {
    const TOKEN: &str = "0123456789abcdef";
    let dir = scratch();
    for (settings, error, hint) in [
        (&[("CLUSTER_PEERS", "localhost:1")][..], "environment: unknown setting CLUSTER_PEERS", "mean KVSTORE_PEERS?"),
        (&[("CLIENT_TOKENS", TOKEN)], "environment: unknown setting CLIENT_TOKENS", "mean CLIENT_TOKEN?"),
        (&[("CLIENT_TOKEN", "")], "CLIENT_TOKEN (environment) is empty", "give it a value"),
        (&[("TLS_CERT_FILE", "node.pem")], "TLS_CERT_FILE (environment) is set and", "set TLS_MODE"),
        (&[("CLIENT_TOKEN", TOKEN), ("NET_LISTEN", "0.0.0.0")], "in clear text", "TLS_MODE=off"),
    ] {
        let mut node = command(dir.path());
        node.env("INVALID_SETTING_EXIT_CODE", "78").envs(settings.iter().copied());
        let (found, advice) = refused(&output(&mut node), 78);
        assert!(found.contains(error) && advice.contains(hint), "{found}; {advice}");
    }
    assert!(!dir.path().join("data").exists(), "a refused start touches nothing");
}

#[test]
fn running_in_a_pod_beside_a_service_named_kvstore() {
    let dir = scratch();
    let variables = [
        ("KVSTORE_SERVICE_HOST", "10.0.0.1"),
        ("KVSTORE_PORT", "tcp://10.0.0.1:8081"),
        ("KVSTORE_PORT_8081_TCP_PORT", "8081"),
        ("CLUSTER_NAME", "production"),
        ("CLUSTER_ZONE", "europe-west1-b"),
        ("KVSTORE_VERSION", "1"),
    ];
    write(dir.path(), ".env", b"CORS_ORIGIN=*\n");
    let node = Node::start(dir.path(), &variables, &["-cores", "1"]);
    assert!(!node.printed().contains("WARN"), "{}", node.printed());
    assert!(node.stop().success());
}

#[test]
fn sharing_the_machine_with_other_users() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    node.connect().put("a", "b").expect("an answer");
    assert!(!node.printed().contains("every user"), "a new folder is closed");
    assert!(node.stop().success());
    let mut folders = vec![dir.path().join("data")];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        assert_eq!(mode(&folder) & 0o027, 0, "{folder:?}");
        for entry in std::fs::read_dir(&folder).expect("it is ours") {
            let path = entry.expect("it is ours").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                assert_eq!(mode(&path) & 0o137, 0, "{path:?}");
                files += 1;
            }
        }
    }
    assert!(files > 5, "{files} files");
}

#[test]
fn keeping_a_data_folder_that_everybody_can_read() {
    // The directories of `scratch` are inaccessible to other users, so this test uses `/tmp`.
    let dir = tempfile::tempdir_in("/tmp").expect("there is a /tmp");
    let data = dir.path().join("data");
    std::fs::create_dir(&data).expect("it is ours");
    for folder in [dir.path(), &data] {
        let open = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(folder, open).expect("it is ours");
    }
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let printed = node.printed();
    assert!(printed.contains("WARN every user of this machine can read the data in ./data"), "{printed}");
    assert!(node.stop().success());
}
