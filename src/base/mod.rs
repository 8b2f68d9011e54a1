//! Types and functions that several layers share and that need no I/O.
//!
//! Code that waits, reads a clock, or depends on HTTP or the disk layout does not belong here.

pub(crate) mod budget;
pub(crate) mod bugs;
pub(crate) mod changefeed;
pub mod checksummed;
pub(crate) mod codec;
pub(crate) mod condition;
pub(crate) mod consistency;
pub(crate) mod counts;
pub(crate) mod entries;
pub mod hash;
pub(crate) mod histogram;
pub(crate) mod history;
pub mod limits;
pub(crate) mod member;
pub(crate) mod notify;
pub(crate) mod prefetch;
pub(crate) mod quote;
pub mod record;
pub(crate) mod row_meta;
pub(crate) mod rows;
pub mod scan;
pub(crate) mod slab;
pub(crate) mod slices;
pub(crate) mod spelling;
#[cfg(test)]
#[path = "../../tests/support/test_size.rs"]
pub(crate) mod test_size;
pub(crate) mod text;
pub(crate) mod time;
pub(crate) mod units;
pub mod version;

/// Golden files: the expected output of tests, kept as readable text in `tests/golden`. `UPDATE=1` rewrites them.
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "golden files are read by tests")]
pub(crate) mod golden {
    /// Asserts that `actual` equals the content of the golden file `file`.
    pub(crate) fn check(file: &str, actual: &str) {
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(path(file), actual).expect("golden file is writable");
        } else {
            assert_eq!(read(file), actual, "run with UPDATE=1 and read the diff");
        }
    }

    /// Checks a golden file of test cases that are separated by blank lines. Each case has a title line, its input, a
    /// `----` line and the expected output, which `run` computes from the input.
    pub(crate) fn check_cases(folder: &str, run: impl Fn(&[&str]) -> String) {
        let file = format!("{folder}/stories.txt");
        let text = read(&file);
        let cases = text.trim_end().split("\n\n").map(|case| {
            let (title_and_input, _) = case.split_once("\n----").expect("a ---- line");
            let (_, input) = title_and_input.split_once('\n').expect("a title line");
            let lines: Vec<&str> = input.lines().collect();
            format!("{title_and_input}\n----\n{}", run(&lines))
        });
        check(&file, &cases.collect::<Vec<_>>().join("\n"));
    }

    fn read(file: &str) -> String {
        std::fs::read_to_string(path(file)).expect("golden file")
    }

    fn path(file: &str) -> String {
        format!("{}/tests/golden/{file}", env!("CARGO_MANIFEST_DIR"))
    }
}
