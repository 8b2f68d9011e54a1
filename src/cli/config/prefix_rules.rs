//! Loads `PREFIX_RULES_FILE`. Errors quote no value, because the setting may name a token file by mistake.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use super::Settings;
use super::words::{parse_prefix, unknown_word, words_of};
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::windows::{WINDOW_FORMS, Windows, parse_window};
use crate::base::limits::{PREFIX_RULES_MAX, SIZE_LIMITS_MAX};
use crate::base::text;
use crate::base::units::parse_size;
use crate::cli::StartError;
use crate::node::api::prefix_rules::{PrefixRules, Rule};
use crate::node::api::request::write_options::{BAD_TTL, parse_ttl};
use crate::rt::blocking_fs;

const HINT: &str = "name a file with lines such as prefix=cache/ ttl=30d consistency=quorum max-size=10GB; \
    write a space in a prefix as %20, and a percent sign as %25";

/// One line of the file.
struct Line {
    prefix: String,
    /// `None` if the line has only a size limit or history, so that it hides no rule of a shorter prefix.
    rule: Option<Rule>,
    max_bytes: Option<u64>,
    history: Option<Duration>,
}

/// Returns the rules, or `None` if neither the file nor `HISTORY` is set.
pub(in crate::cli) fn load(settings: &Settings) -> Result<Option<PrefixRules>, StartError> {
    let is_off = settings.history.is_zero() && settings.sources.contains_key("HISTORY");
    let Some(path) = &settings.prefix_rules_file else {
        let history = Windows::uniform(settings.history).with_default_off(is_off);
        return Ok((history.is_on() || is_off).then(|| PrefixRules::new(&BTreeMap::new()).with_history(history)));
    };
    let failed = |why: String| StartError::new(format!("PREFIX_RULES_FILE: {why}"), HINT);
    let bytes = match blocking_fs::read_small(Path::new(path)) {
        Ok(Some(bytes)) => bytes,
        Ok(None) => return Err(failed(format!("{path} does not exist"))),
        Err(error) => return Err(failed(format!("{path} cannot be used: {error}"))),
    };
    let parsed = parse(&bytes, settings.history);
    let mut rules = parsed.map_err(|(line, why)| failed(format!("{path}:{line} {why}")).caused_by_settings())?;
    rules.history = rules.history.with_default_off(is_off);
    Ok(Some(rules))
}

/// Parses the file. An error is the number of a line, and the rest of a sentence about it.
fn parse(bytes: &[u8], default_history: Duration) -> Result<PrefixRules, (usize, String)> {
    let mut prefixes = BTreeSet::new();
    let mut rules = BTreeMap::new();
    let mut size_limits = BTreeMap::new();
    let mut windows = BTreeMap::new();
    for (number, line) in (1..).zip(text::decode(bytes).text.lines()) {
        let words = words_of(line).map_err(|why| (number, why))?;
        if words.is_empty() {
            continue;
        }
        let Line { prefix, rule, max_bytes, history } = parse_line(&words).map_err(|why| (number, why))?;
        if !prefixes.insert(prefix.clone()) {
            return Err((number, "repeats the prefix of an earlier line".to_owned()));
        }
        if prefixes.len() > PREFIX_RULES_MAX {
            return Err((number, format!("exceeds the limit of {PREFIX_RULES_MAX} rules")));
        }
        rules.extend(rule.map(|rule| (prefix.clone(), rule)));
        windows.extend(history.map(|window| (prefix.clone(), window)));
        size_limits.extend(max_bytes.map(|bytes| (prefix, bytes)));
        if size_limits.len() > SIZE_LIMITS_MAX {
            return Err((number, format!("exceeds the limit of {SIZE_LIMITS_MAX} rules with max-size=")));
        }
    }
    Ok(PrefixRules::new(&rules).with_size_limits(size_limits).with_history(Windows::new(default_history, &windows)))
}

fn parse_line(words: &[&str]) -> Result<Line, String> {
    let mut prefix = None;
    let mut ttl = None;
    let mut level = None;
    let mut max_bytes = None;
    let mut history = None;
    let bad_history = || format!("has a bad history: it is {WINDOW_FORMS}");
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or_default();
        let is_repeated = match name {
            "prefix" => prefix.replace(parse_prefix(value)?).is_some(),
            "ttl" => ttl.replace(value).is_some(),
            "consistency" => level.replace(value).is_some(),
            "max-size" => max_bytes.replace(parse_max_size(value)?).is_some(),
            "history" => history.replace(parse_window(value).ok_or_else(bad_history)?).is_some(),
            _ => return Err(unknown_word(word, &["prefix=", "ttl=", "consistency=", "history=", "max-size="])),
        };
        if is_repeated {
            return Err(format!("has {name}= twice"));
        }
    }
    let has_rule = ttl.or(level).is_some();
    if !has_rule && max_bytes.is_none() && history.is_none() {
        return Err("has neither ttl= nor consistency= nor history= nor max-size=".to_owned());
    }
    let bad_ttl = || format!("has a bad ttl: {BAD_TTL}; or none");
    let bad_level = || format!("has another consistency than {}", ConsistencyLevel::NAMES);
    let ttl = ttl.filter(|text| *text != "none").map(|text| parse_ttl(text.as_bytes()).ok_or_else(bad_ttl));
    let level = level.map(|text| ConsistencyLevel::parse(text.as_bytes()).ok_or_else(bad_level));
    let rule = Rule { ttl: ttl.transpose()?, level: level.transpose()?.unwrap_or_default() };
    Ok(Line { prefix: prefix.ok_or("has no prefix=")?, rule: has_rule.then_some(rule), max_bytes, history })
}

fn parse_max_size(text: &str) -> Result<u64, &'static str> {
    let bytes = parse_size(text).filter(|bytes| *bytes > 0);
    bytes.ok_or("has a bad max-size: it is a whole number above 0, of bytes or with KB, MB, GB or TB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8]) -> Result<PrefixRules, (usize, String)> {
        super::parse(bytes, Duration::ZERO)
    }

    #[test]
    fn history_and_the_other_rules_do_not_hide_each_other() {
        let parsed = parse(b"prefix=a/ ttl=1m history=7d\nprefix=a/b/ history=off\nprefix=a/c/ ttl=2m").unwrap();
        let windows = [("a/".to_owned(), Duration::from_secs(7 * 24 * 3600)), ("a/b/".to_owned(), Duration::ZERO)];
        let without = parse(b"prefix=a/ ttl=1m\nprefix=a/c/ ttl=2m").unwrap();
        assert_ne!(parsed.fingerprint(), without.fingerprint());
        assert_eq!(parsed, without.with_history(Windows::new(Duration::ZERO, &windows.into())));
    }

    #[test]
    fn a_file_from_any_editor_is_read() {
        let file = "\u{feff}# rules\r\n\r\n prefix=a%20#/\tttl=1m consistency=all # why\r\nttl=none prefix=b";
        let rule = Rule { ttl: Some(Duration::from_secs(60)), level: ConsistencyLevel::All };
        let want = [("a #/".to_owned(), rule), ("b".to_owned(), Rule::default())];
        assert_eq!(parse(file.as_bytes()), Ok(PrefixRules::new(&want.into())));
        assert_eq!(parse(b""), Ok(PrefixRules::new(&BTreeMap::new())));
    }

    #[test]
    fn a_line_with_only_a_size_limit_hides_no_rule() {
        let without_limits = parse(b"prefix=a/ ttl=1m").unwrap();
        let parsed = parse(b"prefix=a/ ttl=1m max-size=10GB\nmax-size=2kb prefix=a/b/").unwrap();
        assert_ne!(parsed.fingerprint(), without_limits.fingerprint());
        let limits = [("a/".to_owned(), 10 << 30), ("a/b/".to_owned(), 2048)];
        assert_eq!(parsed, without_limits.with_size_limits(limits.into()));
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, part) in [
            ("prefix=%61 ttl=2", "repeats"),
            ("prefix=a max-size=1", "repeats"),
            ("prefix=b max-size=0", "bad max-size"),
            ("prefix=b max-size=1.5GB", "bad max-size"),
            ("prefix=b max-size=99999999999TB", "bad max-size"),
            ("prefix=b max-size=10 GB", "unknown word"),
            ("prefix=b max-size=1 max-size=2", "max-size= twice"),
            ("prefix=b history=7", "bad history"),
            ("prefix=b", "neither"),
            ("prefix=b,ttl=1", "%2C"),
            ("prefix=b/* ttl=1", "no wildcards"),
            ("prefix=b tll=1", "\"tll\"; did you mean ttl=?"),
            ("ttl=1", "no prefix"),
            ("prefix= ttl=1", "empty"),
            ("prefix=\"b\" ttl=1", "quotes"),
            ("prefix=b prefix=c ttl=1", "prefix= twice"),
            ("prefix=b ttl=30 d", "unknown word"),
            ("prefix=b ttl=keep", "bad ttl"),
            ("prefix=b consistency=2", "another consistency"),
        ] {
            let (number, why) = parse(format!("prefix=a ttl=1\n\n{line}").as_bytes()).unwrap_err();
            assert!(number == 3 && why.contains(part), "{line}: {number} {why}");
        }
        let many: Vec<_> = (0..2000).map(|n| format!("prefix={n} ttl=1")).collect();
        assert_eq!(parse(many.join("\n").as_bytes()).unwrap_err().0, PREFIX_RULES_MAX + 1);
        let limits = many.join("\n").replace("ttl", "max-size");
        assert_eq!(parse(limits.as_bytes()).unwrap_err().0, SIZE_LIMITS_MAX + 1);
    }
}
