//! The flags, the parsers of values and the help texts that several client commands share.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};

use super::pages::Range;
use super::print_hint;
use crate::base::history::read_time::{READ_TIME_FORMS, ReadTime};
use crate::base::limits::{IDEMPOTENCY_KEY_BYTES_MAX, KEY_BYTES_MAX};
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::args::url::{check_address_list, parse_node_list};
use crate::cli::args::{ArgError, Command, Help, QUIET, SINGLE_VALUED, SharedFlag, usage_error, usual_error};
use crate::cli::config::parse::{consistency, duration, integer};
use crate::node::api::request::write_options::{BAD_TTL, parse_condition, parse_ttl};
use crate::remote::client::{Client, Options, Receipts, WriteOptions};

const TIMEOUT_MS_MAX: u64 = 3_600_000;

/// The flags of every client command. Its help text lists only the levels that it describes in [`Help::shared_flags`].
#[derive(Clone, clap::Args)]
pub(super) struct Connection {
    /// nodes to connect to, one at a time [KVSTORE_URL, or the node that is configured here]
    #[arg(long, value_name = "url,..")]
    pub(super) url: Option<String>,
    #[arg(long, value_name = "number", hide = true, value_parser = replica_count)]
    pub(super) w: Option<u8>,
    #[arg(long, value_name = "number", hide = true, value_parser = replica_count)]
    pub(super) r: Option<u8>,
    #[arg(long, value_name = "level", hide = true, value_parser = level_name)]
    pub(super) consistency: Option<String>,
    /// how long to wait for an answer
    #[arg(long, value_name = "duration", default_value = "5s")]
    #[arg(value_parser = |text: &str| duration(text, 1, TIMEOUT_MS_MAX, "5s"))]
    timeout: Duration,
    /// print no errors or hints; check the exit code
    #[arg(long = "q", id = QUIET)]
    pub(super) quiet: bool,
}

impl Connection {
    pub(super) fn client(&self) -> Result<Client, StartError> {
        Client::from_settings(self.options()?)
    }

    /// Returns a client that reads the time of `-as-of`.
    pub(super) fn client_at(&self, time: &AsOf) -> Result<Client, StartError> {
        Client::from_settings(Options { as_of: time.as_of, ..self.options()? })
    }

    pub(super) fn options(&self) -> Result<Options, StartError> {
        self.options_with(&[])
    }

    /// Returns the options of a command whose operands `urls` name nodes too.
    pub(super) fn options_with(&self, urls: &[String]) -> Result<Options, StartError> {
        urls.iter().try_for_each(|operand| check_address_list(operand))?;
        let urls: Vec<&str> = urls.iter().chain(&self.url).map(String::as_str).collect();
        if self.consistency.is_some() && self.w.or(self.r).is_some() {
            return Err(usage_error("-consistency cannot be combined with -w or -r"));
        }
        Ok(Options {
            nodes: if urls.is_empty() { Vec::new() } else { parse_node_list(&urls.join(","))? },
            w: self.w,
            r: self.r,
            consistency: self.consistency.clone(),
            as_of: None,
            token_file: None,
            timeout: self.timeout,
            is_admin: false,
            quiet: self.quiet,
        })
    }

    /// Like [`Connection::options_with`], for a command that sends the admin token.
    pub(super) fn admin_options(&self, urls: &[String]) -> Result<Options, StartError> {
        Ok(Options { is_admin: true, ..self.options_with(urls)? })
    }

    /// Prints a hint if a key or a prefix ends with `*`, which is a wildcard in other stores.
    pub(super) fn hint_at_wildcard(&self, word: &[u8]) {
        let Some(prefix) = word.strip_suffix(b"*") else { return };
        let mut hint = format!("the * in {} is an ordinary character", quoted(word));
        if !prefix.is_empty() {
            hint += &format!("; for all keys that begin alike, use -prefix {}", quoted(prefix));
        }
        print_hint(self.quiet, &hint);
    }
}

/// The flags that say whether a write can be repeated.
#[derive(clap::Args)]
pub(super) struct Repeats {
    /// take effect once, even if the command is run again with this text within a day
    #[arg(long, value_name = "text", group = SINGLE_VALUED, value_parser = idempotency_key)]
    pub(super) idempotency_key: Option<String>,
    /// send no random idempotency key; that costs less, but the write cannot be repeated if its answer is lost
    #[arg(long, conflicts_with = "idempotency_key")]
    no_receipt: bool,
}

impl Repeats {
    pub(super) fn client(&self, connection: &Connection) -> Result<Client, StartError> {
        let receipts = match &self.idempotency_key {
            Some(key) => Receipts::OwnKey(key.clone()),
            None if self.no_receipt => Receipts::Off,
            None => Receipts::RandomKeys,
        };
        let mut client = connection.client()?;
        client.set_receipts(receipts);
        Ok(client)
    }
}

fn idempotency_key(text: &str) -> Result<String, String> {
    let is_printable = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if !is_printable || !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.trim().len()) {
        return Err(format!("1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable ASCII characters"));
    }
    Ok(text.to_owned())
}

/// A prefix, as an operand or as a flag.
#[derive(clap::Args)]
pub(super) struct Prefix {
    #[arg(value_parser = bytes(), conflicts_with = "prefix")]
    operand: Option<Bytes>,
    /// the same as PREFIX
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED, value_parser = bytes())]
    prefix: Option<Bytes>,
}

impl Prefix {
    pub(super) fn bytes(&self) -> &[u8] {
        self.operand.as_deref().or(self.prefix.as_deref()).unwrap_or_default()
    }
}

/// The part of a prefix, and the time, that a scan reads.
#[derive(Clone, clap::Args)]
pub(super) struct Bounds {
    /// start at this key
    #[arg(long, value_name = "key", group = SINGLE_VALUED, value_parser = bytes())]
    start: Option<Bytes>,
    /// end at this key, inclusive
    #[arg(long, value_name = "key", group = SINGLE_VALUED, value_parser = bytes())]
    end: Option<Bytes>,
    #[command(flatten)]
    pub(super) time: AsOf,
}

impl Bounds {
    pub(super) fn range(&self, prefix: &[u8], reverse: bool) -> Range {
        let [start, end] = [&self.start, &self.end].map(|bound| bound.clone().unwrap_or_default());
        Range { prefix: prefix.to_vec(), start, end, reverse }
    }
}

#[derive(Clone, clap::Args)]
pub(super) struct AsOf {
    /// read a snapshot from history: 2026-03-01T09:30:00Z, -10m, a version, or now
    #[arg(long, value_name = "time", group = SINGLE_VALUED, value_parser = time)]
    pub(super) as_of: Option<ReadTime>,
}

/// One key or value. clap would take a field that is spelt `Vec<u8>` for a list of numbers.
pub(super) type Bytes = Vec<u8>;

pub(super) fn bytes() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().map(OsString::into_vec)
}

pub(super) fn key() -> impl TypedValueParser<Value = Bytes> {
    bytes().try_map(|key| match key.len() {
        0 => Err(usage_error("the KEY is empty")),
        1..=KEY_BYTES_MAX => Ok(key),
        length => Err(usage_error(format!("the KEY has {length} bytes, and {KEY_BYTES_MAX} is the limit"))),
    })
}

/// Unlike clap's parser, this accepts an empty path, so that the command can say what is wrong.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

pub(super) fn count(text: &str) -> Result<u64, String> {
    integer(text, 1..=u64::MAX)
}

/// Parses `-if` into the options of a write without a TTL.
pub(super) fn condition(text: &str) -> Result<WriteOptions, &'static str> {
    let allowed = "absent, present, any, a version as get -version prints it, or present,VERSION";
    let (condition, if_present) = parse_condition(text.as_bytes()).ok_or(allowed)?;
    Ok(WriteOptions { condition: Some(condition), if_present, ttl: None })
}

pub(super) fn ttl(text: &str) -> Result<Duration, &'static str> {
    parse_ttl(text.as_bytes()).ok_or(BAD_TTL)
}

pub(super) fn time(text: &str) -> Result<ReadTime, &'static str> {
    ReadTime::parse(text.as_bytes()).ok_or(READ_TIME_FORMS)
}

fn replica_count(text: &str) -> Result<u8, String> {
    integer(text, 1..=255)
}

fn level_name(text: &str) -> Result<String, String> {
    consistency(text).map(|_| text.trim().to_ascii_lowercase())
}

/// Words an error in the command line. It has this hint if the user has written the switch with which `etcdctl` or
/// `consul kv` selects a prefix.
pub(super) fn explain_prefix_switch<C: Command>(error: ArgError, hint: &str) -> StartError {
    let is_prefix_switch = match &error {
        ArgError::UnknownFlag { flag, .. } | ArgError::MissingValue { flag } => flag == "-prefix" || flag == "-recurse",
        _ => false,
    };
    let failure = usual_error::<C>(error);
    if is_prefix_switch { failure.or_hint(hint) } else { failure }
}

pub(super) const TOKEN_NOTE: &str = "The token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE.";
pub(super) const ADMIN_TOKEN_NOTE: &str =
    "The token is taken from ADMIN_TOKEN or CLIENT_TOKEN, or from ADMIN_TOKEN_FILE or CLIENT_TOKEN_FILE.";
pub(super) const DASH_HINT: &str = "kvstore {name} -help; a KEY or VALUE that begins with a dash follows --";

pub(super) const URLS: SharedFlag = url("the same as URL.. [KVSTORE_URL, or the node that is configured here]");
pub(super) const CONSISTENCY: SharedFlag = SharedFlag::new(
    "consistency",
    "instead of a number of replicas: one, quorum, all, or local_quorum for a majority in the node's zone",
);
pub(super) const NO_PROGRESS: SharedFlag = quiet("print no progress, errors or hints; check the exit code");
/// The default is long because a node may have to flush or compact first.
pub(super) const BULK_TIMEOUT: SharedFlag =
    timeout("60s", "how long to wait for an answer; export and import also retry a refused request for this long");

pub(super) const fn url(help: &'static str) -> SharedFlag {
    SharedFlag::new("url", help)
}

pub(super) const fn timeout(default: &'static str, help: &'static str) -> SharedFlag {
    SharedFlag { default, ..SharedFlag::new("timeout", help) }
}

pub(super) const fn quiet(help: &'static str) -> SharedFlag {
    SharedFlag::new(QUIET, help)
}

impl Help {
    /// The defaults of a client command.
    pub(super) const CLIENT: Help = Help { lists_help_flag: true, ..Help::PLAIN };

    /// The defaults of a command that reads or writes single keys, as `get` and `put` do.
    pub(super) const KEYS: Help = Help {
        shared_flags: &[
            url("nodes to connect to [KVSTORE_URL, or the node that is configured here]. If one is silent or answers \
                 503, the next is tried; for a plain put or deletion, only if it was certainly not applied"),
            SharedFlag::new("w", "number of replicas that must store a write [the node's setting]"),
            SharedFlag::new("r", "number of replicas that must answer a read [the node's setting]"),
            CONSISTENCY,
            quiet("print no errors, hints or counts; check the exit code"),
        ],
        notes: &[
            "Put -- before a KEY or VALUE that begins with a dash.",
            TOKEN_NOTE,
            "Exit codes: 0 done or found, 1 not found or -if is false, 2 usage, 3 not done (refused, or no answer),\n\
             4 unknown: the write may have been applied",
        ],
        hint: DASH_HINT,
        ..Help::CLIENT
    };

    /// The defaults of a command that transfers all data.
    pub(super) const BULK: Help = Help {
        shared_flags: &[URLS, BULK_TIMEOUT, NO_PROGRESS],
        notes: &[
            TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 not done or only partly done, 4 unknown: the last request may have been \
             applied",
        ],
        ..Help::CLIENT
    };
}
