//! Pure. The flags of `kvstore import`, and which of them go together.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use super::format::{Format, InputOptions};
use super::migration::{Migration, Mode};
use super::records::RecordKey;
use super::source::{Address, Product, SourceOptions, is_source_url};
use crate::base::condition::Condition;
use crate::cli::StartError;
use crate::cli::args::url::{ADDRESS_RULE, is_address_list};
use crate::cli::args::{SINGLE_VALUED, usage_error};
use crate::cli::client::shared_flags::{Bytes, Connection, bytes, count, path, ttl};
use crate::cli::config::parse::integer;

#[derive(clap::Args)]
pub(in crate::cli) struct Import {
    /// The nodes and the input file, in any order.
    operands: Vec<OsString>,
    /// store each record as JSON, under the text or number in this field, such as id or user.id
    #[arg(long, value_name = "field", group = SINGLE_VALUED)]
    key: Option<String>,
    /// with -key or -from: put this before each key
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED)]
    prefix: Option<String>,
    #[arg(long, value_name = "name", value_parser = Format::from_name)]
    #[arg(help = "ndjson, array, batch, csv, tsv (without quoting), or object for a plain object as /scan returns \
                  it [auto]")]
    format: Option<FormatChoice>,
    /// "absent": do not overwrite existing values; much slower, because each row needs a request
    #[arg(long = "if", value_name = "condition", group = SINGLE_VALUED, value_parser = absent)]
    pub(super) condition: Option<Condition>,
    /// store at most this many rows a second, to leave the nodes time for other clients
    #[arg(long, value_name = "number", value_parser = rows_per_second)]
    pub(super) rate: Option<NonZeroU32>,
    /// rows without an expiry of their own expire after this time, such as 12h
    #[arg(long, value_name = "duration", value_parser = ttl)]
    pub(super) ttl: Option<Duration>,
    /// store nothing, and report all that cannot be imported
    #[arg(long = "dry-run")]
    pub(super) is_dry_run: bool,
    /// write what cannot be imported to this new file, and go on with the rest
    #[arg(long, value_name = "file", group = SINGLE_VALUED, value_parser = path())]
    pub(super) rejects: Option<PathBuf>,
    /// skip this many lines of NDJSON, or this many rows of another format
    #[arg(long, value_name = "number", value_parser = |text: &str| integer::<u64>(text, 0..=u64::MAX))]
    skip: Option<u64>,
    /// accept an incomplete export, whose last line with the row count is missing or wrong
    #[arg(long)]
    partial: bool,
    /// accept probable mistakes: a -key that is not unique, CSV rows that look like a header or like several rows, and
    /// unknown CSV columns or rows above the header, which are left out; with -follow, keys of other applications
    /// under the prefix, and a Redis that forbids CONFIG GET or CLIENT TRACKING
    #[arg(long)]
    pub(super) force: bool,
    #[arg(long, value_name = "source")]
    #[arg(help = "redis://[USER@]HOST[:PORT][/DATABASE] or etcd://[USER@]HOST[:PORT]; rediss:// and etcds:// use TLS")]
    from: Vec<String>,
    /// read only the source's keys with this prefix
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED)]
    from_prefix: Option<String>,
    /// ignore the source's keys with this prefix; may be repeated
    #[arg(long, value_name = "prefix", value_parser = bytes())]
    exclude: Vec<Bytes>,
    /// store each field of a hash as a key of its own: the hash's key, this separator, and the field
    #[arg(long, value_name = "separator", group = SINGLE_VALUED)]
    split_hashes: Option<String>,
    /// the file with the source's password [the variable SOURCE_PASSWORD]
    #[arg(long, value_name = "file")]
    from_password_file: Option<String>,
    /// the authorities that may issue the source's certificate [the system's]
    #[arg(long, value_name = "file")]
    from_ca_file: Option<String>,
    /// the client certificate to present to the source
    #[arg(long, value_name = "file")]
    from_cert_file: Option<String>,
    /// the key of that certificate
    #[arg(long, value_name = "file")]
    from_key_file: Option<String>,
    /// with -from: keep the copy current until Ctrl-C, including deletions
    #[arg(long)]
    pub(super) follow: bool,
    /// the file in which -follow lists the keys that it has copied [one in ~/.local/state/kvstore]
    #[arg(long, value_name = "file", group = SINGLE_VALUED, value_parser = path())]
    pub(super) state: Option<PathBuf>,
    /// let -follow take all keys under its prefix in kvstore as copied, and delete those that the source lacks
    #[arg(long)]
    pub(super) adopt: bool,
    /// let -follow delete this many keys at its start, even if they are much of the copy
    #[arg(long, value_name = "number", value_parser = count)]
    pub(super) allow_deletions: Option<u64>,
    /// with -from: store nothing, and list the keys that are missing, different or extra
    #[arg(long)]
    compare: bool,
    #[command(flatten)]
    pub(super) connection: Connection,
}

/// A format, or `None` to detect it.
type FormatChoice = Option<Format>;

/// What an import reads.
pub(super) enum Origin {
    /// A file, or standard input.
    File(Option<PathBuf>, InputOptions),
    Store(Migration),
}

impl Import {
    /// Returns the operands that name nodes.
    pub(super) fn urls(&self) -> Vec<String> {
        let words = self.operands.iter().map(|word| word.to_string_lossy().into_owned());
        words.filter(|word| is_address_list(word)).collect()
    }

    pub(super) fn origin(&self) -> Result<Origin, StartError> {
        let words = self.operands.iter().map(|word| word.to_string_lossy());
        // The message must not show the URL, which may have a password.
        if words.chain(self.connection.url.as_deref().map(Into::into)).any(|word| is_source_url(&word)) {
            let hint = "kvstore import -from redis://HOST:PORT URL, where URL is that of a node";
            return Err(StartError::usage("the URL of Redis or etcd follows -from", hint));
        }
        if !self.follow {
            let of_follower = [
                ("-state", self.state.is_some()),
                ("-adopt", self.adopt),
                ("-allow-deletions", self.allow_deletions.is_some()),
            ];
            refuse(of_follower, "goes with -follow")?;
        }
        let files: Vec<_> = self.operands.iter().filter(|word| !is_address_list(&word.to_string_lossy())).collect();
        match (&files[..], &self.from[..]) {
            ([_, _, ..], _) => Err(StartError::usage("import reads one FILE", ADDRESS_RULE)),
            (_, [_, _, ..]) => Err(usage_error("import takes one -from")),
            ([_], [_]) => Err(StartError::usage("import reads a FILE or -from, not both", ADDRESS_RULE)),
            ([], [url]) => self.migration(url).map(Origin::Store),
            ([file], []) if *file != "-" => Ok(Origin::File(Some(file.into()), self.input_options()?)),
            (_, []) => Ok(Origin::File(None, self.input_options()?)),
        }
    }

    fn input_options(&self) -> Result<InputOptions, StartError> {
        let of_source = [
            ("-follow", self.follow),
            ("-compare", self.compare),
            ("-from-prefix", self.from_prefix.is_some()),
            ("-exclude", !self.exclude.is_empty()),
            ("-split-hashes", self.split_hashes.is_some()),
            ("-from-password-file", self.from_password_file.is_some()),
        ];
        refuse(of_source.into_iter().chain(self.tls_flags()), "goes with -from")?;
        let record_key = match (self.key.clone(), self.prefix.clone()) {
            (None, None) => None,
            (None, Some(_)) => return Err(usage_error("-prefix goes with -key or -from")),
            (Some(field), _) if field.is_empty() => return Err(usage_error("-key is empty")),
            (Some(field), prefix) => Some(RecordKey { field, prefix: prefix.unwrap_or_default() }),
        };
        let format = self.format.flatten();
        if record_key.is_some() && format.is_some_and(|format| !format.can_hold_records()) {
            return Err(usage_error("-key goes with the formats ndjson, array, csv and tsv"));
        }
        let has_level = self.connection.w.is_some() || self.connection.consistency.is_some();
        let skip = self.skip.unwrap_or(0);
        Ok(InputOptions { format, record_key, skip, partial: self.partial, force: self.force, has_level })
    }

    fn migration(&self, url: &str) -> Result<Migration, StartError> {
        let address = Address::parse(url)?;
        let of_files = [
            ("-key", self.key.is_some()),
            ("-format", self.format.is_some()),
            ("-skip", self.skip.is_some()),
            ("-partial", self.partial),
        ];
        refuse(of_files, "is for files, and does not go with -from")?;
        if !address.has_tls {
            refuse(self.tls_flags(), "needs TLS, as in -from rediss://HOST or -from etcds://HOST")?;
        }
        let of_copy = [("-dry-run", self.is_dry_run), ("-if", self.condition.is_some()), ("-ttl", self.ttl.is_some())];
        let mode = if self.compare {
            let of_writes = [
                ("-follow", self.follow),
                ("-rejects", self.rejects.is_some()),
                ("-rate", self.rate.is_some()),
                ("-w", self.connection.w.is_some()),
            ];
            refuse(of_writes.into_iter().chain(of_copy), "does not go with -compare")?;
            Mode::Compare
        } else if self.follow {
            refuse(of_copy, "does not go with -follow")?;
            Mode::Follow
        } else {
            Mode::Copy
        };
        if self.from_cert_file.is_some() != self.from_key_file.is_some() {
            return Err(usage_error("a client certificate needs both -from-cert-file and -from-key-file"));
        }
        Ok(Migration { source: self.source_options(address)?, prefix: self.prefix.clone().unwrap_or_default(), mode })
    }

    fn source_options(&self, address: Address) -> Result<SourceOptions, StartError> {
        let prefix = self.from_prefix.clone().unwrap_or_default();
        if self.exclude.iter().any(|excluded| prefix.as_bytes().starts_with(excluded)) {
            return Err(usage_error("-exclude leaves no key to read"));
        }
        if self.split_hashes.as_deref() == Some("") {
            return Err(usage_error("-split-hashes needs a separator, such as :"));
        }
        if self.split_hashes.is_some() && address.product != Product::Redis {
            return Err(usage_error("-split-hashes is for Redis, because etcd has no hashes"));
        }
        Ok(SourceOptions {
            address,
            prefix,
            excluded: self.exclude.clone(),
            field_separator: self.split_hashes.clone(),
            password_file: self.from_password_file.clone(),
            ca_file: self.from_ca_file.clone(),
            certificate_files: self.from_cert_file.clone().zip(self.from_key_file.clone()),
        })
    }

    fn tls_flags(&self) -> [(&str, bool); 3] {
        [
            ("-from-ca-file", self.from_ca_file.is_some()),
            ("-from-cert-file", self.from_cert_file.is_some()),
            ("-from-key-file", self.from_key_file.is_some()),
        ]
    }
}

/// Fails if one of the flags is given. `why` follows its name.
fn refuse<'a>(flags: impl IntoIterator<Item = (&'a str, bool)>, why: &str) -> Result<(), StartError> {
    let given = flags.into_iter().find(|(_, is_given)| *is_given);
    given.map_or(Ok(()), |(flag, _)| Err(usage_error(format!("{flag} {why}"))))
}

fn absent(text: &str) -> Result<Condition, &'static str> {
    if text == "absent" { Ok(Condition::Absent) } else { Err("absent") }
}

fn rows_per_second(text: &str) -> Result<NonZeroU32, String> {
    text.parse().map_err(|_| format!("a whole number of rows a second from 1 to {}, such as 5000", u32::MAX))
}
