//! The files of settings, tokens, secrets and prefix rules. Settings are only parsed: no path or host in them is used.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use super::{Case, scratch};
use crate::cli::config::names::Checked;
use crate::cli::config::settings::SETTINGS;
use crate::cli::config::{Settings, load, prefix_rules, secrets, tokens};

pub(super) const SETTINGS_FILE: Case = Case::new(setting_seeds, settings);
pub(super) const TOKENS: Case = Case::new(|| in_both_encodings(TOKEN_LINES), token_file);
pub(super) const RULES: Case = Case::new(|| in_both_encodings(RULE_LINES), rule_file);
pub(super) const SECRETS: Case = Case::new(|| in_both_encodings(TOKEN_LINES), secret_file);

/// The syntax of the file, and values for the settings that have a syntax but no default.
const SETTING_LINES: &str = r#"export KVSTORE_PEERS=a:1,http://b.example:2/,[::1]:3 # comment
KVSTORE_DIR="./a\t\"b\" #1"
CLUSTER_ZONES='a:1=x,b:2=y'
CLUSTER_REPLICAS=x:2,y:1
NET_LISTEN=localhost,[::1],127.0.0.1
NET_HOST_NAMES=bücher.example,a.
CORS_ORIGINS=https://bücher.example:443,http://[::1]:80"#;
const TOKEN_LINES: &str =
    "0123456789abcdef0123456789abcdef name=ci rate=5 prefix=a%20/ prefix=b\r\n\n'fedcba9876543210fedcba9876543210'\n";
const RULE_LINES: &str =
    "# comment\nprefix=a%25/ ttl=30d consistency=quorum max-size=1GB\r\nprefix=a%25/b ttl=none history=7d # comment\n";

fn in_both_encodings(text: &str) -> Vec<Vec<u8>> {
    vec![text.into(), format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

fn setting_seeds() -> Vec<Vec<u8>> {
    let mut seeds = in_both_encodings(SETTING_LINES);
    seeds.push("NET_PROT=1".into());
    seeds.extend(SETTING_LINES.lines().map(Vec::from));
    seeds.extend(SETTINGS.iter().map(|setting| format!("{}={}", setting.env, setting.default).into_bytes()));
    seeds
}

/// A file that `-env-file` accepts must mean the same when it is found as `.env`.
fn settings(input: &[u8]) {
    let [named, found] = [Checked::Everything, Checked::AllSettings].map(|checked| {
        let mut settings = Settings::defaults();
        load::apply_bytes(".env", input, checked, &mut settings).map(|()| settings)
    });
    if named.is_ok() {
        assert_eq!(named, found);
    }
}

fn private_file(content: &[u8]) -> String {
    let path = scratch("config");
    std::fs::write(&path, content)
        .and_then(|()| std::fs::set_permissions(&path, Permissions::from_mode(0o600)))
        .expect("the scratch directory is writable");
    path.display().to_string()
}

fn token_file(input: &[u8]) {
    let mut settings = Settings::default();
    settings.token.file = Some(private_file(input));
    tokens::load_for_node(&settings).ok();
}

fn rule_file(input: &[u8]) {
    let prefix_rules_file = Some(private_file(input));
    prefix_rules::load(&Settings { prefix_rules_file, ..Settings::default() }).ok();
}

fn secret_file(input: &[u8]) {
    let cluster_secret_file = Some(private_file(input));
    secrets::load(&Settings { cluster_secret_file, ..Settings::default() }).ok();
}
