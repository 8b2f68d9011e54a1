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
//! prefix, `name=` names it in the logs, and `rate=` limits its requests. A word that begins with `#` starts a comment.
//!
//! A bad line grants nothing, and does not affect the other lines. A running node can thus drop a revoked token
//! whatever else is wrong with the file.
//!
//! Tokens are never passed as arguments, which `ps` shows to every user. They never appear in messages either: an error
//! names the setting and the line instead.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use super::Settings;
use super::env_file::unquoted;
use super::listing::Listing;
use super::load::env_var;
use super::parse::{GENERATE_TOKEN_HINT, token};
use super::paths::{SHELL_EXPANSION_HINT, shell_expand};
use super::settings::TokenSource;
use super::words::{parse_prefix, unknown_word, words_of};
use crate::base::limits::{CLIENT_TOKENS_MAX, TOKEN_NAME_BYTES_MAX, TOKEN_PREFIXES_MAX, TOKEN_RATE_MAX};
use crate::base::text;
use crate::cli::{StartError, invalid_setting};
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
    /// The setting, and the file and line if there is one, for messages.
    place: String,
    /// The words of the line, without its comment.
    line: String,
}

impl ListedToken {
    /// Returns a token without a name or limits.
    fn plain(token: &str, place: String) -> ListedToken {
        let line = token.to_owned();
        ListedToken {
            forms: accepted_forms(token),
            scope: None,
            name: None,
            rate: None,
            may_back_up: false,
            place,
            line,
        }
    }

    /// True if another line with the same token would contradict this one.
    fn must_be_unique(&self) -> bool {
        self.scope.is_some() || self.rate.is_some() || self.may_back_up
    }
}

/// Loads the tokens of a node that starts, for which any error is fatal. Also returns the content of their files.
pub(in crate::cli) fn load_for_node(settings: &Settings) -> Result<(Tokens, [Listing; 3]), StartError> {
    let mut listings = <[Listing; 3]>::default();
    for (listing, (name, source)) in listings.iter_mut().zip(settings.token_sources()) {
        listing.text = read_file(settings, source, name)?;
    }
    let tokens = accept(settings, &mut listings);
    match listings.iter_mut().find_map(|listing| listing.error.take()) {
        Some(error) => Err(error),
        None => Ok((tokens, listings)),
    }
}

/// Returns the tokens that the node accepts, and notes in each listing what was accepted and what is wrong. The
/// listings are in the order of [`Settings::token_sources`].
pub(in crate::cli) fn accept(settings: &Settings, listings: &mut [Listing; 3]) -> Tokens {
    let write_right = if settings.admin_token.is_set() { Right::Write } else { Right::Maintain };
    let rights = [write_right, Right::Read, Right::Admin];
    let mut all = Vec::new();
    for (at, (name, source)) in settings.token_sources().into_iter().enumerate() {
        let mut errors = Vec::new();
        let listed = parse_tokens(source, name, &listings[at].text, &mut errors);
        all.extend(listed.into_iter().map(|listed| (listed, at)));
        listings[at].error = errors.into_iter().next();
    }
    let mut tokens = if settings.token.is_set() { Tokens::required() } else { Tokens::default() };
    let mut accepted = Vec::new();
    for (listed, at) in &all {
        if let Err(error) = check_limits(listed, rights[*at], all.iter().map(|(other, _)| other)) {
            listings[*at].error.get_or_insert(error);
        } else if listings[*at].admits(&listed.line) {
            for form in &listed.forms {
                tokens.add(form, rights[*at], listed.scope.clone());
            }
            accepted.push((listed, *at));
        }
    }
    let mut lines = <[BTreeSet<String>; 3]>::default();
    for (listed, at) in accepted {
        describe_grants(&mut tokens, listed);
        lines[at].insert(listed.line.clone());
    }
    for (listing, lines) in listings.iter_mut().zip(lines) {
        listing.accepted = lines;
    }
    tokens
}

/// Gives all grants of a token the name, rate and right to back up of its line.
fn describe_grants(tokens: &mut Tokens, listed: &ListedToken) {
    for form in &listed.forms {
        for grant in tokens.grants_mut(form) {
            grant.rate.clone_from(&listed.rate);
            grant.may_back_up = listed.may_back_up;
            if let Some(name) = &listed.name {
                grant.name.clone_from(name);
            }
        }
    }
}

/// Refuses limits that would not hold: those on the wrong kind of token, or on a token that is listed twice. Also
/// refuses a name that would reveal a token in the logs. `all` includes `listed`.
fn check_limits<'a>(
    listed: &ListedToken,
    right: Right,
    all: impl Iterator<Item = &'a ListedToken>,
) -> Result<(), StartError> {
    let bad = |why: &str, hint: &str| Err(StartError::new(format!("{} {why}", listed.place), hint));
    if listed.scope.is_some() && right == Right::Admin {
        let why = "has prefix=, but a token for a prefix cannot change the cluster";
        return bad(why, "move the line to CLIENT_TOKEN_FILE");
    }
    if listed.may_back_up && (right != Right::Read || listed.scope.is_some()) {
        let why = "has the word backup, which is for a read token without prefixes";
        return bad(why, "write TOKEN backup in CLIENT_READ_TOKEN_FILE");
    }
    for other in all {
        if listed.name.as_ref().is_some_and(|name| name.contains(&other.forms[0])) {
            return bad("has a name that contains a token", "choose another name: the logs show it");
        }
        let is_repeated = other.place != listed.place && other.forms.iter().any(|form| listed.forms.contains(form));
        if is_repeated && (listed.must_be_unique() || other.must_be_unique()) {
            let hint = "list a token with more than a name only once, with all its words on one line";
            return bad(&format!("has the same token as {}", other.place), hint);
        }
    }
    Ok(())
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
        .and_then(|()| load_tokens(&settings, source(&settings), setting));
    first_as_header(found)
}

fn first_as_header(found: Result<Vec<ListedToken>, StartError>) -> Result<Option<String>, StartError> {
    match found {
        Ok(tokens) => Ok(tokens.first().map(|token| format!("Bearer {}", token.forms[0]))),
        // Commands reserve exit code 1 for a negative result.
        Err(error) => Err(StartError { exit: 2, ..error }),
    }
}

/// Loads all tokens of one kind, or returns the first error. `name` is the setting that holds a single token; the
/// setting for a file is `name` followed by `_FILE`.
fn load_tokens(settings: &Settings, source: &TokenSource, name: &str) -> Result<Vec<ListedToken>, StartError> {
    let text = read_file(settings, source, name)?;
    let mut errors = Vec::new();
    let tokens = parse_tokens(source, name, &text, &mut errors);
    errors.into_iter().next().map_or(Ok(tokens), Err)
}

/// Returns the text of the file in `source`, which is empty if there is no such setting.
fn read_file(settings: &Settings, source: &TokenSource, name: &str) -> Result<String, StartError> {
    let Some(path) = &source.file else {
        return Ok(String::new());
    };
    if source.value.is_some() {
        return Err(StartError::new(
            format!("{name} and {name}_FILE are both set"),
            format!(
                "leave one of them out (they come from: {}; {}); a file may hold several tokens, one per line",
                settings.source(name),
                settings.source(&format!("{name}_FILE"))
            ),
        ));
    }
    let bad = |why: &str, hint: String| StartError::new(format!("{name}_FILE: {path} {why}"), hint);
    let bytes = blocking_fs::read_key(Path::new(path)).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => permissions_hint(path),
            _ => "name a plain file with one token per line".to_owned(),
        };
        bad(&format!("cannot be used: {error}"), format!("{hint}; or set {name} instead"))
    })?;
    let bytes = bytes.ok_or_else(|| {
        let hint = match shell_expand(path, env_var) {
            Some(intended) => format!("name {intended}: {SHELL_EXPANSION_HINT}"),
            None => one_per_line_hint(),
        };
        bad("does not exist", hint)
    })?;
    Ok(text::decode(&bytes).text)
}

fn one_per_line_hint() -> String {
    format!("one token per line; {GENERATE_TOKEN_HINT}")
}

/// Returns the tokens of `source`, whose file has this `text`. A bad line is left out, and is added to `errors`.
fn parse_tokens(source: &TokenSource, name: &str, text: &str, errors: &mut Vec<StartError>) -> Vec<ListedToken> {
    let Some(path) = &source.file else {
        return Vec::from_iter(source.value.as_ref().map(|value| ListedToken::plain(value, name.to_owned())));
    };
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match parse_line(line, &format!("{name}_FILE: {path}:{number}")) {
            Ok(token) => tokens.extend(token),
            Err(error) => errors.push(error),
        }
    }
    if tokens.is_empty() {
        errors.push(StartError::new(format!("{name}_FILE: {path} holds no token"), one_per_line_hint()));
    }
    if tokens.len() > CLIENT_TOKENS_MAX {
        let hint = format!("each request is compared with all of them: at most {CLIENT_TOKENS_MAX}");
        errors.push(StartError::new(format!("{name}_FILE: {path} holds {} tokens", tokens.len()), hint));
        tokens.truncate(CLIENT_TOKENS_MAX);
    }
    tokens
}

/// Parses one line of a token file: nothing, or a token with the words that describe it. An error quotes no value,
/// because any word of a malformed line may be a token.
fn parse_line(line: &str, place: &str) -> Result<Option<ListedToken>, StartError> {
    const LINE_HINT: &str = "a line is TOKEN, or TOKEN name=billing rate=500 prefix=app1/ with any number of prefix=; \
        write a space in a prefix as %20, a percent sign as %25 and a quotation mark as %22 or %27";
    let bad = |why: &str, hint: &str| StartError::new(format!("{place} {why}"), hint);
    let all_words = words_of(line).map_err(|why| bad(&why, LINE_HINT))?;
    let Some((first, words)) = all_words.split_first() else {
        return Ok(None);
    };
    let token = token(first).map_err(|allowed| bad("is not a token", &format!("allowed: {allowed}")))?;
    let mut listed = ListedToken { line: all_words.join(" "), ..ListedToken::plain(&token, place.to_owned()) };
    let mut names = Vec::new();
    let mut rates = Vec::new();
    let mut prefixes = Vec::new();
    for word in words {
        match word.split_once('=') {
            Some(("name", name)) => names.push(name),
            Some(("rate", rate)) => rates.push(rate),
            Some(("prefix", prefix)) => prefixes.push(parse_prefix(prefix).map_err(|why| bad(&why, LINE_HINT))?),
            None if *word == "backup" => listed.may_back_up = true,
            _ => return Err(bad(&unknown_word(word, &["prefix=", "name=", "rate=", "backup"]), LINE_HINT)),
        }
    }
    let name_hint =
        format!("a name has 1 to {TOKEN_NAME_BYTES_MAX} bytes: letters, digits and any of {NAME_PUNCTUATION}");
    listed.name = parse_name(&names).map_err(|why| bad(why, &name_hint))?;
    let rate_hint = format!("a rate is a whole number of requests per second, from 1 to {TOKEN_RATE_MAX}");
    listed.rate = parse_rate(&rates).map_err(|why| bad(why, &rate_hint))?;
    if prefixes.len() > TOKEN_PREFIXES_MAX {
        let hint = format!("each key is compared with all of them: at most {TOKEN_PREFIXES_MAX}");
        return Err(bad(&format!("has {} prefixes", prefixes.len()), &hint));
    }
    listed.scope = (!prefixes.is_empty()).then_some(Scope { prefixes });
    Ok(Some(listed))
}

/// Parses a line's values of `name=`. The error completes a sentence about the line.
fn parse_name(values: &[&str]) -> Result<Option<String>, &'static str> {
    let name = match values {
        [] => return Ok(None),
        [name] => *name,
        _ => return Err("has several names"),
    };
    let is_allowed = |c: char| c.is_alphanumeric() || NAME_PUNCTUATION.contains(c);
    if (1..=TOKEN_NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        Ok(Some(name.to_owned()))
    } else {
        Err("has a name that is not allowed")
    }
}

/// Parses a line's values of `rate=`. The error completes a sentence about the line.
fn parse_rate(values: &[&str]) -> Result<Option<RateLimit>, &'static str> {
    match values {
        [] => Ok(None),
        [rate] => match rate.parse() {
            Ok(per_second @ 1..=TOKEN_RATE_MAX) => Ok(Some(RateLimit::new(per_second))),
            _ => Err("has a bad rate"),
        },
        _ => Err("has several rates"),
    }
}

/// Returns the hint for a token file or TLS key with unacceptable permissions.
pub(in crate::cli) fn permissions_hint(path: &str) -> String {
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
    use crate::base::limits::KEY_BYTES_MAX;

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
        assert_eq!(tokens[0].scope, Some(Scope { prefixes }));
        assert_eq!(forms(tokens), [GOOD]);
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
            (b"prefix=hush\xe9/", text::NOT_TEXT),
            (b"prefix=hush/*", "no wildcards"),
            (b"prefix=hush/,b/", "%2C"),
            (b"prefx=hush/", "did you mean prefix=?"),
            (b"backups", "did you mean backup?"),
            (b"prefix=\"hush/\"", "in quotes"),
            (b"Prefix=hush/", "unknown word"),
            (b"prefix =hush/", "unknown word"),
            (b"prefix = hush/", "unknown word"),
            (b"prefix:hush/", "unknown word"),
            (b"name=", "a name that"),
            (b"name=hush,prefix=a/", "a name that"),
            (b"name=hush\x1b", "a name that"),
            (b"name=hush name=b", "several names"),
            (b"rate=0", "a bad rate"),
            (b"rate=5/s", "a bad rate"),
            (b"rate=10000001", "a bad rate"),
            (b"rate=1 rate=2", "several rates"),
            (b"Rate=1", "unknown word"),
            (b"hush/", "unknown word"),
            (GOOD.as_bytes(), "unknown word"),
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
            ([&*format!("{scoped}\n{GOOD}"), other, other], ":1 has the same token as CLIENT_TOKEN_FILE"),
            ([&format!("\"{GOOD}\"\n{scoped}"), other, other], ":1 has the same token"),
            ([&format!("{scoped}\r\n{GOOD}\tprefix=b/"), other, other], ":1 has the same token"),
            ([&scoped, other, GOOD], ":1 has the same token"),
            ([&format!("{GOOD} rate=1"), GOOD, other], ":1 has the same token"),
            ([&format!("{GOOD} backup"), other, other], ":1 has the word backup"),
            ([other, &format!("{scoped} backup"), other], ":1 has the word backup"),
            ([GOOD, &format!("{GOOD} backup"), other], ":1 has the same token"),
            ([&scoped, GOOD, other], ":1 has the same token"),
            ([other, other, &scoped], "cannot change the cluster"),
        ] {
            let files = texts.map(|text| file(text.as_bytes(), 0o600));
            let mut settings = Settings::defaults();
            [settings.token, settings.read_token, settings.admin_token] = files.each_ref().map(|file| file.1.clone());
            let found = load_for_node(&settings).err().unwrap().error;
            assert!(found.contains(error) && !found.contains(GOOD), "{found}");
        }
    }

    /// Returns the number of tokens that a node accepts if its `CLIENT_TOKEN_FILE` has this content.
    fn count_accepted(listings: &mut [Listing; 3]) -> usize {
        let mut settings = Settings::defaults();
        settings.token.file = Some("tokens".to_owned());
        accept(&settings, listings).metric_names().count()
    }

    /// Returns the number of tokens that a node accepts with this `CLIENT_TOKEN_FILE`, and the first error.
    fn accepted(text: &str) -> (usize, Option<StartError>) {
        let mut listings = <[Listing; 3]>::default();
        listings[0].text = text::decode(text.as_bytes()).text;
        (count_accepted(&mut listings), listings[0].error.take())
    }

    #[test]
    fn an_exposed_file_revokes_but_neither_adds_nor_widens_nor_restores() {
        let [kept, scoped, twice, new] = ["kept", "scoped", "twice", "new"].map(|name| format!("{GOOD}-{name}"));
        let mut listings = <[Listing; 3]>::default();
        listings[0].text = format!("{GOOD}\n{kept} name=a\n{scoped} prefix=a/\n{twice}\n{twice} prefix=a/");
        assert_eq!(count_accepted(&mut listings), 3);
        listings[0].is_exposed = true;
        for first in [&*new, GOOD] {
            listings[0].text = format!("{first}\n {kept}\tname=a # a comment\n{scoped}\n{twice}");
            assert_eq!(count_accepted(&mut listings), 1);
            assert_eq!(listings[0].accepted, [format!("{kept} name=a")].into());
        }
        listings[0].is_exposed = false;
        assert_eq!(count_accepted(&mut listings), 4);
    }

    #[test]
    fn a_comment_is_never_a_token() {
        for line in
            ["####################", "#production-tokens", "# hush-hush-hush-hush", " #hush-hush-hush prefix=a/"]
        {
            assert_eq!(accepted(&format!("{line}\n{GOOD} {line}\n")), (1, None), "{line}");
        }
    }

    #[test]
    fn a_word_that_was_not_meant_as_a_token_grants_nothing_and_is_not_quoted() {
        for line in [
            "prefix=hush/hush/",
            "\tPrefix=hush/hush/ ",
            "\"prefix=hush/hush/\"",
            "prefixes:hush/,hush/",
            "prefx=hush/hush/hush",
            "prefix=hush/hush/ hush-hush-hush-hush",
            "hush-hush-hush-hush,prefix=a/",
            "hush-hush-hush-hush,rate=5",
            "name=hush-hush-hush prefix=a/",
            "CLIENT_TOKEN=hush-hush-hush-hush",
            "'#hush-hush-hush-hush'",
            "--------------------",
        ] {
            let (count, error) = accepted(&format!("\u{feff}{GOOD}\r\n{line}\r\n"));
            assert_eq!(count, 1, "{line}");
            assert!(!format!("{error:?}").contains("hush"), "{error:?}");
            assert!(error.unwrap().error.ends_with(":2 is not a token"), "{line}");
        }
        assert_eq!(accepted("the-token-of-a-prefix#1=\nc2VjcmV0IHRva2VuIQ==\np4ss:w0rd=of-a-generator"), (3, None));
    }

    #[test]
    fn a_token_with_contradicting_lines_is_not_accepted_at_all() {
        assert_eq!(accepted(&format!("{GOOD}\n{GOOD} prefix=a/\nfedcba9876543210")).0, 1);
    }

    #[test]
    fn a_name_may_stand_among_the_prefixes_but_not_reveal_a_token() {
        let line = format!("{GOOD} prefix=a/ name=zürich-1 prefix=b/");
        let listed = parse_line(&line, "").unwrap().unwrap();
        assert_eq!(listed.name.as_deref(), Some("zürich-1"));
        assert_eq!(listed.scope.unwrap().prefixes, ["a/", "b/"]);
        let (_, error) = accepted(&format!("{GOOD} name={GOOD}"));
        assert!(error.unwrap().error.ends_with(":1 has a name that contains a token"));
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
            (b"0123456789abcdef\xff", 0o600, ":1 is not valid text", "a line is"),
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
    fn each_token_kind_has_one_source() {
        let both = TokenSource { value: Some(GOOD.to_string()), file: Some("x".to_string()) };
        let error = load_tokens(&Settings::defaults(), &both, "CLIENT_TOKEN").unwrap_err().error;
        assert_eq!(error, "CLIENT_TOKEN and CLIENT_TOKEN_FILE are both set");
    }
}
