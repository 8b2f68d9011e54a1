//! Loads bearer tokens: those that a node accepts, and the one that commands such as `get` and `status` send.
//!
//! | Setting | Allows |
//! |---|---|
//! | `CLIENT_TOKEN` | reads and writes |
//! | `CLIENT_READ_TOKEN` | reads |
//! | `ADMIN_TOKEN` | reads, writes and membership changes |
//!
//! Each has a `_FILE` variant that names a file with one token per line. All tokens in the file are valid, so that a
//! new token can be added before the old one is removed. `prefix=` after a token limits the token to the keys with that
//! prefix, `name=` names it in the logs, and `rate=` limits its requests. A word that looks like one of these or like a
//! comment is still a valid token, but causes a warning.
//!
//! Tokens are never passed as arguments, which `ps` shows to every user. They never appear in messages either: an error
//! names the setting and the line instead.

use std::io::ErrorKind;
use std::path::Path;

use super::Settings;
use super::env_file::unquoted;
use super::load::env_var;
use super::parse::{GENERATE_TOKEN_HINT, token};
use super::paths::{SHELL_EXPANSION_HINT, shell_expand};
use super::settings::TokenSource;
use crate::base::limits::{CLIENT_TOKENS_MAX, KEY_BYTES_MAX, TOKEN_NAME_BYTES_MAX, TOKEN_PREFIXES_MAX, TOKEN_RATE_MAX};
use crate::base::text;
use crate::cli::{StartError, invalid_setting};
use crate::http::query::decode_path;
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::{Right, Tokens};
use crate::rt::blocking_fs;
use crate::rt::rate_limit::RateLimit;

/// The characters of a name besides letters and digits. Without `=`, a name cannot swallow a `prefix=`.
const NAME_PUNCTUATION: &str = "-_.:/@+";

/// One token of a setting or a file.
#[derive(Debug)]
struct ListedToken {
    /// The accepted forms of the token, the preferred one first.
    forms: Vec<String>,
    scope: Option<Scope>,
    name: Option<String>,
    rate: Option<RateLimit>,
    /// True if the line has the word `backup`.
    may_back_up: bool,
    prefix_warning: Option<String>,
    /// The setting, and the file and line if there is one, for messages.
    place: String,
}

impl ListedToken {
    /// True if another line with the same token would contradict this one.
    fn must_be_unique(&self) -> bool {
        self.scope.is_some() || self.rate.is_some() || self.may_back_up
    }

    /// Returns a warning if the token was probably not meant as one, and so allows more than its author expects.
    fn warning(&self) -> Option<String> {
        let place = &self.place;
        let token = &self.forms[0];
        if mentions_prefix(token) {
            return Some(format!(
                "{place} looks like a prefix, but the whole word is accepted as a token for ALL keys, and it limits no \
                 other token; to limit a token, write TOKEN prefix=app1/ on one line of a token file"
            ));
        }
        if mentions_name(token) {
            let keys = if self.scope.is_some() { "its prefixes" } else { "ALL keys" };
            return Some(format!(
                "{place} looks like a name, but the whole word is accepted as a token for {keys}, and it names no \
                 other token; to name a token, write TOKEN name=billing on one line of a token file"
            ));
        }
        if token.to_ascii_lowercase().contains("rate=") {
            return Some(format!(
                "{place} looks like a rate, but the whole word is accepted as a token, and it limits no other token; \
                 write TOKEN rate=500 on one line of a token file"
            ));
        }
        token.starts_with('#').then(|| {
            format!(
                "{place} looks like a comment, but the whole word, with its #, is accepted as a token; remove it, or \
                 replace it with a token that does not begin with #"
            )
        })
    }
}

/// Returns true if `word` contains `prefix=` or a likely misspelling, which no generated token does.
fn mentions_prefix(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    let spellings = ["prefix=", "prefix:", "prefixes=", "prefixes:"];
    spellings.iter().any(|spelling| word.contains(spelling))
}

/// Completes a sentence about the line of `word`, if that is a prefix with a character that was probably meant as
/// syntax.
pub(super) fn prefix_warning(word: &str) -> Option<String> {
    let prefix = word.strip_prefix("prefix=")?;
    let found = prefix.matches(['*', ',', ';', '"', '`', '“', '”', '„', '‘', '’', '«', '»']).next()?;
    let (meaning, advice) = match found {
        "*" => ("wildcard", "prefix=shop/ covers all keys below shop/"),
        "," | ";" => ("separator", "separate words by spaces, and give each prefix its own prefix="),
        _ => ("quotation mark here", "write the prefix without quotes"),
    };
    let encoded: String = found.bytes().map(|byte| format!("%{byte:02X}")).collect();
    Some(format!(
        "has a prefix with {found} in it, which is no {meaning} and matches only itself in a key; {advice}; {encoded} is \
         that character without this warning"
    ))
}

fn mentions_name(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    word.contains("name=") || word.contains("name:")
}

/// Loads the tokens that a node accepts from its clients. Also returns the warnings about them.
pub(in crate::cli) fn load_for_node(settings: &Settings) -> Result<(Tokens, Vec<String>), StartError> {
    if settings.read_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "CLIENT_READ_TOKEN is set and CLIENT_TOKEN is not: nobody could write",
            format!("set CLIENT_TOKEN too ({GENERATE_TOKEN_HINT})"),
        ));
    }
    if settings.admin_token.is_set() && !settings.token.is_set() {
        return Err(StartError::new(
            "ADMIN_TOKEN is set and CLIENT_TOKEN is not: every client would need the token that changes the cluster",
            format!("set CLIENT_TOKEN too ({GENERATE_TOKEN_HINT})"),
        ));
    }
    let mut tokens = Tokens::default();
    let mut earlier = Vec::<ListedToken>::new();
    for (source, name, right) in [
        (&settings.token, "CLIENT_TOKEN", Right::Write),
        (&settings.read_token, "CLIENT_READ_TOKEN", Right::Read),
        (&settings.admin_token, "ADMIN_TOKEN", Right::Admin),
    ] {
        for listed in load_tokens(settings, source, name)? {
            check_scope(&listed, right, &earlier)?;
            for form in &listed.forms {
                tokens.add(form, right, listed.scope.clone());
                for grant in tokens.grants_mut(form) {
                    grant.rate.clone_from(&listed.rate);
                    grant.may_back_up = listed.may_back_up;
                }
            }
            earlier.push(listed);
        }
    }
    name_tokens(&mut tokens, &earlier)?;
    let mut warnings: Vec<String> = earlier.iter().filter_map(ListedToken::warning).collect();
    for listed in &earlier {
        warnings.extend(listed.prefix_warning.as_ref().map(|warning| format!("{} {warning}", listed.place)));
    }
    Ok((tokens, warnings))
}

/// Gives the tokens their names. A name must not reveal a token, because the logs show it.
fn name_tokens(tokens: &mut Tokens, all: &[ListedToken]) -> Result<(), StartError> {
    for listed in all {
        let Some(name) = &listed.name else { continue };
        if all.iter().any(|other| name.contains(&other.forms[0])) {
            let error = format!("{} has a name that contains a token", listed.place);
            return Err(StartError::new(error, "choose another name: the logs show it"));
        }
        for form in &listed.forms {
            tokens.grants_mut(form).for_each(|grant| grant.name.clone_from(name));
        }
    }
    Ok(())
}

/// Refuses limits that would not hold: those on the wrong kind of token, or on a token that is listed twice.
fn check_scope(listed: &ListedToken, right: Right, earlier: &[ListedToken]) -> Result<(), StartError> {
    if listed.scope.is_some() && right == Right::Admin {
        return Err(StartError::new(
            format!("{} has prefix=, but a token for a prefix cannot change the cluster", listed.place),
            "move the line to CLIENT_TOKEN_FILE",
        ));
    }
    if listed.may_back_up && (right != Right::Read || listed.scope.is_some()) {
        return Err(StartError::new(
            format!("{} has the word backup, which is for a read token without prefixes", listed.place),
            "write TOKEN backup in CLIENT_READ_TOKEN_FILE",
        ));
    }
    let conflicts = |other: &&ListedToken| {
        (listed.must_be_unique() || other.must_be_unique())
            && other.forms.iter().any(|form| listed.forms.contains(form))
    };
    match earlier.iter().find(conflicts) {
        None => Ok(()),
        Some(other) => Err(StartError::new(
            format!("{} repeats the token of {}", listed.place, other.place),
            "list a token with more than a name only once, with all its words on one line",
        )),
    }
}

/// Returns the `Authorization` header that a command sends. The token is read like that of a node, but only from the
/// environment. If a file has several tokens, the first is used.
pub(in crate::cli) fn client_authorization() -> Result<Option<String>, StartError> {
    authorization_from_env("CLIENT_TOKEN", |settings| &settings.token)
}

/// Returns the `Authorization` header with `ADMIN_TOKEN`, for a command that changes the membership.
pub(in crate::cli) fn admin_authorization() -> Result<Option<String>, StartError> {
    authorization_from_env("ADMIN_TOKEN", |settings| &settings.admin_token)
}

/// Returns the `Authorization` header with the first token in the file that `-token-file` names.
pub(in crate::cli) fn authorization_from_file(path: &str) -> Result<Option<String>, StartError> {
    let source = TokenSource { value: None, file: Some(path.to_owned()) };
    let found = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN");
    first_as_header(found.map_err(|failure| StartError {
        error: failure.error.replacen("CLIENT_TOKEN_FILE", "-token-file", 1),
        ..failure
    }))
}

fn authorization_from_env(setting: &str, source: fn(&Settings) -> &TokenSource) -> Result<Option<String>, StartError> {
    let names = [setting, &format!("{setting}_FILE")];
    let variables = std::env::vars_os().filter(|(name, _)| names.iter().any(|wanted| name == wanted));
    let mut settings = Settings::defaults();
    let found = settings
        .apply_environment(variables)
        .map_err(invalid_setting)
        .and_then(|_| load_tokens(&settings, source(&settings), setting));
    first_as_header(found)
}

fn first_as_header(found: Result<Vec<ListedToken>, StartError>) -> Result<Option<String>, StartError> {
    match found {
        Ok(tokens) => Ok(tokens.first().map(|token| format!("Bearer {}", token.forms[0]))),
        // Commands reserve exit code 1 for a negative result.
        Err(error) => Err(StartError { exit: 2, ..error }),
    }
}

/// Loads all tokens of one kind. `name` is the setting that holds a single token; the setting for a file is `name`
/// followed by `_FILE`.
fn load_tokens(settings: &Settings, source: &TokenSource, name: &str) -> Result<Vec<ListedToken>, StartError> {
    let path = match (&source.value, &source.file) {
        (Some(_), Some(_)) => {
            return Err(StartError::new(
                format!("{name} and {name}_FILE are both set"),
                format!(
                    "leave one of them out (they come from: {}; {}); a file may hold several tokens, one per line",
                    settings.source(name),
                    settings.source(&format!("{name}_FILE"))
                ),
            ));
        }
        (None, None) => return Ok(Vec::new()),
        (Some(value), None) => {
            return Ok(vec![ListedToken {
                forms: accepted_forms(value),
                scope: None,
                name: None,
                rate: None,
                may_back_up: false,
                prefix_warning: None,
                place: name.to_owned(),
            }]);
        }
        (None, Some(path)) => path,
    };
    let bad = |why: String, hint: String| StartError::new(format!("{name}_FILE: {path}{why}"), hint);
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => permissions_hint(path),
            _ => "name a plain file with one token per line".to_owned(),
        };
        bad(format!(" cannot be used: {error}"), format!("{hint}; or set {name} instead"))
    })?;
    let one_per_line = || format!("one token per line; {GENERATE_TOKEN_HINT}");
    let bytes = bytes.ok_or_else(|| {
        let hint = match shell_expand(path, env_var) {
            Some(intended) => format!("name {intended}: {SHELL_EXPANSION_HINT}"),
            None => one_per_line(),
        };
        bad(" does not exist".to_string(), hint)
    })?;
    // Invalid text is decoded lossily, so that it fails validation below with its line number.
    let text = text::decode(&bytes).text;
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        tokens.extend(parse_line(line, format!("{name}_FILE: {path}:{number}"))?);
    }
    match tokens.len() {
        0 => Err(bad(" holds no token".to_string(), one_per_line())),
        1..=CLIENT_TOKENS_MAX => Ok(tokens),
        many => Err(bad(
            format!(" holds {many} tokens"),
            format!("each request is compared with all of them: at most {CLIENT_TOKENS_MAX}"),
        )),
    }
}

/// Parses one line of a token file: nothing, or a token with the words that describe it. An error quotes no part of the
/// line, because any word of a malformed line may be a token.
fn parse_line(line: &str, place: String) -> Result<Option<ListedToken>, StartError> {
    const LINE_HINT: &str = "a line is TOKEN, or TOKEN name=billing rate=500 prefix=app1/ with any number of prefix=; \
        write a space in a prefix as %20, a percent sign as %25 and a quotation mark as %22 or %27";
    let bad = |why: &str, hint: String| StartError::new(format!("{place} {why}"), hint);
    let mut words = line.split_whitespace().peekable();
    let Some(first) = words.next() else {
        return Ok(None);
    };
    let token = token(first);
    // Only a line with one word can come from a release, which has accepted that word as a token.
    if mentions_prefix(first) && (token.is_err() || words.peek().is_some()) {
        let why = "has no token and space before its first prefix";
        return Err(bad(why, LINE_HINT.to_owned()));
    }
    if mentions_name(first) && token.is_err() {
        return Err(bad("has no token and space before its name", LINE_HINT.to_owned()));
    }
    let token = token.map_err(|allowed| bad("is not a token", format!("allowed: {allowed}")))?;
    let (names, words): (Vec<_>, Vec<_>) = words.partition(|word| word.starts_with("name="));
    let name = parse_name(&names).map_err(|why| {
        bad(why, format!("a name has 1 to {TOKEN_NAME_BYTES_MAX} bytes: letters, digits and any of {NAME_PUNCTUATION}"))
    })?;
    let (rates, words): (Vec<_>, Vec<_>) = words.into_iter().partition(|word| word.starts_with("rate="));
    let rate_hint = || format!("a rate is a whole number of requests per second, from 1 to {TOKEN_RATE_MAX}");
    let rate = parse_rate(&rates).map_err(|why| bad(why, rate_hint()))?;
    let may_back_up = words.contains(&"backup");
    let prefixes: Result<Vec<_>, _> = words.into_iter().filter(|word| *word != "backup").map(parse_prefix).collect();
    let prefixes = prefixes.map_err(|why| bad(why, LINE_HINT.to_owned()))?;
    if prefixes.len() > TOKEN_PREFIXES_MAX {
        let hint = format!("each key is compared with all of them: at most {TOKEN_PREFIXES_MAX}");
        return Err(bad(&format!("has {} prefixes", prefixes.len()), hint));
    }
    Ok(Some(ListedToken {
        forms: accepted_forms(&token),
        scope: (!prefixes.is_empty()).then_some(Scope { prefixes }),
        name,
        rate,
        may_back_up,
        prefix_warning: line.split_whitespace().find_map(prefix_warning),
        place,
    }))
}

/// Parses the words of a line that begin with `name=`. The error completes a sentence about the line.
fn parse_name(words: &[&str]) -> Result<Option<String>, &'static str> {
    let name = match words {
        [] => return Ok(None),
        [word] => &word["name=".len()..],
        _ => return Err("has several names"),
    };
    let is_allowed = |c: char| c.is_alphanumeric() || NAME_PUNCTUATION.contains(c);
    if (1..=TOKEN_NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        Ok(Some(name.to_owned()))
    } else {
        Err("has a name that is not allowed")
    }
}

/// Parses the words of a line that begin with `rate=`. The error completes a sentence about the line.
fn parse_rate(words: &[&str]) -> Result<Option<RateLimit>, &'static str> {
    match words {
        [] => Ok(None),
        [word] => match word["rate=".len()..].parse() {
            Ok(per_second @ 1..=TOKEN_RATE_MAX) => Ok(Some(RateLimit::new(per_second))),
            _ => Err("has a bad rate"),
        },
        _ => Err("has several rates"),
    }
}

/// Parses `prefix=` and its percent-encoded value. The error completes a sentence about the line.
pub(super) fn parse_prefix(word: &str) -> Result<String, &'static str> {
    const NOT_TEXT: &str = "has a prefix that is not UTF-8";
    let written = word.strip_prefix("prefix=");
    let written =
        written.ok_or("is not a token, or has another word than prefix=, name=, rate= or backup after its token")?;
    if written.starts_with(['"', '\'']) {
        return Err("has a prefix in quotes");
    }
    if written.contains(char::REPLACEMENT_CHARACTER) {
        return Err(NOT_TEXT);
    }
    let bytes = decode_path(written.as_bytes()).map_err(|_| "has a prefix with bad percent-encoding")?;
    match bytes.len() {
        0 => Err("has an empty prefix, which would be every key"),
        1..=KEY_BYTES_MAX => String::from_utf8(bytes.into_owned()).map_err(|_| NOT_TEXT),
        _ => Err("has a prefix that is longer than any key"),
    }
}

/// Returns the hint for a token file or TLS key with unacceptable permissions.
pub(super) fn permissions_hint(path: &str) -> String {
    format!(
        "chmod 600 {path} and let the user that runs this own it, or 640 and that user's group; in Kubernetes, give the \
         secret's volume defaultMode: 0440 and the pod an fsGroup"
    )
}

/// Returns the accepted forms of a token: without surrounding quotes, which are rarely intended, and as written,
/// because a user who copies the token may include them.
fn accepted_forms(written: &str) -> Vec<String> {
    let without_quotes = unquoted(written).and_then(|without_quotes| token(&without_quotes).ok());
    without_quotes.into_iter().chain([written.to_string()]).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const GOOD: &str = "0123456789abcdef";

    fn file(text: &[u8], mode: u32) -> (tempfile::NamedTempFile, TokenSource) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap().to_string();
        blocking_fs::replace_small(file.path(), text).unwrap();
        let permissions = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(file.path(), permissions).unwrap();
        let source = TokenSource { value: None, file: Some(path) };
        (file, source)
    }

    fn forms(tokens: Vec<ListedToken>) -> Vec<String> {
        tokens.into_iter().flat_map(|token| token.forms).collect()
    }

    #[test]
    fn a_line_may_limit_its_token_to_prefixes() {
        let text = format!("\u{feff}{GOOD}\tprefix=a/  prefix=b%20c+é#%25\r\n#{GOOD}prefix=x\r\n");
        let (_file, source) = file(text.as_bytes(), 0o600);
        let tokens = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap();
        let prefixes = vec!["a/".to_owned(), "b c+é#%".to_owned()];
        assert_eq!((&tokens[0].scope, &tokens[1].scope), (&Some(Scope { prefixes }), &None));
        assert_eq!(forms(tokens), [GOOD.to_owned(), format!("#{GOOD}prefix=x")]);
    }

    #[test]
    fn a_bad_prefix_is_an_error_that_names_the_line_and_quotes_nothing() {
        let long = format!("prefix={}", "k".repeat(KEY_BYTES_MAX + 1));
        let many = "prefix=hush ".repeat(TOKEN_PREFIXES_MAX + 1);
        for (rest, error) in [
            (&b"prefix="[..], "an empty prefix"),
            (b"prefix= hush/", "an empty prefix"),
            (b"prefix=hush%2", "percent-encoding"),
            (b"prefix=hush%ff", "not UTF-8"),
            (b"prefix=hush\xe9/", "not UTF-8"),
            (b"prefix=\"hush/\"", "in quotes"),
            (b"Prefix=hush/", "another word"),
            (b"prefix =hush/", "another word"),
            (b"prefix = hush/", "another word"),
            (b"prefix:hush/", "another word"),
            (b"name=", "a name that"),
            (b"name=hush,prefix=a/", "a name that"),
            (b"name=hush\x1b", "a name that"),
            (b"name=hush name=b", "several names"),
            (b"rate=0", "a bad rate"),
            (b"rate=5/s", "a bad rate"),
            (b"rate=10000001", "a bad rate"),
            (b"rate=1 rate=2", "several rates"),
            (b"Rate=1", "another word"),
            (b"hush/", "another word"),
            (b"prefix=a/ # hush", "another word"),
            (GOOD.as_bytes(), "another word"),
            (long.as_bytes(), "longer than any key"),
            (many.as_bytes(), "65 prefixes"),
        ] {
            let (_file, source) = file(&[b"\n", GOOD.as_bytes(), b" ", rest].concat(), 0o600);
            let found = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap_err();
            assert!(found.error.contains(":2 ") && found.error.contains(error), "{found:?}");
            let message = format!("{found:?}");
            assert!(!message.contains("hush") && !message.contains(GOOD), "{message}");
        }
    }

    #[test]
    fn a_token_with_prefixes_is_listed_once_and_is_no_admin_token() {
        let scoped = format!("{GOOD} prefix=a/");
        let other = "fedcba9876543210";
        for (texts, error) in [
            ([&*format!("{scoped}\n{GOOD}"), other, other], ":2 repeats the token of CLIENT_TOKEN_FILE"),
            ([&format!("\"{GOOD}\"\n{scoped}"), other, other], ":2 repeats the token"),
            ([&format!("{scoped}\r\n{GOOD}\tprefix=b/"), other, other], ":2 repeats the token"),
            ([&scoped, other, GOOD], ":1 repeats the token"),
            ([&format!("{GOOD} rate=1"), GOOD, other], ":1 repeats the token"),
            ([&format!("{GOOD} backup"), other, other], ":1 has the word backup"),
            ([other, &format!("{scoped} backup"), other], ":1 has the word backup"),
            ([GOOD, &format!("{GOOD} backup"), other], ":1 repeats the token"),
            ([&scoped, GOOD, other], ":1 repeats the token"),
            ([other, other, &scoped], "cannot change the cluster"),
        ] {
            let files = texts.map(|text| file(text.as_bytes(), 0o600));
            let mut settings = Settings::defaults();
            [settings.token, settings.read_token, settings.admin_token] = files.each_ref().map(|file| file.1.clone());
            let found = load_for_node(&settings).unwrap_err().error;
            assert!(found.contains(error) && !found.contains(GOOD), "{found}");
        }
    }

    /// Loads a `CLIENT_TOKEN_FILE` with this text, and returns the warnings.
    fn warnings_for(text: &str) -> Result<Vec<String>, StartError> {
        let (_file, source) = file(text.as_bytes(), 0o600);
        let mut settings = Settings::defaults();
        settings.token = source;
        load_for_node(&settings).map(|(_, warnings)| warnings)
    }

    #[test]
    fn a_token_that_looks_like_a_prefix_or_a_comment_causes_a_warning_that_quotes_nothing() {
        for (line, warning) in [
            ("prefix=hush/hush/", "a prefix"),
            ("\tPrefix=hush/hush/ ", "a prefix"),
            ("\"prefix=hush/hush/\"", "a prefix"),
            ("prefixes:hush/,hush/", "a prefix"),
            ("hush-hush-hush-hush,prefix=a/", "a prefix"),
            ("hush-hush-hush-hush,rate=5", "a rate"),
            ("name=hush-hush-hush", "a name"),
            ("name=hush-hush-hush prefix=a/", "a name"),
            ("#hush-hush-hush-hush", "a comment"),
            ("#hush-hush-hush-hush prefix=a/", "a comment"),
        ] {
            let found = warnings_for(&format!("\u{feff}{GOOD}\r\n{line}\r\n")).unwrap();
            assert_eq!(found.len(), 1, "{line}");
            let wanted = format!(":2 looks like {warning}");
            assert!(found[0].contains(&wanted), "{found:?}");
            assert!(!found[0].contains("hush"), "{found:?}");
        }
        let intended = format!("{GOOD} prefix=a/\nthe-token-of-a-prefix#1=");
        assert!(warnings_for(&intended).unwrap().is_empty());
        let mut settings = Settings::defaults();
        settings.token.value = Some(format!("{GOOD};prefix=a/"));
        let found = load_for_node(&settings).unwrap().1;
        assert!(found[0].starts_with("CLIENT_TOKEN looks like a prefix"));
    }

    #[test]
    fn a_prefix_in_place_of_the_token_is_an_error_where_no_release_accepted_the_line() {
        for line in [
            "name=hush",
            "prefix=hush/",
            "prefix=hush/ hush-hush-hush-hush",
            "prefix=hush/hush/ hush-hush-hush-hush",
            "prefix=hush/hush/ prefix=b/",
            "hush-hush-hush-hushprefix=a/ prefix=b/",
        ] {
            let found = warnings_for(line).unwrap_err();
            assert!(found.error.contains(":1 has no token"), "{found:?}");
            assert!(!format!("{found:?}").contains("hush"), "{found:?}");
        }
    }

    #[test]
    fn a_name_may_stand_among_the_prefixes_but_not_reveal_a_token() {
        let line = format!("{GOOD} prefix=a/ name=zürich-1 prefix=b/");
        let listed = parse_line(&line, String::new()).unwrap().unwrap();
        assert_eq!(listed.name.as_deref(), Some("zürich-1"));
        assert_eq!(listed.scope.unwrap().prefixes, ["a/", "b/"]);
        let error = warnings_for(&format!("{GOOD} name={GOOD}")).unwrap_err().error;
        assert!(error.ends_with(":1 has a name that contains a token"));
    }

    #[test]
    fn a_file_has_a_token_per_line() {
        let text = format!("{GOOD}\r\n\n  {GOOD}+/=  \n");
        let (_file, source) = file(text.as_bytes(), 0o600);
        let tokens = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(forms(tokens), [GOOD.to_string(), format!("{GOOD}+/=")]);
    }

    #[test]
    fn a_quoted_token_is_accepted_with_and_without_quotes() {
        let written = format!("\"{GOOD}\"");
        let mut settings = Settings::defaults();
        settings.token.value = Some(written.clone());
        let tokens = load_tokens(&settings, &settings.token, "CLIENT_TOKEN").unwrap();
        assert_eq!(forms(tokens), [GOOD.to_string(), written.clone()]);
        let mut utf_16 = vec![0xff, 0xfe];
        utf_16.extend(written.encode_utf16().flat_map(u16::to_le_bytes));
        let (_file, source) = file(&utf_16, 0o600);
        let tokens = load_tokens(&settings, &source, "CLIENT_TOKEN").unwrap();
        assert_eq!(forms(tokens), [GOOD.to_string(), written]);
    }

    #[test]
    fn errors_name_the_file_and_line_but_never_the_token() {
        let many = format!("{GOOD}\n").repeat(CLIENT_TOKENS_MAX + 1);
        for (text, mode, error, hint) in [
            (GOOD.as_bytes(), 0o660, "mode 660", "chmod 600"),
            (GOOD.as_bytes(), 0o604, "mode 604", "chmod 600"),
            (b"", 0o600, "holds no token", "openssl"),
            (b" \n", 0o600, "holds no token", "openssl"),
            (b"0123456789abcdef\nhush", 0o600, ":2 is not", "16 to"),
            (b"hush 0123456789abcdef", 0o600, ":1 is not", "16 to"),
            (b"0123456789abcdef\xff", 0o600, ":1 is not", "16 to"),
            (many.as_bytes(), 0o600, "holds 65 tokens", "at most 64"),
        ] {
            let (_file, source) = file(text, mode);
            let found = load_tokens(&Settings::defaults(), &source, "CLIENT_TOKEN").unwrap_err();
            assert!(found.error.starts_with("CLIENT_TOKEN_FILE: /"), "{found:?}");
            assert!(found.error.contains(error), "{found:?}");
            assert!(found.hint.contains(hint), "{found:?}");
            let message = format!("{found:?}");
            assert!(!message.contains("hush") && !message.contains(GOOD), "{message}");
        }
    }

    #[test]
    fn each_token_kind_has_one_source_and_requires_client_token() {
        let both = TokenSource { value: Some(GOOD.to_string()), file: Some("x".to_string()) };
        let error = load_tokens(&Settings::defaults(), &both, "CLIENT_TOKEN").unwrap_err().error;
        assert_eq!(error, "CLIENT_TOKEN and CLIENT_TOKEN_FILE are both set");
        let mut settings = Settings::defaults();
        assert_eq!(format!("{:?}", load_for_node(&settings).unwrap().0), "Tokens(0)");
        settings.read_token.value = Some(GOOD.to_string());
        let error = load_for_node(&settings).unwrap_err().error;
        assert!(error.contains("nobody could write"), "{error}");
        settings.token.value = Some(GOOD.to_string());
        assert_eq!(format!("{:?}", load_for_node(&settings).unwrap().0), "Tokens(2)");
        settings.admin_token = std::mem::take(&mut settings.read_token);
        assert_eq!(format!("{:?}", load_for_node(&settings).unwrap().0), "Tokens(2)");
        settings.token.value = None;
        let error = load_for_node(&settings).unwrap_err().error;
        assert!(error.starts_with("ADMIN_TOKEN is set and"), "{error}");
    }
}
