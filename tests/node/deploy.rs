//! The files in `deploy/` name only things that exist: metrics of a running node, settings of this program.

mod seccomp_profile;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use kvstore::cli::config::settings::SETTINGS;

use crate::cluster::sharing::write_private;
use crate::process::{Node, free_port, scratch};

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the words of a text that may be names.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
}

fn metrics_with_a_named_token() -> String {
    const TOKEN: &str = "a-token-with-a-name";
    let dir = scratch();
    let tokens = write_private(dir.path(), "tokens", &format!("{TOKEN} name=reports"));
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN_FILE", &tokens)], &[]);
    node.request("GET /metrics?format=prometheus", &format!("Authorization: Bearer {TOKEN}"), "").text()
}

/// A panel or an alert on a metric that is gone stays silent for ever.
#[test]
fn rules_and_dashboard_name_metrics_that_exist() {
    let dir = scratch();
    // Some metrics exist only on members of a cluster. The latency needs a peer that answers, and the time for which
    // purging is held up needs one that is down.
    let other_dir = scratch();
    let ports = [free_port(), free_port(), free_port()];
    let peers = ports.map(|port| format!("localhost:{port}")).join(",");
    let start = |dir: &Path, port| Node::try_start(dir, port, &[], &["-peers", &peers]).expect("the member starts");
    let node = start(dir.path(), ports[0]);
    let _peer = start(other_dir.path(), ports[1]);
    let third_dir = scratch();
    let third = start(third_dir.path(), ports[2]);
    crate::three_nodes::wait_for_health(&node, 200, "ok");
    third.kill();
    let since = Instant::now();
    let page = loop {
        let page = node.connect().get("/metrics?format=prometheus");
        let page = page.expect("an answer").text();
        let has = |name| page.contains(&format!("\n{name}"));
        if has("kvstore_peer_latency_seconds") && has("kvstore_purge_held_seconds") {
            break page;
        }
        assert!(since.elapsed().as_secs() < 60, "a metric is missing: {page}");
        std::thread::sleep(Duration::from_millis(20));
    };
    let page = page + &metrics_with_a_named_token();
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let mut there: BTreeSet<&str> = samples.filter_map(|line| words(line).next()).collect();
    // Some kernels do not tell for how long a thread has waited for a CPU.
    if std::fs::read_to_string("/proc/thread-self/schedstat").ok().is_none_or(|numbers| numbers == "0 0 0\n") {
        there.insert("kvstore_core_cpu_wait_seconds_total");
    }
    assert!(there.len() > 30, "{page}");
    for name in ["prometheus/rules.yml", "prometheus/rules-test.yml", "grafana/kvstore.json"] {
        let text = file(name);
        let is_metric = |word: &&str| word.starts_with("kvstore_") || word.starts_with("process_");
        let named: BTreeSet<&str> = words(&text).filter(is_metric).collect();
        assert!(named.len() >= 5, "{name}: {named:?}");
        let missing: Vec<&&str> = named.difference(&there).collect();
        assert!(missing.is_empty(), "{name} names {missing:?}");
    }
}

/// Lines that are commented out are checked too: they are there to be used.
#[test]
fn settings_in_the_files_are_settings_of_the_program() {
    const OTHERS: [&str; 3] = ["POD_NAME", "POD_NAMESPACE", "POD_DOMAIN"];
    for name in [
        "systemd/backup.env",
        "systemd/kvstore.env",
        "systemd/kvstore.service",
        "docker/Dockerfile",
        "docker/compose.yaml",
        "docker/compose.io-uring.yaml",
        "k8s/components/backup/kustomization.yaml",
        "k8s/components/io-uring/kustomization.yaml",
        "k8s/components/qualified-names/kustomization.yaml",
        "k8s/components/tls/kustomization.yaml",
        "k8s/kustomization.yaml",
        "k8s/statefulset.yaml",
    ] {
        let text = file(name);
        let prefixes = ["KVSTORE_", "NET_", "CLUSTER_", "CLIENT_", "ADMIN_", "TLS_", "IO_", "POD_"];
        let named = words(&text).filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)));
        let unknown = |word: &&str| !SETTINGS.iter().any(|row| row.env == *word) && !OTHERS.contains(word);
        let unknown: Vec<&str> = named.filter(unknown).collect();
        assert!(unknown.is_empty(), "{name} names {unknown:?}");
    }
}

/// A full disk, and an address that is not there yet, end a start with the same code as a wrong setting.
#[test]
fn the_service_restarts_after_transient_failures() {
    let text = file("systemd/kvstore.service");
    let value = |name: &str| {
        let found = text.lines().find_map(|line| line.strip_prefix(name));
        found.unwrap_or_else(|| panic!("{name} is not in it"))
    };
    assert_eq!(value("Restart="), "on-failure");
    assert_eq!(value("RestartSec="), "5");
    let never: Vec<&str> = value("RestartPreventExitStatus=").split(' ').collect();
    assert_eq!(never, ["2", "78"]);
}

/// An image that is built as one file says must be the one that another file starts.
#[test]
fn all_files_name_the_same_image() {
    let image = concat!("kvstore:", env!("CARGO_PKG_VERSION"));
    for name in [
        "README.md",
        "docker/Dockerfile",
        "docker/compose.yaml",
        "k8s/components/backup/cronjob.yaml",
        "k8s/statefulset.yaml",
    ] {
        let text = file(name);
        let is_image = |word: &&str| word.starts_with("kvstore:") && word.contains('.');
        let named: Vec<&str> = text.split_whitespace().filter(is_image).collect();
        assert!(!named.is_empty(), "{name}");
        assert!(named.iter().all(|name| *name == image), "{name}: {named:?}");
    }
    // A tag here would replace that of the manifest.
    assert!(!file("k8s/kustomization.yaml").contains("newTag"));
}

/// Member names determine the ring, and Kubernetes refuses to change the other lines in an existing StatefulSet.
#[test]
fn the_manifests_can_be_applied_to_an_existing_cluster() {
    let text = file("k8s/statefulset.yaml") + &file("k8s/kustomization.yaml");
    let lines: BTreeSet<&str> = text.lines().map(str::trim).collect();
    for line in [
        r#"- { name: KVSTORE_ADVERTISE, value: "$(POD_NAME).kvstore-peers:8081" }"#,
        "- KVSTORE_PEERS=kvstore-0.kvstore-peers:8081,kvstore-1.kvstore-peers:8081,kvstore-2.kvstore-peers:8081",
        "metadata: { name: kvstore }",
        "serviceName: kvstore-peers",
        "podManagementPolicy: Parallel",
        "selector: { matchLabels: { app: kvstore } }",
        "- metadata: { name: data }",
        "accessModes: [ReadWriteOnce]",
        "resources: { requests: { storage: 50Gi } }",
    ] {
        assert!(lines.contains(line), "deploy/k8s has lost: {line}");
    }
}

/// The node refuses a file of tokens that others may read, and `kvstore.tmpfiles.conf` sets its mode at every boot.
#[test]
fn the_token_file_is_readable_only_by_its_owner() {
    let text = file("systemd/kvstore.tmpfiles.conf");
    let mut lines = text.lines().map(str::split_whitespace);
    let mut line = lines.find_map(|mut words| words.find(|word| word.ends_with("token")).and(Some(words)));
    let mode = line.as_mut().and_then(Iterator::next).expect("a mode");
    assert_eq!(mode, "0600", "{text}");
}

/// A token in an environment variable, or in a file that is mounted with `subPath`, changes only with a restart.
#[test]
fn kubernetes_mounts_the_token_as_a_file_that_rotates() {
    for name in ["k8s/statefulset.yaml", "k8s/components/backup/cronjob.yaml"] {
        let text = file(name);
        for line in [
            "- { name: CLIENT_TOKEN_FILE, value: /tokens/client-token }",
            "- { name: tokens, mountPath: /tokens, readOnly: true }",
            &format!("defaultMode: {}", 0o440),
            "fsGroup: 10001",
        ] {
            assert!(text.lines().any(|written| written.trim() == line), "{name}: {line}");
        }
        assert!(text.contains("{ key: client-token, path: client-token }"), "{name}");
        assert!(words(&text).all(|word| word != "CLIENT_TOKEN"), "{name}");
    }
}

/// Without the first, a pod does not start. Without the second, nobody could scale the cluster.
#[test]
fn kubernetes_chooses_a_tls_mode_and_mounts_an_admin_token() {
    assert!(file("k8s/kustomization.yaml").contains("- TLS_MODE=off\n"));
    let pod = file("k8s/statefulset.yaml");
    assert!(pod.contains("{ name: ADMIN_TOKEN_FILE, value: /tokens/admin-token }"));
    assert!(pod.contains("{ key: admin-token, path: admin-token }"));
    for name in ["README.md", "k8s-test/scenarios.sh"] {
        assert!(file(name).contains("--from-literal=admin-token="), "{name}");
    }
}

/// The nodes behind a proxy may be on loopback, and then need no token.
#[test]
fn the_proxies_listen_only_on_loopback() {
    for (name, directive) in [("proxy/nginx.conf", "listen "), ("proxy/haproxy.cfg", "bind ")] {
        let text = file(name);
        let addresses: Vec<&str> = text.lines().filter_map(|line| line.trim().strip_prefix(directive)).collect();
        assert!(matches!(addresses[..], ["127.0.0.1:8080" | "127.0.0.1:8080;"]), "{name}: {addresses:?}");
    }
}

/// Kubernetes stops a pod for an update even while one with a lower number is down.
#[test]
fn the_documented_update_waits_for_a_healthy_cluster() {
    let text = file("README.md");
    let (_, section) = text.split_once("### Updating").expect("a section");
    let (before, _) = section.split_once("kubectl apply").expect("an update");
    for check in ["kubectl rollout status", "/kvstore status &&"] {
        assert!(before.contains(check), "{check}");
    }
}

/// Compose builds services concurrently, and all but the first build of one tag can fail.
#[test]
fn one_compose_service_builds_the_image() {
    let text = file("docker/compose.yaml");
    let (shared, services) = text.split_once("\nservices:").expect("services");
    assert!(!shared.contains("build:"));
    assert_eq!(services.matches("build:").count(), 1);
    assert_eq!(services.matches("pull_policy: never").count(), 2);
}

/// Compose expands variables for every command, so a required one would also be required by `down`, `ps` and `logs`.
#[test]
fn every_variable_of_compose_has_a_default() {
    for rest in file("docker/compose.yaml").split("${").skip(1) {
        let (variable, _) = rest.split_once('}').expect("a closing brace");
        assert!(variable.contains(":-"), "{variable}");
    }
}

#[test]
fn the_image_is_built_with_its_scripts_and_without_local_settings() {
    let text = file("docker/Dockerfile.dockerignore");
    assert_eq!(text.lines().find(|line| !line.starts_with('#')), Some("*"));
    let included: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("!/")).collect();
    for path in ["deploy/static.sh", "deploy/static-notices.sh", "deploy/debian/notices.sh"] {
        assert!(included.contains(&path), "{path}");
    }
    for path in [".env", "deploy/docker/.env", "rust-toolchain.toml"] {
        assert!(!included.iter().any(|prefix| path.starts_with(prefix)), "{path}");
    }
}

#[test]
fn the_commands_for_podman_keep_the_health_check() {
    for name in ["../README.md", "README.md", "docker/Dockerfile"] {
        let text = file(name);
        let builds: Vec<&str> = text.lines().filter(|line| line.contains("docker build")).collect();
        assert!(!builds.is_empty(), "{name}");
        assert!(builds.iter().all(|line| line.contains("BUILDAH_FORMAT=docker ")), "{name}: {builds:?}");
    }
    let dockerfile = file("docker/Dockerfile");
    let check = dockerfile.lines().find(|line| line.starts_with("HEALTHCHECK")).expect("a health check");
    let (_, command) = check.split_once(" CMD ").expect("a command");
    assert!(file("README.md").contains(&format!("--health-cmd '{command}'")));
}

/// A file that cannot be parsed would be noticed only by those who use it.
#[test]
fn json_files_are_json() {
    for name in ["grafana/kvstore.json", "docker/seccomp.json"] {
        let read = serde_json::from_str::<serde_json::Value>(&file(name));
        assert!(read.is_ok(), "{name}: {read:?}");
    }
}
