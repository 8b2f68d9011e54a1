//! `kvstore completion SHELL`: prints a script that completes commands, subcommands and flags.
//!
//! The scripts contain no command or flag names, so an installed script stays correct after an upgrade. At each
//! completion they run `kvstore completion -candidates WORD..`, which prints the names from the commands' flag tables.

use std::io::Write;
use std::process::ExitCode;

use super::{dev, status, verify};
use crate::cli::args::flag::Syntax;
use crate::cli::args::overview::TOPICS;
use crate::cli::args::subcommand::COMMANDS;
use crate::cli::{StartError, args, backups, bench, client, help_if_requested, offline, write_output};

const BASH: &str = r#"_kvstore() {
    local program=${1/#\~/$HOME} word=${COMP_WORDS[COMP_CWORD]} names
    names=$("$program" completion -candidates "${COMP_WORDS[@]:1:COMP_CWORD-1}" "$word" 2>/dev/null)
    mapfile -t COMPREPLY < <(compgen -W "$names" -- "$word")
}
complete -o default -F _kvstore kvstore
"#;

const ZSH: &str = r#"#compdef kvstore
_kvstore() {
    local -a names
    names=($(${~words[1]} completion -candidates ${words[2,CURRENT-1]} "$words[CURRENT]" 2>/dev/null))
    if (($#names)); then compadd -- $names; else _files; fi
}
if [[ $funcstack[1] == _kvstore ]]; then _kvstore "$@"; else compdef _kvstore kvstore; fi
"#;

const FISH: &str = r#"function __kvstore_names
    set -l words (commandline -opc | string replace -r '^~' $HOME)
    set -l word (commandline -ct)
    $words[1] completion -candidates $words[2..-1] "$word" 2>/dev/null
end
complete -c kvstore -a '(__kvstore_names)'
complete -c kvstore -n __fish_is_first_arg -f
"#;

/// Runs `kvstore completion` with the arguments that follow the subcommand.
pub(in crate::cli) fn completion(argv: &[String], out: &mut dyn Write) -> Result<ExitCode, StartError> {
    let words: Vec<&str> = argv.iter().map(String::as_str).collect();
    // The words of a line that is being completed may include `-help`, so this case comes first.
    if let ["-candidates", before @ .., word] = &words[..] {
        let names = candidates(before, word).into_iter();
        write_output(out, &names.map(|name| name + "\n").collect::<String>())?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(code) = help_if_requested(argv, &syntax(), out) {
        return Ok(code);
    }
    let script = match words[..] {
        ["bash"] => BASH,
        ["zsh"] => ZSH,
        ["fish"] => FISH,
        _ => {
            return Err(StartError::usage("completion needs bash, zsh or fish", "kvstore completion -help"));
        }
    };
    write_output(out, script)?;
    Ok(ExitCode::SUCCESS)
}

fn syntax() -> Syntax {
    Syntax {
        usage: vec![("kvstore completion bash|zsh|fish", "")],
        about: "Prints a script that completes commands, subcommands and flags. To use it, add to",
        operand_help: &[
            ("~/.bashrc", "source <(kvstore completion bash)"),
            ("~/.zshrc, after compinit", "source <(kvstore completion zsh)"),
            ("~/.config/fish/config.fish", "kvstore completion fish | source"),
        ],
        subcommands: &["bash", "zsh", "fish"],
        ..Syntax::default()
    }
}

/// Returns the names that may stand in place of `word`. `before` has the words between the program's name and `word`.
/// The shell selects those names that match what has been typed.
fn candidates(before: &[&str], word: &str) -> Vec<String> {
    let is_flag = word.starts_with('-');
    if !is_flag && matches!(before, [] | ["help", ..]) {
        let mut names: Vec<String> = COMMANDS.iter().map(|command| command.name.to_owned()).collect();
        if before == ["help"] {
            names.extend(TOPICS.map(|topic| topic.name.to_owned()));
        }
        return names;
    }
    // What follows `--` is a key, a value or the command of `lock`.
    let Some(syntax) = syntax_of(before).filter(|_| !before.contains(&"--")) else {
        return Vec::new();
    };
    if is_flag {
        let dashes = if word.starts_with("--") { "--" } else { "-" };
        return syntax.listed_flags().map(|flag| format!("{dashes}{}", flag.name)).collect();
    }
    let names = syntax.subcommands.iter();
    if names.clone().any(|name| before.contains(name)) {
        Vec::new()
    } else {
        names.map(|name| (*name).to_owned()).collect()
    }
}

/// Returns the syntax of the command that `words` begin with, or `None` if there is no such command.
pub(in crate::cli) fn syntax_of(words: &[&str]) -> Option<Syntax> {
    Some(match words {
        [] | ["help" | "version", ..] => args::node_syntax(),
        [first, ..] if first.starts_with('-') => args::node_syntax(),
        ["bench", "compare", ..] => bench::compare::syntax(),
        ["bench", ..] => bench::flags::syntax(),
        ["check", ..] => offline::check::syntax(),
        ["completion", ..] => syntax(),
        ["dev", ..] => dev::syntax(),
        ["reshard", ..] => offline::reshard::syntax(),
        ["restore", ..] => backups::restore::syntax(),
        ["salvage", ..] => offline::salvage::syntax(),
        ["sim", ..] => args::sim_syntax(),
        ["status", ..] => status::syntax(),
        ["verify", ..] => verify::syntax(),
        [name, ..] => client::syntax::syntax(client::Command::from_name(name.as_ref())?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::golden;

    #[test]
    fn every_command_has_its_golden_help() {
        for name in COMMANDS.iter().map(|command| command.name) {
            let help = syntax_of(&[name]).expect(name).help();
            assert!(help.lines().all(|line| line.len() <= 120), "{help}");
            // These texts change with every new setting or workload. Tests beside their tables check them.
            if !["help", "version", "bench"].contains(&name) {
                golden::check(&format!("help/{name}.txt"), &help);
            }
        }
    }

    #[test]
    fn every_command_takes_its_nodes_as_url_and_its_prefix_as_prefix() {
        let asks_no_node = ["check", "completion", "dev", "help", "reshard", "restore", "salvage", "sim", "version"];
        for name in COMMANDS.iter().map(|command| command.name).filter(|name| !asks_no_node.contains(name)) {
            let syntax = syntax_of(&[name]).expect(name);
            let lists = |name| syntax.listed_flags().any(|flag| flag.name == name);
            assert!(lists("url"), "{name}");
            assert!(lists("prefix") || !syntax.usage.iter().any(|(line, _)| line.contains("PREFIX")), "{name}");
        }
    }

    #[test]
    fn only_names_that_fit_the_line_are_offered() {
        let offered = |line: &str| {
            let words = ["-candidates"].into_iter().chain(line.split(' '));
            let argv: Vec<String> = words.map(str::to_owned).collect();
            let mut out = Vec::new();
            assert_eq!(completion(&argv, &mut out).expect("candidates"), ExitCode::SUCCESS);
            String::from_utf8(out).expect("text").replace('\n', " ")
        };
        for (line, want) in [
            ("cluster -q ", "status list add remove replace set cancel "),
            ("cluster add ", ""),
            ("reshard -h", "-shards -q "),
            ("check --", "--json "),
            ("bench compare -", "-fail-if "),
            ("watch -", "-prefix -key -state -after -failover -url -timeout -q -help "),
            ("lock job -", "-ttl -wait -token-file -url -timeout -q -help "),
            ("lock job -- ls -", ""),
            ("get ", ""),
            ("-dir ", ""),
            ("nonsense -", ""),
        ] {
            assert_eq!(offered(line), want, "{line}");
        }
        assert_eq!(offered("help "), offered("") + "commands settings ");
    }
}
