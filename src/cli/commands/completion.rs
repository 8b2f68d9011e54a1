//! `kvstore completion SHELL`: prints a script that completes commands, subcommands and flags.
//!
//! The scripts contain no command or flag names, so an installed script stays correct after an upgrade. At each
//! completion they run `kvstore completion -candidates WORD..`, which prints the names from the commands' own flags.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::cli::args::help_text::listed_flags;
use crate::cli::args::overview::TOPICS;
use crate::cli::args::{ArgError, Command, Help, node_flags, usage_error};
use crate::cli::{COMMANDS, StartError, find_command, write_output};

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

#[derive(clap::Args)]
pub(in crate::cli) struct Completion {
    shell: String,
}

impl Command for Completion {
    const HELP: Help = Help {
        usage: &[("kvstore completion bash|zsh|fish", "")],
        about: "Prints a script that completes commands, subcommands and flags. To use it, add to",
        operand_help: &[
            ("~/.bashrc", "source <(kvstore completion bash)"),
            ("~/.zshrc, after compinit", "source <(kvstore completion zsh)"),
            ("~/.config/fish/config.fish", "kvstore completion fish | source"),
        ],
        subcommands: &["bash", "zsh", "fish"],
        wrong_operands: "completion needs bash, zsh or fish",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let script = match &*self.shell {
            "bash" => BASH,
            "zsh" => ZSH,
            "fish" => FISH,
            _ => return Err(usage_error(Self::HELP.wrong_operands)),
        };
        write_output(&mut std::io::stdout(), script)?;
        Ok(ExitCode::SUCCESS)
    }

    fn explain(_: ArgError) -> StartError {
        usage_error(Self::HELP.wrong_operands)
    }
}

/// Returns the candidates, one in each line, if `argv` is the request of a script. Its words are those of a line that
/// is being typed, so they are not read as flags.
pub(in crate::cli) fn requested_candidates(argv: &[OsString]) -> Option<String> {
    let [command, flag, before @ .., word] = argv else { return None };
    let is_requested = command == "completion" && flag == "-candidates";
    is_requested.then(|| candidates(before, &word.to_string_lossy()).into_iter().map(|name| name + "\n").collect())
}

/// Returns the names that may stand in place of `word`. `before` has the words between the program's name and `word`.
/// The shell selects those names that match what has been typed.
fn candidates(before: &[OsString], word: &str) -> Vec<String> {
    let is_flag = word.starts_with('-');
    let is_typed = |name: &str| before.iter().any(|word| word == name);
    if !is_flag && before.first().is_none_or(|first| first == "help") {
        let mut names: Vec<String> = COMMANDS.iter().map(|command| command.name.to_owned()).collect();
        if before.len() == 1 {
            names.extend(TOPICS.map(|topic| topic.name.to_owned()));
        }
        return names;
    }
    let (flags, subcommands) = match find_command(before) {
        // What follows `--` is a key, a value or the command of `lock`.
        _ if is_typed("--") => return Vec::new(),
        Some((command, _)) => ((command.flags)(), command.help.subcommands),
        None if before.first().is_none_or(|first| first.as_encoded_bytes().starts_with(b"-")) => {
            (node_flags(), &[][..])
        }
        None => return Vec::new(),
    };
    if is_flag {
        let dashes = if word.starts_with("--") { "--" } else { "-" };
        return listed_flags(&flags).filter_map(|flag| Some(format!("{dashes}{}", flag.get_long()?))).collect();
    }
    if subcommands.iter().any(|name| is_typed(name)) {
        return Vec::new();
    }
    subcommands.iter().map(|name| (*name).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::golden;

    #[test]
    fn every_command_has_its_golden_help() {
        for command in COMMANDS {
            let name = command.name;
            let help = command.help.text(&(command.flags)());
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
        for command in COMMANDS.iter().filter(|command| !asks_no_node.contains(&command.name)) {
            let name = command.name;
            let flags = (command.flags)();
            let lists = |name| listed_flags(&flags).any(|flag| flag.get_long() == Some(name));
            assert!(lists("url"), "{name}");
            assert!(lists("prefix") || !command.help.usage.iter().any(|(line, _)| line.contains("PREFIX")), "{name}");
        }
    }

    #[test]
    fn only_names_that_fit_the_line_are_offered() {
        let offered = |line: &str| {
            let argv: Vec<OsString> = format!("completion -candidates {line}").split(' ').map(OsString::from).collect();
            requested_candidates(&argv).expect("candidates").replace('\n', " ")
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
