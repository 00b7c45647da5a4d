//! The commands that users of kubectl, Docker and Fly type first. A guess with one meaning is rewritten to the real command; any other
//! gets a hint. Neither appears in the help, which stays short.

use std::ffi::OsString;
use std::path::Path;

use clap::Command;

/// The first words of a guess, and the words that replace them. The first match counts.
const ALIASES: &[(&str, &str)] = &[
    ("auth list", "auth token list"),
    ("auth login", "login"),
    ("auth logout", "logout"),
    ("auth whoami", "whoami"),
    ("cluster list", "context list"),
    ("config current-context", "whoami"),
    ("config get-contexts", "context list"),
    ("config use-context", "context use"),
    ("context show", "whoami"),
    ("cordon", "node cordon"),
    ("deploy", "apply"),
    ("diff", "plan"),
    ("drain", "node drain"),
    ("events list", "events"),
    ("gitops list", "gitops"),
    ("history", "rollout history"),
    ("inspect", "describe"),
    ("job history", "describe job"),
    ("job logs", "logs"),
    ("job status", "describe job"),
    ("list", "status"),
    ("log", "logs"),
    ("ls", "status"),
    ("node history", "describe node"),
    ("node status", "describe node"),
    ("ps", "status"),
    ("releases", "cluster history"),
    ("restart", "service restart"),
    ("rollback", "rollout undo"),
    ("rollout list", "rollout status"),
    ("rollout restart", "service restart"),
    ("scale", "service scale"),
    ("secret create", "secret set"),
    ("service logs", "logs"),
    ("service ps", "status"),
    ("service rollback", "rollout undo"),
    ("service status", "status"),
    ("shell", "exec"),
    ("ssh console", "exec"),
    ("ssh", "exec"),
    ("stats", "top"),
    ("top nodes", "node list"),
    ("top pods", "top"),
    ("uncordon", "node uncordon"),
    ("validate", "check"),
    ("version", "--version"),
];

/// Other names of the commands that have `list`. The plurals of their own names need no entry.
const NOUNS: &[(&str, &str)] = &[
    ("app", "service"),
    ("container", "service"),
    ("cronjob", "job"),
    ("deployment", "service"),
    ("ingress", "route"),
    ("namespace", "stack"),
    ("pvc", "volume"),
    ("svc", "service"),
];

/// Other names of subcommands.
const VERBS: &[(&str, &str)] = &[("delete", "remove"), ("ls", "list"), ("rm", "remove"), ("unset", "remove")];

/// Returns what a command line without the program's name means, given the definitions of the real commands.
///
/// # Errors
/// The command is another tool's, and has no direct equivalent. The error is the text for the user.
pub(crate) fn interpret(program: &Command, arguments: Vec<OsString>) -> Result<Vec<OsString>, String> {
    let Ok(mut words) = arguments.iter().cloned().map(OsString::into_string).collect::<Result<Vec<_>, _>>() else {
        return Ok(arguments);
    };
    let mut start = 0;
    while let Some(option) =
        words.get(start).filter(|word| word.starts_with("--context") || word.starts_with("--server"))
    {
        start += if option.contains('=') { 1 } else { 2 };
    }
    let mut command = words.split_off(start.min(words.len()));
    rename_noun(program, &mut command);
    rename_verb(program, &mut command);
    if let Some((guess, meant)) = ALIASES.iter().find(|(guess, _)| starts_with(&command, guess)) {
        command.splice(..guess.split(' ').count(), meant.split(' ').map(str::to_owned));
    }
    if let Some(hint) = hint(&command) {
        return Err(hint);
    }
    translate_operands(&mut command);
    translate_options(program, &mut command)?;
    Ok(words.into_iter().chain(command).map(OsString::from).collect())
}

fn starts_with(command: &[String], words: &str) -> bool {
    words.split(' ').enumerate().all(|(at, word)| command.get(at).is_some_and(|own| own == word))
}

/// Rewrites `get nodes`, `nodes` and `secrets set`.
fn rename_noun(program: &Command, command: &mut Vec<String>) {
    let is_get = starts_with(command, "get") && command.len() > 1;
    let Some(word) = command.get(usize::from(is_get)).cloned() else { return };
    let has_list =
        |name: &str| program.find_subcommand(name).is_some_and(|noun| noun.find_subcommand("list").is_some());
    let noun = [word.as_str(), word.strip_suffix('s').unwrap_or_default()].into_iter().find_map(|name| {
        NOUNS.iter().find(|(other, _)| *other == name).map(|(_, own)| *own).or(has_list(name).then_some(name))
    });
    let has_operand = command.get(usize::from(is_get) + 1).is_some_and(|next| !next.starts_with('-'));
    let meant = match (noun, word.as_str()) {
        (Some(noun @ ("service" | "job" | "node" | "volume")), _) if is_get && has_operand => vec!["describe", noun],
        (Some(noun), _) if is_get || noun != word && !has_operand => vec![noun, "list"],
        (Some(noun), _) => vec![noun],
        (None, "all" | "po" | "pod" | "pods" | "replicas") if is_get || word == "pods" => vec!["status"],
        (None, "releases") if has_operand => vec!["rollout", "history"],
        (None, "events") if is_get => vec!["events"],
        (None, _) => return,
    };
    command.splice(..=usize::from(is_get), meant.into_iter().map(str::to_owned));
}

/// Rewrites `node ls` and `service inspect`.
fn rename_verb(program: &Command, command: &mut [String]) {
    let [noun, verb, ..] = command else { return };
    let Some(definition) = program.find_subcommand(&*noun) else { return };
    if !definition.has_subcommands() || definition.find_subcommand(&*verb).is_some() {
        return;
    }
    if ["service", "job", "node", "volume"].contains(&noun.as_str())
        && ["describe", "inspect", "show"].contains(&verb.as_str())
    {
        *verb = std::mem::replace(noun, "describe".into());
    } else if let Some((_, own)) = VERBS.iter().find(|(other, _)| other == verb)
        && definition.find_subcommand(own).is_some()
    {
        *verb = (*own).into();
    }
}

/// Returns the error for a command that Icefield lacks, or that it would be rash to guess at.
fn hint(command: &[String]) -> Option<String> {
    let mut words = command.iter().map(String::as_str).filter(|word| !word.starts_with('-')).peekable();
    let noun = words.next_if(|word| ["service", "job"].contains(word));
    let verb = words.next()?;
    let is_kind =
        |word: &&str| ["service", "job", "pod"].contains(word) || NOUNS.iter().any(|(other, _)| other == word);
    let kind = words.next_if(is_kind);
    let name = words.next().unwrap_or("SERVICE");
    let hint = match verb {
        "start" | "trigger" if noun == Some("job") => format!("run it now with `icefield job run {name}`"),
        "stop" if noun == Some("job") => format!("end its run with `icefield job cancel {name}`"),
        "stop" | "pause" | "kill" if name == "SERVICE" => {
            "stop a service with `icefield service scale SERVICE 0`, or a dev cluster with `icefield dev --stop`".into()
        }
        "stop" | "pause" | "kill" => format!("stop it with `icefield service scale {name} 0`"),
        "start" | "resume" | "unpause" => format!("start a stopped service with `icefield service scale {name} --reset`"),
        "delete" | "remove" | "rm" if kind == Some("pod") => format!("replace a replica with `icefield service restart {name}`"),
        "delete" | "remove" | "rm" if ["secret", "node", "volume", "stack"].contains(&name) => {
            format!("use `icefield {name} remove {}`", words.next().unwrap_or("NAME"))
        }
        "delete" | "destroy" | "remove" | "rm" => {
            "delete it from icefield.star, and run `icefield apply`; `icefield stack remove NAME` removes a whole application".into()
        }
        "create" if name == "secret" => "use `icefield secret set NAME`, which asks for the value".into(),
        "create" | "edit" | "env" | "expose" | "patch" | "set" | "update" => {
            "edit icefield.star, and run `icefield apply`; `icefield docs service` lists the settings".into()
        }
        "up" => "`icefield dev` runs the project on this machine, and `icefield apply` deploys it to a cluster".into(),
        "down" => "`icefield dev --stop` stops a dev cluster, and `icefield stack remove NAME` removes an application".into(),
        "launch" | "new" => "`icefield init` writes icefield.star for the project in this directory".into(),
        "attach" => format!("follow its output with `icefield logs -f {name}`, or open a shell with `icefield exec {name}`"),
        "open" | "url" => format!("`icefield describe {name}` shows its URLs"),
        "context" if ["add", "create"].contains(&name) => "use `icefield login URL --context NAME`".into(),
        "context" if ["delete", "remove", "rm"].contains(&name) => {
            format!("use `icefield --context {} logout`", words.next().unwrap_or("NAME"))
        }
        "context" if name == "rename" => {
            let [old, new] = ["OLD", "NEW"].map(|placeholder| words.next().unwrap_or(placeholder));
            format!("run `icefield login URL --context {new}` with an empty token, and then `icefield --context {old} logout`")
        }
        "run" if noun.is_none() && has_image_option(command) => {
            "`icefield run SERVICE COMMAND` uses the image of a service; declare a job() for any other".into()
        }
        "restore" if noun.is_none() => "use `icefield backup restore`".into(),
        "fmt" | "format" => "the file is Starlark: format it with `buildifier icefield.star`, or `ruff format icefield.star`".into(),
        "get" if noun.is_none() => format!("`icefield status` lists what runs, and `icefield describe {name}` shows one"),
        _ => return None,
    };
    let typed = match (noun, verb) {
        (Some(noun), _) => format!("{noun} {verb}"),
        (_, "context") => format!("context {name}"),
        (_, "run") => "run --image".into(),
        _ => verb.to_owned(),
    };
    Some(format!("there is no command `{typed}`\nhint: {hint}\n"))
}

/// Returns true for `run --image IMAGE` and `run NAME --image=IMAGE`.
fn has_image_option(command: &[String]) -> bool {
    let mut operands = 0;
    let mut own = command.iter().take_while(|word| {
        operands += usize::from(!word.starts_with('-'));
        operands <= 2 && *word != "--"
    });
    own.any(|word| word.starts_with("--image"))
}

/// Adds the aliases of one word to `program`, so that a shell can complete them and their arguments.
pub(crate) fn with_aliases(program: Command) -> Command {
    let copy = |(guess, meant): &(&'static str, &str)| {
        let real = meant.split(' ').try_fold(&program, |command, word| command.find_subcommand(word))?;
        Some(real.clone().name(*guess).alias(None))
    };
    let copies: Vec<Command> = ALIASES.iter().filter(|(guess, _)| !guess.contains(' ')).filter_map(copy).collect();
    program.subcommands(copies)
}

/// Rewrites `run --rm -it web` and `scale 5 web`.
fn translate_operands(command: &mut Vec<String>) {
    let is_number = |word: &str| word.parse::<u32>().is_ok();
    if starts_with(command, "run") {
        // It always removes its container, and has a terminal if the user has one.
        let mut at = 1;
        while let Some(option) = command.get(at).filter(|word| word.starts_with('-') && *word != "--") {
            match option.as_str() {
                "--rm" | "-i" | "-it" | "-t" | "-ti" => drop(command.remove(at)),
                "-e" | "--env" | "--entrypoint" | "--context" | "--server" => at += 2,
                _ => at += 1,
            }
        }
    } else if starts_with(command, "service scale")
        && let [_, _, first, second, ..] = &command[..]
        && is_number(first)
        && !is_number(second)
        && !second.starts_with('-')
    {
        command.swap(2, 3);
    }
}

/// Rewrites `-o json`, `-f icefield.star`, `--dry-run`, `web=5` and `--replicas 5`.
fn translate_options(program: &Command, command: &mut Vec<String>) -> Result<(), String> {
    let mut definition = program;
    let mut at = 0;
    while let Some(found) = command.get(at).and_then(|word| definition.find_subcommand(word)) {
        definition = found;
        at += 1;
    }
    // The options of a program in a replica, or of an add-on, are not ours.
    let has = |id: &str| definition.get_arguments().any(|argument| argument.get_id() == id);
    if at == 0 || has("command") || crate::addon::is_known(definition.get_name()) {
        return Ok(());
    }
    let is_defined = |option: &str| {
        definition.get_arguments().any(|argument| {
            argument.get_long().is_some_and(|long| option.strip_prefix("--") == Some(long))
                || argument.get_short().is_some_and(|short| option == format!("-{short}"))
        })
    };
    while let Some(word) = command.get(at).filter(|word| *word != "--").cloned() {
        let (option, value, length) = match word.split_once('=') {
            Some((option, value)) => (option, value.to_owned(), 1),
            None if word == "-ojson" => ("-o", "json".into(), 1),
            None => (word.as_str(), command.get(at + 1).cloned().unwrap_or_default(), 2),
        };
        let is_config = Path::new(&value).is_dir() || [".star", ".json"].iter().any(|ending| value.ends_with(ending));
        let replacement = match option {
            "-f" | "--file" if has("compose_files") && is_config => Some(vec![value]),
            _ if is_defined(option) => None,
            "-o" | "--output" | "--format" if has("json") && value == "json" => Some(vec!["--json".into()]),
            "-o" | "--output" | "--format" if has("json") => {
                return Err(format!("there is no option `{option}`\nhint: the output is text, or JSON with --json\n"));
            }
            "-n" | "--namespace" | "-a" | "--app" if !value.is_empty() => {
                return Err(format!(
                    "there is no option `{option}` here\nhint: a service of that namespace is {value}/SERVICE\n"
                ));
            }
            "--dry-run" if command[0] == "apply" => {
                command.remove(at);
                command[0] = "plan".into();
                command.retain(|word| !["-y", "--yes"].contains(&word.as_str()));
                return translate_options(program, command);
            }
            "--replicas" if has("replicas") && !value.is_empty() => {
                command.drain(at..at + length);
                command.push(value);
                continue;
            }
            _ if has("replicas") && length == 1 && !option.starts_with('-') => Some(vec![option.into(), value]),
            _ => None,
        };
        if let Some(words) = replacement {
            command.splice(at..at + length, words);
        }
        at += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn meaning(program: &Command, typed: &str) -> String {
        match interpret(program, typed.split(' ').map(Into::into).collect()) {
            Ok(words) => words.join(" ".as_ref()).into_string().unwrap(),
            Err(error) => error,
        }
    }

    #[test]
    fn a_guess_with_one_meaning_is_rewritten() {
        let program = Cli::command();
        for (typed, meant) in [
            ("--context prod scale web 5", "--context prod service scale web 5"),
            ("scale web=5", "service scale web 5"),
            ("scale --replicas=5 web", "service scale web 5"),
            ("scale 5 web", "service scale web 5"),
            ("run --rm -it web ls -t", "run web ls -t"),
            ("run -e A=1 -it web sh", "run -e A=1 web sh"),
            ("rollout restart web", "service restart web"),
            ("get services -o json", "service list --json"),
            ("get pods", "status"),
            ("get deployment web", "describe service web"),
            ("nodes", "node list"),
            ("secrets set KEY", "secret set KEY"),
            ("volume ls", "volume list"),
            ("secret rm key", "secret remove key"),
            ("node inspect n1", "describe node n1"),
            ("apply -f icefield.star --yes", "apply icefield.star --yes"),
            ("apply --dry-run=client -f icefield.star -y", "plan icefield.star"),
        ] {
            assert_eq!(meaning(&program, typed), meant);
            Cli::from_command_line(format!("icefield {typed}").split(' ').map(Into::into)).unwrap();
        }
    }

    #[test]
    fn a_real_command_is_left_alone() {
        let program = Cli::command();
        for typed in [
            "apply -f compose.yaml -D replicas=3",
            "exec web ps -o json",
            "run web convert --image x",
            "context use delete",
            "events -n 5",
            "machine stop m1",
            "node show n1",
            "logs -f ps",
            "job run stop",
            "service restart stop",
            "secret list --namespace shop",
            "--server",
        ] {
            assert_eq!(meaning(&program, typed), typed);
        }
    }

    #[test]
    fn every_alias_leads_to_a_command_and_hides_none() {
        let program = Cli::command();
        let exists = |words: &str| words.split(' ').try_fold(&program, |at, word| at.find_subcommand(word)).is_some();
        for (guess, meant) in ALIASES {
            assert!(!exists(guess), "{guess}");
            assert!(exists(meant) || meant.starts_with("describe ") || *meant == "--version", "{meant}");
        }
    }

    #[test]
    fn a_rash_guess_gets_the_command_to_paste() {
        let program = Cli::command();
        for (typed, hint) in [
            ("stop web", "`icefield service scale web 0`"),
            ("service stop web", "`icefield service scale web 0`"),
            ("delete deployment web", "`icefield apply`"),
            ("service remove web", "`icefield apply`"),
            ("delete secret key", "`icefield secret remove key`"),
            ("status -o yaml", "--json"),
            ("status web -n shop", "shop/SERVICE"),
        ] {
            let error = meaning(&program, typed);
            assert!(error.contains("hint: ") && error.contains(hint), "{typed}: {error}");
        }
    }
}
