//! Real programs against three nodes, with a token for their prefixes and the settings of `docs/integrations.md`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::conda;
use crate::process::{Run, command_of, output, scratch};
use crate::three_nodes::{ThreeNodes, ports, wait_for_log, wait_until};

const MANUAL: &str = include_str!("../../docs/integrations.md");
const TOKEN: &str = "the-token-of-the-builds";
const RULES: &str = "prefix=ccache/ ttl=30d consistency=all\nprefix=sccache/ ttl=30d consistency=all\n";
const COMPILE: &str = "cc -c answer.c -o answer.o";

struct Fixture {
    nodes: ThreeNodes,
    dir: TempDir,
}

impl Fixture {
    /// Starts the nodes, unless one of `programs` is missing.
    fn start(programs: &[&str]) -> Option<Fixture> {
        for program in programs {
            if Command::new(program).arg("--version").output().is_err() {
                eprintln!("skipped: {program} is not installed");
                return None;
            }
        }
        let dir = scratch();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).expect("scratch is writable");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
            path.display().to_string()
        };
        write("answer.c", "int answer(void) { return 42; }\n");
        let tokens = format!("{TOKEN} prefix=ccache/ prefix=sccache/ prefix=files/");
        let nodes = ThreeNodes::start(&[
            ("CLIENT_TOKEN_FILE", &write("tokens", &tokens)),
            ("PREFIX_RULES_FILE", &write("rules", RULES)),
            ("CLUSTER_SECRET", "the-secret-of-the-members"),
        ]);
        Some(Fixture { nodes, dir })
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = command_of(program, self.dir.path());
        command.env("HOME", self.dir.path()).env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }

    /// Returns a shell that runs the manual's block with `text`, pointed at node `at`, and then its own arguments.
    fn after_block(&self, text: &str, at: usize) -> Command {
        let mut blocks = MANUAL.split("```bash\n").skip(1).filter_map(|rest| rest.split("```").next());
        let block = blocks.find(|block| block.contains(text)).expect(text);
        let address = format!("127.0.0.1:{}", self.nodes.port(at));
        let script = block.replace("localhost:8081", &address).replace("TOKEN@", &format!("{TOKEN}@"));
        let script = script.replace("=TOKEN", &format!("={TOKEN}")) + "\"$@\"";
        let mut command = self.command("bash");
        command.args(["-ec", &script, "bash"]);
        command
    }

    fn curl(&self, at: usize, target: &str, flags: &str) -> String {
        let url = format!("http://127.0.0.1:{}{target}", self.nodes.port(at));
        self.command("curl").run(&format!("-sS -u anybody:{TOKEN} {url} {flags}")).exits(0).out()
    }

    fn take_file(&self, name: &str) -> Vec<u8> {
        let path = self.dir.path().join(name);
        let bytes = fs::read(&path).expect(name);
        fs::remove_file(path).expect(name);
        bytes
    }

    fn assert_all_expire(&self, prefix: &str) {
        let lines = self.curl(2, &format!("/scan?prefix={prefix}&format=ndjson"), "-f");
        let count = |field| lines.matches(field).count();
        assert!(count("\"key\":") > 0 && count("\"key\":") == count("\"ends\":"), "{lines}");
        assert!(!lines.contains(&format!("\"key\":\"{prefix}/")), "{lines}");
    }
}

#[test]
fn ccache_finds_on_one_node_what_it_stored_through_another() {
    let Some(fixture) = Fixture::start(&["ccache", "cc", "curl"]) else {
        return;
    };
    let compile = |at: usize| {
        let ccache = |arguments| {
            let mut command = fixture.after_block("CCACHE_REMOTE", at);
            command.arg("ccache").env("CCACHE_DIR", format!("cache{at}"));
            command.run(arguments).exits(0).out()
        };
        ccache(COMPILE);
        (fixture.take_file("answer.o"), ccache("--print-stats"))
    };
    let (compiled, first) = compile(0);
    let (fetched, second) = compile(1);
    assert!(first.contains("remote_storage_hit\t0\n"), "{first}");
    assert!(second.contains("remote_storage_hit\t1\n"), "{second}");
    assert_eq!(compiled, fetched);
    fixture.assert_all_expire("ccache/");
}

#[test]
#[ignore = "long run"]
fn sccache_finds_on_one_node_what_it_stored_through_another() {
    let Some(program) = conda::program("sccache", "sccache") else {
        return;
    };
    let Some(fixture) = Fixture::start(&["cc", "curl"]) else {
        return;
    };
    let compile = |at: usize, counter: &str| {
        let [port] = ports();
        let sccache = |arguments| {
            let mut command = fixture.after_block("SCCACHE_WEBDAV", at);
            command.arg(&program);
            command.env("SCCACHE_SERVER_PORT", port.to_string()).env("SCCACHE_IDLE_TIMEOUT", "60");
            command.run(arguments).exits(0).out()
        };
        sccache(COMPILE);
        wait_until(counter, || {
            let text = sccache("--show-stats --stats-format=json");
            let stats: Value = serde_json::from_str(&text).expect("JSON");
            stats.pointer(counter).is_some_and(|count| count == 1).then_some(()).ok_or(text)
        });
        sccache("--stop-server");
        fixture.take_file("answer.o")
    };
    assert_eq!(compile(0, "/stats/cache_writes"), compile(1, "/stats/cache_hits/counts/C~1C++"));
    fixture.assert_all_expire("sccache/");
}

#[test]
#[ignore = "long run"]
fn rclone_fetches_a_value_that_has_changed_but_kept_its_size() {
    let Some(program) = conda::program("rclone", "rclone") else {
        return;
    };
    let Some(fixture) = Fixture::start(&["curl"]) else {
        return;
    };
    for value in ["old", "new"] {
        fixture.curl(0, "/kv/files/report.csv?w=3", &format!("-f -d {value}"));
        let mut command = fixture.after_block("rclone copyto", 1);
        command.env("PATH", format!("{}:/usr/bin:/bin", program.parent().expect("a folder").display()));
        assert_eq!(command.run("cat report.csv").exits(0).out(), value);
    }
}

#[test]
#[ignore = "long run"]
fn curl_resumes_a_download_on_any_node() {
    let Some(fixture) = Fixture::start(&["curl"]) else {
        return;
    };
    let value: Vec<u8> = (0..20_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(fixture.dir.path().join("value"), &value).expect("scratch is writable");
    let tag = fixture.curl(0, "/kv/files/a?w=3", "-f --data-binary @value -o ok -w %header{etag}");
    for (at, target) in [(1, "/kv/files/a"), (2, "/kv/files/a?r=3")] {
        let get = |flags: &str| fixture.curl(at, target, &format!("-o copy -w %{{http_code}} {flags}"));
        assert_eq!(get(&format!("-r 0-30000 -H If-Range:{tag}")), "206");
        assert_eq!([get("-C -"), get("-C -")], ["206", "416"]);
        assert!(fixture.take_file("copy") == value);
    }
    let refused = fixture.curl(0, "/kv/files/a", "-i -u anybody:wrong");
    assert!(refused.contains("WWW-Authenticate: Bearer") && !refused.contains("Basic"), "{refused}");
    assert!(fixture.curl(0, "/kv/other", "-i -d v").starts_with("HTTP/1.1 403"));
}

#[test]
#[ignore = "long run"]
fn rules_are_reloaded_unless_they_are_malformed() {
    let Some(fixture) = Fixture::start(&["curl"]) else {
        return;
    };
    let reload = |rules: &str, logged| {
        fs::write(fixture.dir.path().join("rules"), rules).expect("scratch is writable");
        wait_for_log(fixture.nodes.node(0), logged);
    };
    let expires = |key: &str| {
        fixture.curl(0, &format!("/kv/{key}?w=3"), "-f -d v");
        fixture.curl(0, &format!("/kv/{key}"), "-fI").contains("X-KV-TTL")
    };
    let has_failed = || fixture.curl(0, "/metrics", "-f").contains("\"reload_failed\":1");
    reload("prefix=files/ ttl=1h\nttl=1h\n", "rules:2 ");
    assert_eq!([expires("ccache/a"), expires("files/a"), has_failed()], [true, false, true]);
    let mut other = crate::process::command(fixture.dir.path());
    let refused = output(other.env("PREFIX_RULES_FILE", "rules").args(["-port", &ports::<1>()[0].to_string()]));
    assert!(!refused.status.success() && refused.err().contains("rules:2 "), "{refused:?}");
    reload("prefix=files/ ttl=1h\n", "prefix rules were read again");
    assert_eq!([expires("ccache/a"), expires("files/a"), has_failed()], [false, true, false]);
    let cluster: Value = serde_json::from_str(&fixture.curl(0, "/cluster", "-f")).expect("JSON");
    let members = cluster["members"].as_array().expect("members");
    assert!(members.iter().any(|member| member["prefix_rules_hash"].as_u64() > Some(0)), "{cluster}");
}
