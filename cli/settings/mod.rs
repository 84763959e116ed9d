//! Where a flag's value comes from: the command line, else `RAMKEEP_*`, else the configuration
//! file, else its default.
//!
//! This applies to every long flag: `--key-file` is `key-file` in the file and `RAMKEEP_KEY_FILE`
//! in the environment. A top-level key of the file applies to every command with that flag. A table
//! named after a command applies to that command only, and wins. An unknown name is refused, so
//! that typos are noticed. An unknown variable causes only a warning, because other programs may set
//! variables with the same prefix.

mod choice;
pub(crate) mod cluster;
mod file;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::{BoolishValueParser, Resettable, TypedValueParser};
use clap::{Arg, ArgMatches, Command, FromArgMatches, Id, value_parser};
use ramkeep_command_runtime::{Failure, FailureKind, Printer};

use self::choice::{Choice, Choices};
use self::file::ConfigFile;
use crate::commands::TOKEN_VARIABLE;

const PREFIX: &str = "RAMKEEP_";
const CONFIG_FLAG: &str = "--config";
const CONFIG_VARIABLE: &str = "RAMKEEP_CONFIG";

/// Where the value of a setting comes from.
#[derive(Clone)]
pub(crate) enum SettingSource {
    Flag,
    /// An environment variable, with its name.
    Variable(String),
    /// The configuration file, with its path and the key.
    File(String),
    Default,
    /// The cluster got the value when it was made.
    Cluster,
}

impl SettingSource {
    /// The source in one word.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Flag => "flag",
            Self::Variable(_) => "variable",
            Self::File(_) => "file",
            Self::Default => "default",
            Self::Cluster => "cluster",
        }
    }

    /// The name of the variable, or the file and its key.
    pub(crate) fn origin(&self) -> Option<&str> {
        match self {
            Self::Variable(origin) | Self::File(origin) => Some(origin),
            Self::Flag | Self::Default | Self::Cluster => None,
        }
    }
}

/// A flag with its value.
pub(crate) struct Setting {
    /// The command that has the flag. Empty for a common flag.
    pub(crate) command: String,
    /// The flag without its dashes.
    pub(crate) name: String,
    /// Empty if the flag is not set.
    pub(crate) values: Vec<String>,
    pub(crate) source: SettingSource,
}

impl Setting {
    /// Whether a message names the flag, its value, or a file below its value. A number does not
    /// count, because it may be there by chance.
    fn is_named_in(&self, message: &str) -> bool {
        let is_distinctive = |value: &&String| value.contains(|ch: char| !ch.is_ascii_digit());
        let words = message.split(|ch: char| ch.is_whitespace() || ",;'`()".contains(ch));
        words.map(|word| word.trim_end_matches(':')).any(|word| {
            let mut values = self.values.iter().filter(is_distinctive);
            word.strip_prefix("--") == Some(&self.name)
                || values.any(|value| Path::new(word).starts_with(value))
        })
    }
}

/// The layered configuration: command line, environment, configuration file and defaults.
pub(crate) struct Layers {
    arguments: Vec<OsString>,
    /// The parser. It knows which variable a flag has, but reads none.
    command: Command,
    file: ConfigFile,
    /// A warning for each variable that no command can use.
    warnings: Vec<String>,
}

impl Layers {
    /// Reads the configuration file for the flags of `command`.
    pub(crate) fn read(command: Command, arguments: Vec<OsString>) -> Result<Self, Failure> {
        let file = config_path(&arguments).map(|path| ConfigFile::read(&path, &keys(&command)));
        let file = file.transpose()?.unwrap_or_default();
        let warnings = warnings_of_variables(&command);
        let command = without_unnamed_flags(command, &arguments);
        Ok(Self { arguments, command, file, warnings })
    }

    /// Parses the command line.
    pub(crate) fn parse<T: FromArgMatches>(&self) -> Result<T, Failure> {
        let choices = self.choose(&self.arguments)?;
        let matches = self.matches(self.parser(&self.arguments), &choices, &self.arguments);
        let parsed = matches.and_then(|matches| Ok(T::from_arg_matches(&matches)?));
        parsed.map_err(|failure| self.explain(failure))
    }

    /// Adds to a failure which variables and keys of the file gave the settings that it names.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        // A coordinator has answered, so the settings are not at fault.
        if matches!(failure, Failure::Failed(FailureKind::NoQuorum, _)) {
            return failure;
        }
        with_origins(failure, &self.own())
    }

    /// Warns of each `RAMKEEP_*` variable that no command reads.
    pub(crate) fn warn_of_unknown_variables(&self, output: Printer) {
        for text in &self.warnings {
            output.warn("unknown_variable", text);
        }
    }

    /// The settings of this process, even if they are wrong.
    pub(crate) fn own(&self) -> Vec<Setting> {
        let choices = self.choose(&self.arguments);
        choices.map_or(Vec::new(), |all| self.settings(&all, &self.arguments))
    }

    /// The settings that another command would get. `words` are its name and its flags. Refuses
    /// what its parser or `check` refuses, except that a required argument may be missing.
    pub(crate) fn of_command(
        &self,
        words: &[OsString],
        check: impl FnOnce(&ArgMatches) -> Result<(), Failure>,
    ) -> Result<Vec<Setting>, Failure> {
        let line: Vec<_> = self.arguments.iter().take(1).chain(words).cloned().collect();
        let choices = self.choose(&line)?;
        let settings = self.settings(&choices, &line);
        let checked = self
            .matches(without_required(self.parser(&line)), &choices, &line)
            .and_then(|matches| choices.check_excluded().and_then(|()| check(&matches)));
        checked.map_err(|failure| with_origins(failure, &settings))?;
        Ok(settings)
    }

    /// The name of each command that has flags, and whether the file has a table for it.
    pub(crate) fn command_names(&self) -> Vec<(Vec<&str>, bool)> {
        let all = commands(&self.command, &[]).into_iter().skip(1);
        all.filter(|(_, command)| command.get_arguments().next().is_some())
            .map(|(path, _)| (path.clone(), self.file.has_table(&(path.join(".") + "."))))
            .collect()
    }

    /// A parser of the command line alone.
    fn parser(&self, line: &[OsString]) -> Command {
        with_each_arg(self.command.clone(), line, |arg| arg.env(None))
    }

    /// Chooses the source of each flag. Fails only to show the help or the version.
    fn choose(&self, line: &[OsString]) -> Result<Choices, Failure> {
        match lenient(self.parser(line), line).try_get_matches_from(line) {
            Ok(typed) => Ok(Choices::make(&self.command, &typed, &self.file)),
            Err(help) => {
                // The help must list the variables, which the parser of the line alone does not
                // have.
                let described =
                    with_each_arg(self.command.clone(), line, |arg| match variable(&arg) {
                        Some(name) => arg.env(name).hide_env_values(true),
                        None => arg,
                    });
                let full = described.try_get_matches_from(line).err();
                Err(full.unwrap_or(help).into())
            }
        }
    }

    fn matches(
        &self,
        parser: Command,
        choices: &Choices,
        line: &[OsString],
    ) -> Result<ArgMatches, Failure> {
        Ok(parser.try_get_matches_from(choices.complete(&self.command, line)?)?)
    }

    /// The values of all flags that help shows.
    fn settings(&self, choices: &Choices, line: &[OsString]) -> Vec<Setting> {
        let typed = lenient(self.parser(line), line).try_get_matches_from(line).ok();
        let below = std::iter::successors(typed.as_ref(), |above| Some(above.subcommand()?.1));
        let typed = below.last();
        let setting = |flag: &Choice| {
            let values: Vec<_> = match flag.source.origin() {
                Some(_) => flag.values.iter().map(OsString::as_os_str).collect(),
                None => {
                    let raw = typed.and_then(|typed| typed.get_raw(flag.arg.get_id().as_str()));
                    raw.into_iter().flatten().collect()
                }
            };
            Setting {
                command: if flag.arg.is_global_set() {
                    String::new()
                } else {
                    choices.path.join(" ")
                },
                name: flag.name.clone(),
                values: values.iter().map(|value| value.display().to_string()).collect(),
                source: flag.source.clone(),
            }
        };
        let shown = choices.flags.iter().filter(|flag| !flag.arg.is_hide_set());
        shown.map(setting).collect()
    }
}

/// Adds to a failure the origins of the settings that it names.
fn with_origins(failure: Failure, settings: &[Setting]) -> Failure {
    let message = failure.to_string();
    let named = settings.iter().filter(|setting| setting.is_named_in(&message));
    let origins = named.filter_map(|Setting { name, source, .. }| {
        let kind = source.kind();
        let origin = source.origin()?;
        Some(format!("--{name} comes from the {kind} {origin}"))
    });
    let new = origins.filter(|origin| !message.contains(origin));
    new.fold(failure, Failure::because)
}

/// `command`, whose name is `path`, and all commands below it.
fn commands<'a>(command: &'a Command, path: &[&'a str]) -> Vec<(Vec<&'a str>, &'a Command)> {
    let below = command.get_subcommands();
    let below = below.flat_map(|child| commands(child, &[path, &[child.get_name()]].concat()));
    [(path.to_vec(), command)].into_iter().chain(below).collect()
}

/// The keys that a configuration file may have.
fn keys(root: &Command) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for (path, command) in commands(root, &[]) {
        for (arg, long) in command.get_arguments().filter_map(|arg| Some((arg, arg.get_long()?))) {
            keys.insert([&path[..], &[long]].concat().join("."));
            keys.extend(takes_top_level_key(arg).then(|| long.to_owned()));
        }
    }
    keys
}

/// A warning for each `RAMKEEP_*` variable of this process that no command can use.
fn warnings_of_variables(root: &Command) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if !name.starts_with(PREFIX) || name == TOKEN_VARIABLE {
            continue;
        }
        // Kubernetes sets these for each service whose name begins with `ramkeep`.
        let is_of_service = name.contains("_SERVICE_")
            || name.contains("_PORT_")
            || value.to_string_lossy().starts_with("tcp://");
        let fits_switch = value.is_empty()
            || BoolishValueParser::new().parse_ref(&Command::default(), None, &value).is_ok();
        let has_variable = |arg: &Arg| variable(arg).is_some_and(|variable| variable == *name);
        let fits =
            |arg: &Arg| has_variable(arg) && (fits_switch || arg.get_action().takes_values());
        if is_of_service || has_flag(root, &fits) {
            continue;
        }
        // `RAMKEEP_COORDINATORS` without its S is the variable of a switch.
        let why = match has_flag(root, &has_variable) {
            true => "it belongs to a switch, and is neither true nor false",
            false => "no flag has this variable",
        };
        warnings.push(format!("{name} is ignored: {why}; --help lists the variables"));
    }
    warnings
}

/// Whether `command` or one below it has such a flag.
fn has_flag(command: &Command, is_wanted: &dyn Fn(&Arg) -> bool) -> bool {
    command.get_arguments().any(is_wanted)
        || command.get_subcommands().any(|below| has_flag(below, is_wanted))
}

/// Reduces each command that `line` does not name to its line in the help. A start clones the parser
/// several times, which takes most of its time if the parser has the flags of all commands.
fn without_unnamed_flags(root: Command, line: &[OsString]) -> Command {
    root.mut_subcommands(|command| {
        // `config` shows the settings of other commands.
        if line.iter().any(|word| word == command.get_name() || word == "config") {
            return command;
        }
        Command::new(command.get_name().to_owned())
            .about(command.get_about().cloned().unwrap_or_default())
            .display_order(command.get_display_order())
            .hide(command.is_hide_set())
    })
}

/// Changes the arguments of `command`, and of the commands below it that `line` names. The parser
/// reaches no others, and changing them all would slow down every start.
fn with_each_arg(command: Command, line: &[OsString], change: fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|below| {
        let is_named = line.iter().any(|word| word == below.get_name());
        if is_named { with_each_arg(below, line, change) } else { below }
    })
}

/// The same parser, but it takes any value and goes on after an error.
fn lenient(command: Command, line: &[OsString]) -> Command {
    let relax = |arg: Arg| {
        if arg.get_action().takes_values() {
            arg.value_parser(value_parser!(OsString))
        } else {
            arg
        }
    };
    with_each_arg(command, line, relax).ignore_errors(true)
}

/// The same parser, but it requires no argument.
fn without_required(command: Command) -> Command {
    let groups: Vec<Id> = command.get_groups().map(|group| group.get_id().clone()).collect();
    let command = groups
        .iter()
        .fold(command, |command, id| command.mut_group(id, |group| group.required(false)));
    let command =
        command.mut_args(|arg| arg.required(false).required_unless_present(Resettable::Reset));
    command.mut_subcommands(without_required)
}

/// The environment variable of a long flag.
fn variable(arg: &Arg) -> Option<OsString> {
    let usual = format!("{PREFIX}{}", arg.get_long()?.to_uppercase().replace('-', "_"));
    Some(arg.get_env().map_or(usual.into(), OsString::from))
}

/// Whether a top-level key of the file sets this flag. A flag with its own variable differs in
/// meaning from other flags of its name, so it takes none.
fn takes_top_level_key(arg: &Arg) -> bool {
    arg.get_env().is_none()
}

/// Finds `--config` before the arguments are parsed, because the file supplies some of them.
fn config_path(arguments: &[OsString]) -> Option<PathBuf> {
    // What follows `--` is no flag of ours: it may be the command of `lock`.
    let mut rest = arguments.iter().skip(1).take_while(|argument| *argument != "--");
    while let Some(argument) = rest.next() {
        if argument == CONFIG_FLAG {
            return rest.next().map(PathBuf::from);
        }
        let inline = argument.to_str().and_then(|text| text.strip_prefix("--config="));
        if let Some(path) = inline {
            return Some(path.into());
        }
    }
    std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
}
