//! Finds the shell blocks of the manual.

use std::path::Path;

/// A block without a language is a shell block if one of its lines begins with one of these.
const COMMAND_STARTS: [&str; 12] = [
    "$ ",
    "./",
    "cargo ",
    "curl ",
    "deploy/",
    "docker ",
    "kubectl ",
    "kvstore ",
    "openssl ",
    "sudo ",
    "systemctl ",
    "tests/",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Block {
    /// The path of the page in the repository.
    pub(super) page: String,
    pub(super) line: usize,
    /// The commands, without the prompts and the output of a transcript.
    pub(super) script: String,
    /// The output that a transcript shows.
    pub(super) output: String,
}

/// Returns the shell blocks of all pages below `docs` and `deploy`.
pub(super) fn all() -> Vec<Block> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = vec![root.join("docs"), root.join("deploy")];
    let mut blocks = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).expect("the folder is readable");
            paths.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let page = path.strip_prefix(root).expect("it is in the repository");
            let text = std::fs::read_to_string(&path).expect("the page is readable");
            blocks.extend(of_page(&page.to_string_lossy(), &text));
        }
    }
    blocks
}

fn of_page(page: &str, text: &str) -> Vec<Block> {
    let mut lines = text.lines().zip(1..);
    let mut blocks = Vec::new();
    while let Some((fence, line)) = lines.next() {
        let Some((indent, language)) = fence.split_once("```").filter(|parts| parts.0.trim().is_empty()) else {
            continue;
        };
        let body = lines.by_ref().map(|(line, _)| line.strip_prefix(indent).unwrap_or(line));
        let body: Vec<&str> = body.take_while(|line| line.trim() != "```").collect();
        let is_command = |line: &&str| COMMAND_STARTS.iter().any(|start| line.starts_with(start));
        let is_shell = match language.trim() {
            "bash" | "console" | "sh" | "shell" | "zsh" => true,
            "" => body.iter().any(is_command),
            _ => false,
        };
        if is_shell {
            let page = page.to_owned();
            let (script, output) = commands_and_output(&body);
            blocks.push(Block { page, line, script, output });
        }
    }
    blocks
}

/// In a transcript, only the lines with a prompt and their continuations are commands.
fn commands_and_output(body: &[&str]) -> (String, String) {
    let is_transcript = body.iter().any(|line| line.starts_with("$ "));
    let mut script = String::new();
    let mut output = String::new();
    for line in body {
        let continues = ["\\\n", "&&\n", "|\n"].iter().any(|ending| script.ends_with(ending));
        match line.strip_prefix("$ ") {
            Some(command) => script.extend([command, "\n"]),
            None if is_transcript && !continues => output.extend([line, "\n"]),
            None => script.extend([line, "\n"]),
        }
    }
    (script, output)
}

#[test]
fn blocks_are_found_in_lists_in_transcripts_and_without_a_language() {
    let text = "```bash\na\n```\n- item\n  ```sh\n  b\n  ```\n```\n$ c \\\n  d\noutput\n```\n\
                ```\ncurl e\n```\n```\noutput\n```\n```json\n{}\n```\n";
    let found = of_page("page", text);
    let found: Vec<_> = found.iter().map(|block| (block.line, &*block.script)).collect();
    let wanted = [(1, "a\n"), (5, "b\n"), (8, "c \\\n  d\n"), (13, "curl e\n")];
    assert_eq!(found, wanted);
}
