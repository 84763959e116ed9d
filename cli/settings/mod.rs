//! Where a flag's value comes from: the command line, else `RAMKEEP_*`, else the configuration
//! file, else its default.
//!
//! This applies to every long flag: `--key-file` is `key-file` in the file and `RAMKEEP_KEY_FILE`
//! in the environment. A top-level key of the file applies to every command with that flag. A table
//! named after a command applies to that command only, and wins. An unknown name is refused, so
//! that typos are noticed. An unknown variable causes only a warning: others set variables too.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::FalseyValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, value_parser};
use toml::{Table, Value};

use crate::failure::{Failure, FailureKind};
use crate::output::Printer;

const PREFIX: &str = "RAMKEEP_";
const CONFIG_FLAG: &str = "--config";
const CONFIG_VARIABLE: &str = "RAMKEEP_CONFIG";

/// Where the value of a setting comes from.
pub(crate) enum SettingSource {
    Flag,
    /// With the name of the variable.
    Variable(String),
    /// With the path of the file and the key in it.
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

    /// Which variable, or which key of which file.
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
        let is_telling = |value: &&String| value.contains(|one: char| !one.is_ascii_digit());
        let words = message.split(|one: char| one.is_whitespace() || ",;'`()".contains(one));
        words.map(|word| word.trim_end_matches(':')).any(|word| {
            let mut values = self.values.iter().filter(is_telling);
            word.strip_prefix("--") == Some(&self.name)
                || values.any(|value| Path::new(word).starts_with(value))
        })
    }
}

/// The command line over the environment, the configuration file and the defaults.
pub(crate) struct Layers {
    arguments: Vec<OsString>,
    command: Command,
    file: File,
}

impl Layers {
    /// Reads the configuration file and the variables for the flags of `command`.
    pub(crate) fn read(command: Command, arguments: Vec<OsString>) -> Result<Self, Failure> {
        let mut file = File::default();
        if let Some(path) = config_path(&arguments) {
            file.flatten(&read(&path)?, "");
            file.path = path;
        }
        let command = file.apply(command, "");
        file.check().map_err(Failure::usage)?;
        Ok(Self {
            arguments,
            command,
            file,
        })
    }

    /// Parses the command line.
    pub(crate) fn parse<T: FromArgMatches>(&self) -> Result<T, Failure> {
        let matches = self.command.clone().try_get_matches_from(&self.arguments);
        let parsed = matches.and_then(|matches| T::from_arg_matches(&matches));
        parsed.map_err(|error| self.explain(error.into()))
    }

    /// Adds to a failure which variables and keys of the file gave the settings that it names.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        // A coordinator has answered, so the settings are not at fault.
        if matches!(failure, Failure::Failed(FailureKind::NoQuorum, _)) {
            return failure;
        }
        match self.origins(&failure.to_string()) {
            Some(origins) => failure.because(origins),
            None => failure,
        }
    }

    fn origins(&self, message: &str) -> Option<String> {
        let named = self
            .own()
            .into_iter()
            .filter(|one| one.is_named_in(message));
        let origins = named.filter_map(|Setting { name, source, .. }| {
            Some(format!(
                "--{name} comes from the {} {}",
                source.kind(),
                source.origin()?
            ))
        });
        origins.reduce(|all, next| format!("{all}; {next}"))
    }

    /// Warns of each `RAMKEEP_*` variable that no command reads.
    pub(crate) fn warn_of_unknown_variables(&self, output: Printer) {
        for (name, value) in std::env::vars_os() {
            let is_known = self.file.variables.contains(&name);
            let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
            // Kubernetes sets these for each service whose name begins with `ramkeep`.
            let is_of_service = name.contains("_SERVICE_")
                || name.contains("_PORT_")
                || value.starts_with("tcp://");
            if name.starts_with(PREFIX) && !is_known && !is_of_service {
                let text =
                    format!("{name} is ignored: no flag has this variable; --help lists them");
                output.warn("unknown_variable", &text);
            }
        }
    }

    /// The settings of this process, even if they are wrong.
    pub(crate) fn own(&self) -> Vec<Setting> {
        let parser = lenient(self.command.clone()).ignore_errors(true);
        let matches = parser.try_get_matches_from(&self.arguments);
        matches.map_or(Vec::new(), |matches| {
            self.settings(&self.command, &matches, "")
        })
    }

    /// The settings that another command would get. `words` are its name and its flags.
    pub(crate) fn of_command(&self, words: &[OsString]) -> Result<Vec<Setting>, Failure> {
        let arguments = self.arguments.iter().take(1).chain(words);
        let matches = lenient(self.command.clone()).try_get_matches_from(arguments)?;
        Ok(self.settings(&self.command, &matches, ""))
    }

    /// The settings of `command`, whose keys begin with `prefix`, and of its chosen subcommand.
    fn settings(&self, command: &Command, matches: &ArgMatches, prefix: &str) -> Vec<Setting> {
        let setting = |arg: &Arg| {
            let (id, name) = (arg.get_id().as_str(), arg.get_long()?.to_owned());
            let key = self.file.used.get(&format!("{prefix}{name}"));
            let source = match (matches.value_source(id), key) {
                (Some(ValueSource::CommandLine), _) => SettingSource::Flag,
                (Some(ValueSource::EnvVariable), _) => {
                    SettingSource::Variable(arg.get_env()?.display().to_string())
                }
                (_, Some(key)) => {
                    SettingSource::File(format!("{} ({key})", self.file.path.display()))
                }
                (_, None) => SettingSource::Default,
            };
            let values = matches.get_raw(id).into_iter().flatten();
            Some(Setting {
                command: prefix.trim_end_matches('.').replace('.', " "),
                name,
                values: values.map(|value| value.display().to_string()).collect(),
                source,
            })
        };
        let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let mut settings: Vec<_> = shown.filter_map(setting).collect();
        if let Some((name, matches)) = matches.subcommand()
            && let Some(below) = command.find_subcommand(name)
        {
            // `coordinator replace` has some flags of `coordinator` again.
            let own = self.settings(below, matches, &format!("{prefix}{name}."));
            settings.retain(|above| own.iter().all(|one| one.name != above.name));
            settings.extend(own);
        }
        settings
    }
}

/// The same parser, but it takes any value and requires none.
fn lenient(command: Command) -> Command {
    let relax = |arg: Arg| match arg.get_action().takes_values() {
        true => arg.required(false).value_parser(value_parser!(OsString)),
        false => arg,
    };
    command.mut_args(relax).mut_subcommands(lenient)
}

/// The environment variable of a long flag.
fn variable(long: &str) -> String {
    format!("{PREFIX}{}", long.to_uppercase().replace('-', "_"))
}

/// Finds `--config` before the arguments are parsed, because the file supplies their defaults.
fn config_path(arguments: &[OsString]) -> Option<PathBuf> {
    let mut rest = arguments
        .iter()
        .skip(1)
        .take_while(|argument| *argument != "--");
    while let Some(argument) = rest.next() {
        if argument == CONFIG_FLAG {
            return rest.next().map(PathBuf::from);
        }
        let inline = argument
            .to_str()
            .and_then(|text| text.strip_prefix("--config="));
        if let Some(path) = inline {
            return Some(path.into());
        }
    }
    std::env::var_os(CONFIG_VARIABLE)
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

fn read(path: &Path) -> Result<Table, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::usage(format_args!("cannot read {}: {error}", path.display())))?;
    text.parse().map_err(|error: toml::de::Error| {
        Failure::usage(format_args!("{} is not TOML: {error}", path.display()))
    })
}

/// The file's values by dotted name: `port`, `up.port`, `table.create.deadline`.
#[derive(Default)]
struct File {
    path: PathBuf,
    values: BTreeMap<String, Value>,
    /// Names that no flag has asked for.
    unused: BTreeSet<String>,
    /// A name with a value that no flag can have.
    wrong: Option<String>,
    /// For each flag that the file sets, by the flag's dotted name: the key that sets it.
    used: BTreeMap<String, String>,
    /// The variables of all flags.
    variables: BTreeSet<OsString>,
}

impl File {
    fn check(&self) -> Result<(), String> {
        let path = self.path.display();
        match (&self.wrong, self.unused.first()) {
            (Some(name), _) => Err(format!(
                "`{name}` in {path} must be text, a number, true or false"
            )),
            (None, Some(name)) => Err(format!(
                "{path} sets `{name}`, which is not a known flag there; see `ramkeep help`"
            )),
            (None, None) => Ok(()),
        }
    }

    fn flatten(&mut self, table: &Table, prefix: &str) {
        for (name, value) in table {
            let dotted = format!("{prefix}{name}");
            match value {
                Value::Table(inner) => self.flatten(inner, &format!("{dotted}.")),
                _ => {
                    self.unused.insert(dotted.clone());
                    self.values.insert(dotted, value.clone());
                }
            }
        }
    }

    /// Sets the flags of `command`, whose own values begin with `prefix`, and of those below it.
    fn apply(&mut self, command: Command, prefix: &str) -> Command {
        let mut command = command.mut_args(|arg| match arg.get_long().map(str::to_owned) {
            Some(long) => self.set(with_variable(arg, &long), &long, prefix),
            None => arg,
        });
        let below: Vec<String> = command
            .get_subcommands()
            .map(|sub| sub.get_name().to_owned())
            .collect();
        for name in below {
            let prefix = format!("{prefix}{name}.");
            command = command.mut_subcommand(&name, |sub| self.apply(sub, &prefix));
        }
        command
    }

    fn set(&mut self, arg: Arg, long: &str, prefix: &str) -> Arg {
        self.variables.extend(arg.get_env().map(OsString::from));
        let own = format!("{prefix}{long}");
        self.unused.remove(&own);
        let mut found = self.values.get(&own).map(|value| (own, value));
        // A flag with a custom variable has a different meaning, so top-level keys do not apply.
        if arg.get_env() == Some(variable(long).as_ref()) {
            self.unused.remove(long);
            found = found.or_else(|| self.values.get(long).map(|value| (long.to_owned(), value)));
        }
        let Some((name, value)) = found else {
            return arg;
        };
        self.used.insert(format!("{prefix}{long}"), name.clone());
        match texts(value) {
            Some(texts) => arg.required(false).default_values(texts),
            None => {
                self.wrong = Some(name);
                arg
            }
        }
    }
}

fn with_variable(arg: Arg, long: &str) -> Arg {
    let arg = match arg.get_action() {
        ArgAction::SetTrue => arg.value_parser(FalseyValueParser::new()),
        _ => arg,
    };
    let arg = arg.hide_env_values(true);
    match arg.get_env() {
        Some(_) => arg,
        None => arg.env(variable(long)),
    }
}

fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Integer(number) => Some(vec![number.to_string()]),
        Value::Float(number) => Some(vec![number.to_string()]),
        Value::Boolean(flag) => Some(vec![flag.to_string()]),
        Value::Array(values) => {
            let nested: Option<Vec<_>> = values.iter().map(texts).collect();
            nested.map(|texts| texts.into_iter().flatten().collect())
        }
        Value::Datetime(_) | Value::Table(_) => None,
    }
}
