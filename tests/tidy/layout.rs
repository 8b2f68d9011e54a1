//! Rules for the layout: the place of unit tests, and the width of comments.

use crate::source::Source;

const COMMENT_COLUMNS_MAX: usize = 120;

/// The unit tests of a module `x` are inline, in `x/tests.rs`, or in `x/tests/topic.rs`.
pub(crate) fn check_test_layout(source: &Source) -> Option<String> {
    let has_affix = |name: &str| name.ends_with("_tests") || name.ends_with("_test") || name.starts_with("tests_");
    let first_test = source.code.lines().position(|line| line.trim() == "#[test]");
    // A file that is compiled only for tests has no `#[cfg(test)]` of its own.
    let is_misplaced = first_test.is_some_and(|at| at < source.tests_from)
        || source.path.trim_end_matches(".rs").split('/').any(has_affix);
    let what = "unit tests are inline, in x/tests.rs or in x/tests/topic.rs";
    (source.path.starts_with("src/") && is_misplaced).then(|| source.complain(1, what))
}

/// rustfmt does not wrap comments. Rows of tables are exempt, because they cannot be wrapped.
pub(crate) fn check_comment_width(source: &Source) -> Vec<String> {
    let is_row = |comment: &str| comment.trim_start_matches(['/', '!', ' ']).starts_with('|');
    let what = format!("a comment line is wider than {COMMENT_COLUMNS_MAX} columns");
    source
        .comment_lines()
        .filter(|(_, line)| line.chars().count() > COMMENT_COLUMNS_MAX && !is_row(line))
        .map(|(number, _)| source.complain(number, &what))
        .collect()
}

#[cfg(test)]
mod planted {
    use super::*;

    #[test]
    fn unit_tests_follow_one_layout() {
        let test = "#[test]\nfn f() {}\n";
        let inline = format!("fn g() {{}}\n#[cfg(test)]\nmod tests {{\n{test}}}\n");
        for (path, text, is_good) in [
            ("src/a/x.rs", inline.as_str(), true),
            ("src/a/x/tests.rs", test, true),
            ("src/a/x/tests/topic.rs", test, true),
            ("src/a/x_tests.rs", test, false),
            ("src/a/tests/x_tests.rs", test, false),
            ("src/a/cluster_tests/mod.rs", "", false),
            ("src/a/x/checks.rs", test, false),
        ] {
            assert_eq!(check_test_layout(&Source::new(path, text)).is_none(), is_good, "{path}");
        }
    }

    #[test]
    fn a_wide_comment_is_found() {
        let check = |start: &str, columns: usize| {
            let line = start.to_owned() + &"é".repeat(columns - start.len());
            check_comment_width(&Source::new("src/a.rs", &line)).len()
        };
        assert_eq!(check("    /// ", COMMENT_COLUMNS_MAX), 0);
        assert_eq!(check("    /// ", COMMENT_COLUMNS_MAX + 1), 1);
        assert_eq!(check("//! | ", COMMENT_COLUMNS_MAX + 1), 0);
    }
}
