//! How a shell block is tested, and the test itself.

use std::collections::BTreeSet;

use super::blocks::Block;
use super::sandbox::{RunResult, Sandbox};

/// Sizes and durations in the manual, and what the tests use instead.
const SCALED_DOWN: [(&str, &str); 4] = [
    ("-n 10000 ", "-n 100 "),
    // A short duration could pass without an answer on a busy machine.
    ("-z 10s", "-n 200 -keys 100"),
    ("-duration 60s", "-duration 1s"),
    ("wait=30s", "wait=1s"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It succeeds twice in a row, and fails when any one of its steps fails.
    Procedure,
    /// A series of experiments whose output the reader compares with the manual, so it goes on after a failure. Each
    /// step must succeed, twice in a row.
    Tour,
    /// Its last command runs until it is stopped, which the test does once it has printed this text. It runs twice.
    Serves(&'static str),
    /// It cannot run, for this reason. It is tested as a procedure whose programs do nothing.
    Stubbed(&'static str),
    /// It cannot run, for this reason. Only its syntax is checked.
    NotRun(&'static str),
}

#[derive(Clone, Copy)]
pub(super) struct Recipe {
    /// A text that only this block of the page contains.
    pub(super) with: &'static str,
    pub(super) kind: Kind,
    /// A program without which the block is skipped.
    pub(super) needs: &'static str,
    /// Identifies an earlier block that defines functions for this one.
    pub(super) uses: Option<&'static str>,
    /// Replacements in the block, for what the reader does by hand or has elsewhere.
    pub(super) edits: &'static [(&'static str, &'static str)],
    /// A script that runs once, before the block.
    pub(super) prepare: &'static str,
    /// A script that runs after each run of a block that starts a server or is meant to be done only once.
    pub(super) undo: &'static str,
    /// A script that runs after each run in which a step was made to fail.
    pub(super) repair: &'static str,
    /// What each run prints, in this order.
    pub(super) prints: &'static [&'static str],
    /// The error statuses that curl gets, as the manual says.
    pub(super) errors: &'static [u16],
}

pub(super) const fn recipe(with: &'static str, kind: Kind) -> Recipe {
    Recipe {
        with,
        kind,
        needs: "bash",
        uses: None,
        edits: &[],
        prepare: "",
        undo: "",
        repair: "",
        prints: &[],
        errors: &[],
    }
}

/// Returns the only block of the page that contains `text`.
pub(super) fn find<'a>(blocks: &'a [Block], page: &str, text: &str) -> &'a Block {
    let is_it = |block: &&Block| block.page == page && block.script.contains(text);
    match blocks.iter().filter(is_it).collect::<Vec<_>>()[..] {
        [block] => block,
        ref found => panic!("{page} has {} blocks with {text:?}", found.len()),
    }
}

impl Recipe {
    pub(super) const fn prints(mut self, prints: &'static [&'static str]) -> Recipe {
        self.prints = prints;
        self
    }

    pub(super) const fn repaired_by(mut self, script: &'static str) -> Recipe {
        self.repair = script;
        self
    }

    pub(super) fn script(&self, blocks: &[Block], page: &str) -> String {
        let parts = self.uses.into_iter().chain([self.with]);
        let mut script: String = parts.map(|part| &*find(blocks, page, part).script).collect();
        for (old, new) in self.edits {
            assert!(script.contains(old), "{page} has lost {old:?}");
            script = script.replace(old, new);
        }
        let scale = |script: String, (old, new): &(&str, &str)| script.replace(old, new);
        SCALED_DOWN.iter().fold(script, scale)
    }

    /// Runs the script twice, with options that end it at the first step that fails. Returns the number of its steps.
    pub(super) fn run_twice(&self, sandbox: &mut Sandbox, script: &str) -> usize {
        std::fs::write(sandbox.home("recipe"), script).expect("the directory is writable");
        let strict = "\"$BASH\" -eo pipefail ~/recipe";
        let command = match self.kind {
            Kind::Procedure | Kind::Tour | Kind::Stubbed(_) => strict.to_owned(),
            Kind::Serves(text) => format!("serve_until '{text}' {strict}"),
            Kind::NotRun(_) => "bash -n ~/recipe".to_owned(),
        };
        for run in ["first", "second"] {
            let RunResult { succeeded, output } = self.run(sandbox, &command);
            let what = format!("the {run} run of\n{script}printed\n{output}");
            assert!(succeeded, "{what}\nand failed");
            let mut rest = &*output;
            for text in self.prints {
                let found = rest.split_once(text);
                rest = found.unwrap_or_else(|| panic!("{what}\nwithout {text:?}")).1;
            }
            let errors = error_statuses(sandbox);
            assert!(errors.iter().eq(self.errors), "{what}\nand got {errors:?}");
            if run == "first" {
                sandbox.run_ok(self.undo);
            }
        }
        let steps = (1..).take_while(|step| sandbox.home(&format!("calls/{step}")).exists());
        let steps = steps.count();
        sandbox.run_ok(self.undo);
        steps
    }

    /// Makes each step fail in turn. The script runs without options, as it does when it is pasted into a shell.
    pub(super) fn fail_each_step(&self, sandbox: &mut Sandbox, script: &str, steps: usize) {
        if !matches!(self.kind, Kind::Procedure | Kind::Stubbed(_)) {
            return;
        }
        for step in 1..=steps {
            let ran = self.run(sandbox, &format!("FAILING={step} \"$BASH\" ~/recipe"));
            let call = std::fs::read_to_string(sandbox.home(&format!("calls/{step}")));
            let call = call.unwrap_or_else(|_| panic!("{script}has no step {step}:\n{}", ran.output));
            assert!(!ran.succeeded, "{script}hides a failure of {call}");
            sandbox.run_ok(self.repair);
        }
    }

    fn run(&self, sandbox: &mut Sandbox, command: &str) -> RunResult {
        let stubs = match self.kind {
            // With this PATH, a program that has no stub is not found.
            Kind::Stubbed(_) => "STUBBED=1 PATH=~/steps",
            _ => "",
        };
        let record = "echo $PPID >~/group; rm -rf ~/calls; mkdir ~/calls; export STEPS=~/calls";
        sandbox.run(&format!("{record} {stubs}\n{command}"))
    }
}

/// The statuses from 400 on that curl has received in the last run.
fn error_statuses(sandbox: &mut Sandbox) -> BTreeSet<u16> {
    let found = sandbox.run(r"sed -n 's|^0000: HTTP/1.1 \([45][0-9][0-9]\).*|\1|p' ~/calls/*.trace");
    found.output.lines().filter_map(|line| line.parse().ok()).collect()
}
