//! Loads `PREFIX_RULES_FILE`. Errors quote no part of the file, because the setting may name a token file by mistake.

use std::collections::BTreeMap;
use std::path::Path;

use super::Settings;
use super::tokens::parse_prefix;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::PREFIX_RULES_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::node::api::prefix_rules::{PrefixRules, Rule};
use crate::node::api::request::write_options::{BAD_TTL, parse_ttl};
use crate::rt::blocking_fs;

const HINT: &str = "name a file with lines such as prefix=cache/ ttl=30d consistency=quorum; \
    write a space in a prefix as %20, and a percent sign as %25";

/// Returns the rules, or `None` if the setting is absent.
pub(in crate::cli) fn load(settings: &Settings) -> Result<Option<PrefixRules>, StartError> {
    let Some(path) = &settings.prefix_rules_file else {
        return Ok(None);
    };
    let rules = match blocking_fs::read_small(Path::new(path)) {
        Ok(Some(bytes)) => parse(&bytes).map_err(|(line, why)| format!("{path}:{line} {why}")),
        Ok(None) => Err(format!("{path} does not exist")),
        Err(error) => Err(format!("{path} cannot be used: {error}")),
    };
    let rules = rules.map_err(|why| StartError::new(format!("PREFIX_RULES_FILE: {why}"), HINT))?;
    Ok(Some(PrefixRules::new(&rules)))
}

/// Parses the file. An error is the number of a line, and the rest of a sentence about it.
fn parse(bytes: &[u8]) -> Result<BTreeMap<String, Rule>, (usize, String)> {
    let mut rules = BTreeMap::new();
    for (number, line) in (1..).zip(text::decode(bytes).text.lines()) {
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        if words.clone().next().is_none() {
            continue;
        }
        let (prefix, rule) = parse_rule(words).map_err(|why| (number, why))?;
        if rules.insert(prefix, rule).is_some() {
            return Err((number, "repeats the prefix of an earlier line".to_owned()));
        }
        if rules.len() > PREFIX_RULES_MAX {
            return Err((number, format!("exceeds the limit of {PREFIX_RULES_MAX} rules")));
        }
    }
    Ok(rules)
}

fn parse_rule<'a>(words: impl Iterator<Item = &'a str>) -> Result<(String, Rule), String> {
    let mut prefix = None;
    let mut ttl = None;
    let mut level = None;
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or_default();
        let is_repeated = match name {
            "prefix" => prefix.replace(parse_prefix(word)?).is_some(),
            "ttl" => ttl.replace(value).is_some(),
            "consistency" => level.replace(value).is_some(),
            _ => return Err("has another word than prefix=, ttl= and consistency=".to_owned()),
        };
        if is_repeated {
            return Err(format!("has {name}= twice"));
        }
    }
    if ttl.or(level).is_none() {
        return Err("has neither ttl= nor consistency=".to_owned());
    }
    let bad_ttl = || format!("has a bad ttl: {BAD_TTL}; or none");
    let bad_level = || format!("has another consistency than {}", ConsistencyLevel::NAMES);
    let ttl = ttl.filter(|text| *text != "none").map(|text| parse_ttl(text.as_bytes()).ok_or_else(bad_ttl));
    let level = level.map(|text| ConsistencyLevel::parse(text.as_bytes()).ok_or_else(bad_level));
    let rule = Rule { ttl: ttl.transpose()?, level: level.transpose()?.unwrap_or_default() };
    Ok((prefix.ok_or("has no prefix=")?, rule))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_file_from_any_editor_is_read() {
        let file = "\u{feff}# rules\r\n\r\n prefix=a%20#/\tttl=1m consistency=all # why\r\nttl=none prefix=b";
        let rule = Rule { ttl: Some(Duration::from_secs(60)), level: ConsistencyLevel::All };
        let want = [("a #/".to_owned(), rule), ("b".to_owned(), Rule::default())];
        assert_eq!(parse(file.as_bytes()), Ok(want.into()));
        assert_eq!(parse(b""), Ok(BTreeMap::new()));
    }

    #[test]
    fn an_error_names_its_line() {
        for (line, part) in [
            ("prefix=%61 ttl=2", "repeats"),
            ("prefix=b", "neither"),
            ("prefix=b,ttl=1", "neither"),
            ("ttl=1", "no prefix"),
            ("prefix= ttl=1", "empty"),
            ("prefix=\"b\" ttl=1", "quotes"),
            ("prefix=b prefix=c ttl=1", "prefix= twice"),
            ("prefix=b ttl=30 d", "another word"),
            ("prefix=b ttl=keep", "bad ttl"),
            ("prefix=b consistency=2", "another consistency"),
        ] {
            let (number, why) = parse(format!("prefix=a ttl=1\n\n{line}").as_bytes()).unwrap_err();
            assert!(number == 3 && why.contains(part), "{line}: {number} {why}");
        }
        let many: Vec<_> = (0..2000).map(|n| format!("prefix={n} ttl=1")).collect();
        assert_eq!(parse(many.join("\n").as_bytes()).unwrap_err().0, PREFIX_RULES_MAX + 1);
    }
}
