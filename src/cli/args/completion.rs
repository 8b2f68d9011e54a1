//! `kvstore completion SHELL`: prints a script that completes commands, subcommands and flags.
//!
//! The scripts contain no command or flag names. They extract them from `kvstore help` at each completion, so they work
//! with every version of the program.

use std::io::Write;
use std::process::ExitCode;

use crate::cli::{StartError, help_if_requested, write_output};

const USAGE: &str = "kvstore completion bash|zsh|fish\n\n\
    Prints a script that completes commands, subcommands and flags. To use it, add to\n\n\
    \x20 ~/.bashrc                    source <(kvstore completion bash)\n\
    \x20 ~/.zshrc, after compinit     source <(kvstore completion zsh)\n\
    \x20 ~/.config/fish/config.fish   kvstore completion fish | source";

/// A shell pipeline that extracts the commands from the usage lines of a help text. The filters are the same in every
/// shell.
const COMMANDS: &str = r"sed -nE 's/^ +kvstore ([a-z]+).*/\1/p' | uniq";
/// Extracts the subcommands from the usage lines of a help text.
const SUBCOMMANDS: &str =
    r"sed -nE 's/^(Usage:)? +kvstore [a-z]+ (\[flags\] )?([a-z|]+)( .*)?$/\3/p' | tr '|' '\n'";
/// Extracts the flags that begin an entry of a help text or appear in its first usage line.
const FLAGS: &str =
    "grep -oE '^Usage.*|^  -[^ ]+' | grep -oE '[[ ]-[A-Za-z][A-Za-z0-9-]*' | cut -c2- | sort -u";

const BASH: &str = r#"_kvstore() {
    local word=${COMP_WORDS[COMP_CWORD]} program=${1/#\~/$HOME} first=${COMP_WORDS[1]} names= sub= name
    [[ $first == -* ]] && first=help
    if [[ $word != -* ]] && { ((COMP_CWORD == 1)) || [[ ${COMP_WORDS[1]} == help ]]; }; then
        names=$("$program" help | @commands)
    else
        [[ $first == help ]] || names=$("$program" help "$first" 2>/dev/null | @subcommands)
        for name in $names; do
            [[ " ${COMP_WORDS[*]:2:COMP_CWORD-2} " == *" $name "* ]] && sub=$name names=
        done
        [[ $word == -* ]] && names=$("$program" help "$first" $sub 2>/dev/null | @flags)
        [[ $word == --* ]] && names=$(printf -- '-%s\n' $names)
    fi
    mapfile -t COMPREPLY < <(compgen -W "$names" -- "$word")
}
complete -o default -F _kvstore kvstore
"#;

const ZSH: &str = r#"#compdef kvstore
_kvstore() {
    local first=$words[2] dash=
    local -a names before sub
    [[ $first == -* ]] && first=help
    [[ $first == help ]] || names=($(${~words[1]} help $first 2>/dev/null | @subcommands))
    before=(${words[3,CURRENT-1]})
    sub=(${before:*names})
    if [[ $words[CURRENT] == -* ]]; then
        [[ $words[CURRENT] == --* ]] && dash=-
        names=($(${~words[1]} help $first $sub[1] 2>/dev/null | @flags))
        compadd -- $dash$^names
    elif ((CURRENT == 2)) || [[ $words[2] == help ]]; then
        compadd -- $(${~words[1]} help | @commands)
    else
        (($#names && !$#sub)) && compadd -- $names || _files
    fi
}
if [[ $funcstack[1] == _kvstore ]]; then _kvstore "$@"; else compdef _kvstore kvstore; fi
"#;

const FISH: &str = r#"function __kvstore_names
    set -l words (commandline -opc | string replace -r '^~' $HOME)
    set -l word (commandline -ct)
    set -l first (string match -rv -- '^-|^help$' $words[2])
    set -l names
    set -l sub
    test -n "$first"; and set names ($words[1] help $first 2>/dev/null | @subcommands)
    for name in $names
        contains -- $name $words[3..-1]; and set sub $name
    end
    if string match -q -- '-*' "$word"
        set names ($words[1] help $first $sub 2>/dev/null | @flags)
        string match -q -- '--*' "$word"; and set names -$names
        string join -- \n $names
    else if test (count $words) = 1; or test $words[2] = help
        $words[1] help | @commands
    else if test -z "$sub"
        string join -- \n $names
    end
end
complete -c kvstore -a '(__kvstore_names)'
complete -c kvstore -n __fish_is_first_arg -f
"#;

/// Runs `kvstore completion` with the arguments that follow the subcommand.
pub(in crate::cli) fn completion(
    argv: &[String],
    out: &mut dyn Write,
) -> Result<ExitCode, StartError> {
    if let Some(code) = help_if_requested(argv, USAGE, out) {
        return Ok(code);
    }
    let script = match &*argv.join(" ") {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        _ => {
            return Err(StartError::usage(
                "completion needs bash, zsh or fish",
                "kvstore completion -help",
            ));
        }
    };
    write_output(
        out,
        &script
            .replace("@commands", COMMANDS)
            .replace("@subcommands", SUBCOMMANDS)
            .replace("@flags", FLAGS),
    )?;
    Ok(ExitCode::SUCCESS)
}
