//! What comes with the program: completion for shells, and the Debian package.

use std::path::Path;
use std::process::Command;

use crate::process::scratch;
use crate::real_clients::{is_there, runs, succeeded};

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvstore");

/// Runs a script in `dir`, where `kvstore` is the program, and returns what it has printed.
fn shell(name: &str, script: &str, dir: &Path) -> String {
    let folder = Path::new(PROGRAM).parent().expect("a folder").display();
    let path = format!(
        "{folder}:{}:/usr/sbin:/sbin",
        std::env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new(name);
    command
        .args(["-c", script])
        .current_dir(dir)
        .env("PATH", path)
        .env("HOME", dir);
    let output = command.output().expect("it was found before");
    succeeded(&output, script);
    String::from_utf8_lossy(&output.stdout).into_owned()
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
        // Without a terminal zsh completes nothing: this shows what it is offered.
        (
            "zsh",
            "compdef() { : }; compadd() { print -l $@ }; source <(kvstore completion zsh)\n\
                 words=(LINE); CURRENT=$#words; _kvstore",
        ),
        (
            "fish",
            "kvstore completion fish | source; complete -C 'LINE'",
        ),
    ] {
        if !is_there(name, runs(name, &["--version"])) {
            continue;
        }
        for (line, want) in [
            ("ex", "export"),
            ("help ba", "backup"),
            ("-po", "-port"),
            ("-port 1 -di", "-dir"),
            ("export -", "-continue"),
            ("verify -", "-settle"),
            ("bench -", "-z"),
            ("sim -", "-jobs"),
        ] {
            let offered = shell(
                name,
                &script.replace("LINE", &format!("kvstore {line}")),
                dir.path(),
            );
            let has = |word| offered.lines().any(|it| it == word);
            assert!(
                has(want) && (line.starts_with('-') || !has("-port")),
                "{name}, {line}: {offered}"
            );
        }
    }
}

#[test]
fn the_debian_package_installs_into_a_folder_and_keeps_settings_and_data() {
    let tools = ["dpkg", "systemd-sysusers", "systemd-tmpfiles"];
    let may =
        runs("sh", &["-c", "test $(id -u) = 0"]) && tools.iter().all(|it| runs(it, &["--version"]));
    if !is_there("dpkg with systemd's tools, as root,", may) {
        return;
    }
    let script = format!(
        "set -ex
        deb=$(KVSTORE_BIN='{PROGRAM}' DPKG_DEB_COMPRESSOR_TYPE=none '{}/deploy/debian/build.sh' .)
        mkdir -p root/var/lib/dpkg root/var/lib/kvstore
        dpkg() {{ command dpkg --root=\"$PWD/root\" --log=log --force-script-chrootless --force-depends \"$@\"; }}
        dpkg -i \"$deb\"
        root$(sed -n 's/^ExecStart=//p' root/usr/lib/systemd/system/kvstore.service) version
        grep ^kvstore: root/etc/passwd
        test $(stat -c %a root/etc/kvstore/kvstore.env) = 600
        test $(stat -c %g root/etc/kvstore) != 0
        echo mine | tee root/etc/kvstore/kvstore.env root/var/lib/kvstore/NODE
        dpkg -i \"$deb\"
        grep mine root/etc/kvstore/kvstore.env
        dpkg --purge kvstore
        test ! -e root/usr/bin/kvstore -a -e root/var/lib/kvstore/NODE",
        env!("CARGO_MANIFEST_DIR")
    );
    shell("bash", &script, scratch().path());
}
