//! What comes with the program: completion for shells, name lookup in the static build, and the Debian package.

use std::path::Path;
use std::process::Command;

use crate::node::real_clients::{is_installed, runs};
use crate::process::{output, scratch};

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvstore");

/// Runs a script in `dir`, where `kvstore` is the program, and returns what it has printed.
fn shell(name: &str, script: &str, dir: &Path) -> String {
    let folder = Path::new(PROGRAM).parent().expect("a folder").display();
    let path = format!("{folder}:{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new(name);
    command.args(["-c", script]).current_dir(dir).env("PATH", path).env("HOME", dir);
    output(&mut command).exits(0).out()
}

#[test]
fn shells_complete_commands_and_their_flags() {
    let dir = scratch();
    for (name, script) in [
        (
            "bash",
            "source <(kvstore completion bash); COMP_WORDS=(LINE); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))\n\
                  _kvstore kvstore; printf '%s\\n' \"${COMPREPLY[@]}\"",
        ),
        // zsh completes nothing without a terminal, so stubs print the candidates that it is given.
        (
            "zsh",
            "compdef() { : }; compadd() { print -l $@ }; source <(kvstore completion zsh)\n\
                 words=(LINE); CURRENT=$#words; _kvstore",
        ),
        ("fish", "kvstore completion fish | source; complete -C 'LINE'"),
    ] {
        if !is_installed(name, runs(name, &["--version"])) {
            continue;
        }
        for (line, want) in [
            ("ex", "export"),
            ("help ba", "backup"),
            ("help se", "settings"),
            ("-po", "-port"),
            ("-port 1 -di", "-dir"),
            ("export -", "-continue"),
            ("verify -", "-settle"),
            ("bench -", "-z"),
            ("sim -", "-jobs"),
            ("rest", "restore"),
            ("restore --me", "--member"),
            ("--po", "--port"),
            ("cluster re", "replace"),
            ("cluster -q c", "cancel"),
            ("cluster add --dr", "--dry-run"),
            ("bench co", "compare"),
            ("bench compare -f", "-fail-if"),
            ("completion z", "zsh"),
        ] {
            let offered = shell(name, &script.replace("LINE", &format!("kvstore {line}")), dir.path());
            let has = |word| offered.lines().any(|line| line == word);
            assert!(has(want) && (line.starts_with('-') || !has("-port")), "{name}, {line}: {offered}");
        }
    }
}

/// A static build of the whole program takes minutes, so only the file that looks up names is linked statically. The
/// NSS module of this test aborts when it is loaded. The network namespace keeps DNS queries from leaving the test.
#[test]
fn a_static_program_looks_up_names_without_loading_nss_modules() {
    let may = runs("unshare", &["-rmn", "test", "-f", "/etc/nsswitch.conf"])
        && runs("sh", &["-c", "test -f $(cc -print-file-name=libc.a)"]);
    if !is_installed("a static glibc, with the right to make namespaces,", may) {
        return;
    }
    let dir = scratch();
    let source = format!(
        "#[path = {:?}] mod lookup;
        fn main() {{
            for name in std::env::args().skip(1) {{
                println!(\"{{:?}}\", lookup::addresses(&name).ok());
            }}
        }}",
        concat!(env!("CARGO_MANIFEST_DIR"), "/src/rt/lookup.rs")
    );
    std::fs::write(dir.path().join("names.rs"), source).expect("a scratch directory");
    output(
        Command::new("rustc").args(["--edition=2024", "-Ctarget-feature=+crt-static", "names.rs"]).current_dir(&dir),
    )
    .exits(0);
    let script = "set -e
        echo 'void abort(void); __attribute__((constructor)) void load(void) { abort(); }' >module.c
        cc -shared -fPIC -o libnss_aborts.so.2 module.c
        echo 'hosts: aborts files dns' >nsswitch.conf
        echo '127.0.0.7 listed' >hosts
        unshare -rmn sh -ec '
            mount --bind nsswitch.conf /etc/nsswitch.conf
            mount --bind hosts /etc/hosts
            LD_LIBRARY_PATH=$PWD ./names listed:1 unknown.invalid:2 localhost:3'";
    assert_eq!(shell("sh", script, dir.path()), "Some([127.0.0.7:1])\nNone\nSome([127.0.0.1:3, [::1]:3])\n");
}

#[test]
#[ignore = "long run"]
fn the_debian_package_installs_into_a_folder_and_keeps_settings_and_data() {
    let tools = ["dpkg-shlibdeps", "systemd-sysusers", "systemd-tmpfiles"];
    let may = runs("sh", &["-c", "test $(id -u) = 0"]) && tools.iter().all(|tool| runs(tool, &["--version"]));
    if !is_installed("dpkg-dev with systemd's tools, as root,", may) {
        return;
    }
    let script = format!(
        "set -ex
        deb=$(HOME='{}' KVSTORE_BIN='{PROGRAM}' DPKG_DEB_COMPRESSOR_TYPE=none '{}/deploy/debian/build.sh' .)
        dpkg-deb --field \"$deb\" Depends | grep 'libc6 (>= .*systemd'
        mkdir -p root/var/lib/dpkg root/var/lib/kvstore
        dpkg() {{ command dpkg --root=\"$PWD/root\" --log=log --path-include='*' --force-script-chrootless --force-depends \"$@\"; }}
        dpkg -i \"$deb\"
        root$(sed -n 's/^ExecStart=//p' root/usr/lib/systemd/system/kvstore.service) version
        grep '^rustls ' root/usr/share/doc/kvstore/copyright
        test -z \"$(grep -E '^(rcgen|serde_derive|cc) ' root/usr/share/doc/kvstore/copyright)\"
        zgrep 'Copyright 2020 Jens Axboe' root/usr/share/doc/kvstore/third-party-notices.gz
        grep ^kvstore: root/etc/passwd
        test $(stat -c %a root/etc/kvstore/kvstore.env) = 600
        test $(stat -c %g root/etc/kvstore) != 0
        echo mine | tee root/etc/kvstore/kvstore.env root/var/lib/kvstore/NODE
        dpkg -i \"$deb\"
        grep mine root/etc/kvstore/kvstore.env
        dpkg --purge kvstore
        test ! -e root/usr/bin/kvstore -a -e root/var/lib/kvstore/NODE",
        // The script runs cargo, which finds its toolchain and the sources of crates in the real home directory.
        std::env::var("HOME").unwrap_or_default(),
        env!("CARGO_MANIFEST_DIR")
    );
    shell("bash", &script, scratch().path());
}
