//! Pure. Parses the arguments of `export`, `import` and `backup`.

use std::ffi::OsStr;
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::{RawFlags, ttl};
use crate::cli::StartError;
use crate::cli::args::url::{ADDRESS_RULE, check_address_list, is_address_list};
use crate::cli::backups::stream;
use crate::cli::client::backup::{Backup, Target};
use crate::cli::client::export::Export;
use crate::cli::client::failure::prepend_hint;
use crate::cli::client::import::{
    Address, Format, Import, InputOptions, Migration, Mode, RecordKey, SourceOptions, is_source_url,
};
use crate::cli::config::parse::integer;
use crate::data_dir::backup::BackupName;

fn paths<'a>(raw: &'a RawFlags, name: &str) -> impl Iterator<Item = PathBuf> + use<'a> {
    raw.line.values(name).into_iter().map(PathBuf::from)
}

fn path_of(word: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(word))
}

/// True if an operand of `import` names the input rather than nodes.
pub(super) fn is_input(word: &[u8]) -> bool {
    !is_address_list(&String::from_utf8_lossy(word))
}

/// Refuses operands that do not name nodes. `hint` says how the command takes what they may be instead.
fn check_addresses(words: &[Vec<u8>], hint: &str) -> Result<(), StartError> {
    for word in words {
        check_address_list(&String::from_utf8_lossy(word)).map_err(|error| prepend_hint(hint, error))?;
    }
    Ok(())
}

pub(super) fn import(raw: &RawFlags) -> Result<Import, StartError> {
    let mut inputs = raw.positionals();
    // The message must not show the URL, which may have a password.
    if inputs.iter().chain(&raw.bytes("url")).any(|word| is_source_url(&String::from_utf8_lossy(word))) {
        let hint = "kvstore import -from redis://HOST:PORT URL, where URL is that of a node";
        return Err(StartError::usage("the URL of Redis or etcd follows -from", hint));
    }
    inputs.retain(|word| is_input(word));
    let file = match &inputs[..] {
        [word] if word != b"-" => Some(path_of(word).to_owned()),
        [] | [_] => None,
        _ => return Err(StartError::usage("import reads one FILE", ADDRESS_RULE)),
    };
    let migration = migration(raw)?.map(Box::new);
    if migration.is_some() && !inputs.is_empty() {
        return Err(StartError::usage("import reads a FILE or -from, not both", ADDRESS_RULE));
    }
    let absent = |text: &str| match text {
        "absent" => Ok(()),
        _ => Err("absent".to_owned()),
    };
    let input = InputOptions {
        format: raw.value("format", Format::from_name)?.flatten(),
        record_key: if migration.is_some() { None } else { record_key(raw)? },
        skip: raw.value("skip", |text| integer(text, 0..=u64::MAX))?.unwrap_or(0),
        partial: raw.is_on("partial")?,
        force: raw.is_on("force")?,
        has_level: raw.bytes("w").or(raw.bytes("consistency")).is_some(),
    };
    if input.record_key.is_some() && input.format.is_some_and(|format| !format.can_hold_records()) {
        return Err(raw.usage_error("-key goes with the formats ndjson, array, csv and tsv"));
    }
    Ok(Import {
        file,
        input,
        migration,
        is_dry_run: raw.is_on("dry-run")?,
        rejects: paths(raw, "rejects").next(),
        if_absent: raw.value("if", absent)?.is_some(),
        rate: raw.value("rate", rows_per_second)?,
        ttl: raw.value("ttl", ttl)?,
    })
}

/// Parses `-from` and the flags that go with it.
fn migration(raw: &RawFlags) -> Result<Option<Migration>, StartError> {
    const TLS_FLAGS: [&str; 3] = ["from-ca-file", "from-cert-file", "from-key-file"];
    let url = match &raw.line.values("from")[..] {
        [] => {
            refuse(raw, &["follow", "compare", "from-prefix", "from-password-file"], "goes with -from")?;
            return refuse(raw, &TLS_FLAGS, "goes with -from").map(|()| None);
        }
        [url] => url.to_string_lossy().into_owned(),
        _ => return Err(raw.usage_error("import takes one -from")),
    };
    let address = Address::parse(&url)?;
    refuse(raw, &["key", "format", "skip", "partial"], "is for files, and does not go with -from")?;
    if !address.has_tls {
        refuse(raw, &TLS_FLAGS, "needs TLS, as in -from rediss://HOST or -from etcds://HOST")?;
    }
    let mode = if raw.is_on("compare")? {
        refuse(raw, &["follow", "dry-run", "rejects", "if", "ttl", "rate", "w"], "does not go with -compare")?;
        Mode::Compare
    } else if raw.is_on("follow")? {
        refuse(raw, &["dry-run", "if", "ttl"], "does not go with -follow")?;
        Mode::Follow
    } else {
        Mode::Copy
    };
    let certificate_files = match (text(raw, "from-cert-file")?, text(raw, "from-key-file")?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return Err(raw.usage_error("a client certificate needs both -from-cert-file and -from-key-file")),
    };
    let source = SourceOptions {
        address,
        prefix: text(raw, "from-prefix")?.unwrap_or_default(),
        password_file: text(raw, "from-password-file")?,
        ca_file: text(raw, "from-ca-file")?,
        certificate_files,
    };
    Ok(Some(Migration { source, prefix: text(raw, "prefix")?.unwrap_or_default(), mode }))
}

/// Fails if one of the flags is given. `why` follows its name.
fn refuse(raw: &RawFlags, names: &[&str], why: &str) -> Result<(), StartError> {
    let given = names.iter().find(|name| raw.bytes(name).is_some());
    given.map_or(Ok(()), |name| Err(raw.usage_error(format!("-{name} {why}"))))
}

fn text(raw: &RawFlags, name: &str) -> Result<Option<String>, StartError> {
    let text = raw.bytes(name).map(String::from_utf8).transpose();
    text.map_err(|_| raw.usage_error(format!("-{name} is not UTF-8")))
}

fn rows_per_second(text: &str) -> Result<NonZeroU32, String> {
    text.parse().map_err(|_| format!("a whole number of rows a second from 1 to {}, such as 5000", u32::MAX))
}

fn record_key(raw: &RawFlags) -> Result<Option<RecordKey>, StartError> {
    match (text(raw, "key")?, text(raw, "prefix")?) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(raw.usage_error("-prefix goes with -key or -from")),
        (Some(field), _) if field.is_empty() => Err(raw.usage_error("-key is empty")),
        (Some(field), prefix) => Ok(Some(RecordKey { field, prefix: prefix.unwrap_or_default() })),
    }
}

pub(super) fn export(raw: &RawFlags) -> Result<Export, StartError> {
    let export = Export {
        range: raw.range(raw.bytes("prefix")),
        dirs: paths(raw, "dir").collect(),
        file: paths(raw, "continue").next(),
        partial: raw.is_on("partial")?,
        as_of_backup: raw.is_on("as-of-backup")?,
        keeps_stale: raw.is_on("keep-stale")?,
        force: raw.is_on("force")?,
    };
    let names_nodes = raw.bytes("url").is_some() || !raw.positionals().is_empty();
    let reads_dirs = !export.dirs.is_empty();
    if reads_dirs && names_nodes {
        Err(raw.usage_error("export reads nodes or directories, each after a -dir of its own"))
    } else if !reads_dirs && (export.partial || export.as_of_backup || export.keeps_stale) {
        Err(raw.usage_error("-keep-stale, -partial and -as-of-backup go with -dir"))
    } else {
        let hint = "kvstore export URL > FILE writes a file, -prefix PREFIX selects keys, and -dir DIR reads a backup";
        check_addresses(&raw.positionals(), hint).map(|()| export)
    }
}

pub(super) fn backup(name: Option<&Vec<u8>>, raw: &RawFlags) -> Result<Backup, StartError> {
    let name = match name {
        Some(name) if BackupName::new(name).is_some() => Ok(String::from_utf8_lossy(name).into_owned()),
        Some(_) => Err(raw.usage_error(format!("{}; -to DIR names a directory", BackupName::RULE))),
        None => Err(raw.usage_error("backup needs a NAME, or -to DIR, or -list")),
    };
    let after_first = raw.positionals().into_iter().skip(1).collect::<Vec<_>>();
    check_addresses(&after_first, "kvstore backup -to DIR URL stores a backup in a directory")?;
    let allow_down = raw.is_on("allow-down")?;
    match (raw.is_on("list")?, raw.is_on("rm")?, target(raw)?) {
        (true, true, _) => Err(raw.usage_error("backup takes -list or -rm, not both")),
        (false, false, Some(target)) => Ok(Backup::Download { target, allow_down }),
        (_, _, Some(_)) => Err(raw.usage_error("-list and -rm go with neither -to nor -into")),
        (_, _, None) if allow_down => Err(raw.usage_error("-allow-down goes with -to or -into")),
        (true, false, None) => Ok(Backup::List),
        (false, true, None) => name.map(Backup::Remove),
        (false, false, None) => name.map(Backup::Make),
    }
}

fn target(raw: &RawFlags) -> Result<Option<Target>, StartError> {
    let keep = raw.value("keep", |text| integer(text, 1..=u64::from(u32::MAX)))?;
    match (paths(raw, "to").next(), paths(raw, "into").next()) {
        (Some(_), Some(_)) => Err(raw.usage_error("backup takes -to or -into, not both")),
        (_, None) if keep.is_some() => Err(raw.usage_error("-keep goes with -into")),
        (Some(dir), _) | (_, Some(dir)) if dir.as_os_str().is_empty() => {
            Err(raw.usage_error("the name of the directory is empty"))
        }
        (_, Some(parent)) => Ok(Some(Target::Dated { parent, keep })),
        (Some(dir), None) if dir.as_os_str() == stream::ARGUMENT => Ok(Some(Target::Stream)),
        (dir, None) => Ok(dir.map(Target::New)),
    }
}
