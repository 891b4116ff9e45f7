//! The `completion` command, which prints a script that lets a shell complete commands and flags.
//!
//! Each shell has a template, in which `{cases}` is replaced by one branch for each command. A
//! branch matches the words typed so far, and offers the subcommands or flags that may follow. The
//! scripts for bash and zsh offer flags only after a `-`, and file names otherwise.

use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_sorted::SortedMap;

use crate::command_table::COMMANDS;

pub(crate) const COMMAND: Command = Command {
    name: "completion",
    synopsis: "Prints the completions for a shell",
    arguments: "bash | zsh | fish",
    help: "
Prints a script that lets a shell complete commands and flags. If you
installed Tribune from a package, the scripts are already in place.

    $ eval \"$({program} completion bash)\"
    $ {program} completion fish > ~/.config/fish/completions/tribune.fish
",
    run: Run::Flags(run),
    ..Command::LOCAL
};

/// The script for bash. `$2` is the word being completed, and `$next` lists what may follow the
/// words before it. If that list starts with a flag (`$next == -*`) but the word does not start
/// with `-`, the script offers nothing, and bash falls back to file names.
const BASH: &str = r#"_tribune() {
    local next
    case "${COMP_WORDS[*]:1:COMP_CWORD-1} " in
{cases}    esac
    [[ $2 != -* && $next == -* ]] || COMPREPLY=($(compgen -W "$next" -- "$2"))
}
complete -o default -F _tribune {program}
"#;

/// The script for zsh. `$PREFIX` is the word being completed. File names are offered under the same
/// condition as in bash, and also if no subcommand or flag matches.
const ZSH: &str = r#"#compdef {program}
_tribune() {
    local next
    case "${words[2,CURRENT-1]} " in
{cases}    esac
    if [[ $PREFIX != -* && $next == -* ]]; then _files; else compadd -- ${=next} || _files; fi
}
if [[ $funcstack[1] == _{program} ]]; then _tribune; else compdef _tribune {program}; fi
"#;

const FISH: &str = r#"function __tribune
    set -l words (commandline -opc)
    set -e words[1]
    switch "$words "
{cases}    end
end
complete -c {program} -a '(__tribune)'
"#;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let template = match flags.words.join(" ").as_str() {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        _ => return Err(Failure::with_usage("Name one shell: bash, zsh or fish")),
    };

    // The shell uses the first case that matches, so the order is reversed to put each subcommand
    // before its parent. The top level has an empty name, so its pattern is a space and `*`. That
    // matches when no word has been typed, because the templates append a space to the words.
    let mut cases = String::new();
    for (name, next) in next_words().into_iter().rev() {
        let case = if template == FISH {
            format!("        case '{name} *'\n            printf '%s\\n' {next}\n")
        } else {
            format!("        '{name} '*) next='{next}' ;;\n")
        };
        cases.push_str(&case);
    }
    let script = template.replace("{cases}", &cases);
    console.print(&script.replace("{program}", console.program()));
    Ok(())
}

/// Returns each command's name with the subcommands or flags that may follow it, separated by
/// spaces. The list is sorted by name.
fn next_words() -> Vec<(&'static str, String)> {
    let mut words_after = SortedMap::<_, Vec<String>>::new();
    for command in COMMANDS {
        // A top-level command has the empty string as its parent.
        let (parent, word) = command.name.rsplit_once(' ').unwrap_or(("", command.name));
        words_after.entry(parent).or_default().push(word.to_owned());
        let own_flags = command.own_flags();
        let flags = own_flags
            .iter()
            .chain(command.api_flags())
            .map(|flag| format!("-{}", flag.name));
        words_after.entry(command.name).or_default().extend(flags);
    }
    words_after
        .into_iter()
        .map(|(name, words)| (name, words.join(" ")))
        .collect()
}
