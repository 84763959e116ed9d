//! Chooses the source of each flag of one command line, and writes the flags that variables and the
//! file set into that line. The parser then checks all settings alike, wherever they come from.
//!
//! The line is parsed twice: leniently, to see what was typed, and strictly once it is complete.
//!
//! ```text
//!  typed         ramkeep server --certificate tls
//!  variable      RAMKEEP_MEMORY=2GiB
//!  file          memory = "1GiB"      loses to the variable
//!                key-file = "key"     conflicts with the typed --certificate, and is left out
//!  completed     ramkeep server --memory=2GiB --certificate tls
//! ```
//!
//! # Invariants
//! 1. Of two settings that exclude each other, the one from the weaker source is left out. Two from
//!    the same source are both passed on, so that the parser refuses them.
//! 2. A switch that is off excludes nothing. A switch that is neither on nor off is refused.
//! 3. Only the command line lets `--insecure` win over a key or a certificate.

use std::ffi::{OsStr, OsString};

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use ramkeep_command_runtime::Failure;

use super::file::ConfigFile;
use super::{SettingSource, takes_top_level_key, variable};

/// Flags that exclude each other although the parser does not know it: the commands refuse them.
const EXCLUDED: [[&str; 2]; 5] = [
    ["insecure", "key-file"],
    ["insecure", "certificate"],
    ["insecure", "authority"],
    ["insecure", "encrypt"],
    ["prometheus", "json"],
];

/// The sources, from the lowest precedence to the highest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Unset,
    TopOfFile,
    TableOfFile,
    Variable,
    CommandLine,
}

/// One flag, and the source that sets it.
pub(super) struct Choice {
    pub(super) arg: Arg,
    /// The flag without its dashes.
    pub(super) name: String,
    pub(super) source: SettingSource,
    /// The values from a variable or the file.
    pub(super) values: Vec<OsString>,
    precedence: Precedence,
}

/// The flags of one command line.
pub(super) struct Choices {
    /// The command's name, as in `table create`.
    pub(super) path: Vec<String>,
    /// The common flags, then the command's own.
    pub(super) flags: Vec<Choice>,
}

impl Choices {
    /// Chooses the source of each flag. `typed` is the command line alone, as parsed by `root`.
    pub(super) fn make(root: &Command, typed: &ArgMatches, file: &ConfigFile) -> Self {
        let mut path = Vec::new();
        let mut command = root;
        let mut matches = typed;
        while let Some((name, below)) = matches.subcommand()
            && let Some(found) = command.find_subcommand(name)
        {
            path.push(name.to_owned());
            command = found;
            matches = below;
        }
        let prefix = path.join(".") + ".";
        let common = root.get_arguments().map(|arg| (arg, ""));
        let own = command.get_arguments().filter(|_| !path.is_empty());
        let all = common.chain(own.map(|arg| (arg, prefix.as_str())));
        let flags = all.filter_map(|(arg, prefix)| Choice::make(arg, prefix, matches, file));
        let mut choices = Self { flags: flags.collect(), path };
        choices.resolve_conflicts(command.clone());
        choices
    }

    /// Drops each setting that conflicts with one of higher precedence.
    fn resolve_conflicts(&mut self, mut command: Command) {
        // Only a built command knows the members of its groups.
        command.build();
        let mut order: Vec<usize> = (0..self.flags.len()).collect();
        // The highest precedence comes first, so that a dropped setting overrides nothing.
        order.sort_by_key(|at| std::cmp::Reverse(self.flags[*at].precedence));
        for at in order {
            let weak = &self.flags[at];
            let wins = |flag: &Choice| flag.outranks(weak) && flag.excludes(weak, &command);
            if self.flags.iter().any(wins) {
                let lost = &mut self.flags[at];
                lost.source = SettingSource::Default;
                lost.precedence = Precedence::Unset;
                lost.values.clear();
            }
        }
    }

    /// The command line with the flags that variables and the file add.
    pub(super) fn complete(
        &self,
        root: &Command,
        typed: &[OsString],
    ) -> Result<Vec<OsString>, Failure> {
        // The flags go right after the command's name, because at the end they could follow a `--`.
        let (name, rest) = typed.split_at(self.end_of_name(root, typed));
        let mut line = name.to_vec();
        for flag in &self.flags {
            line.extend(flag.to_arguments()?);
        }
        line.extend_from_slice(rest);
        Ok(line)
    }

    /// The index after the command's name. Only common flags can precede the name.
    fn end_of_name(&self, root: &Command, typed: &[OsString]) -> usize {
        let has_value = |word: &OsString| {
            let long = word.to_str().and_then(|word| word.strip_prefix("--"));
            let mut flags = root.get_arguments();
            flags.any(|arg| arg.get_long() == long && arg.get_action().takes_values())
        };
        let mut end = 1;
        for name in &self.path {
            while let Some(word) = typed.get(end).filter(|word| *word != name.as_str()) {
                end += 1 + usize::from(has_value(word));
            }
            end += 1;
        }
        end.min(typed.len())
    }

    /// Rejects the conflicts in [`EXCLUDED`], which the parser does not detect.
    pub(super) fn check_excluded(&self) -> Result<(), Failure> {
        let is_set = |name: &&str| self.flags.iter().any(|f| f.name == *name && f.is_set());
        match EXCLUDED.iter().find(|pair| pair.iter().all(is_set)) {
            Some([first, second]) => {
                Err(Failure::usage(format_args!("--{first} cannot be used with --{second}")))
            }
            None => Ok(()),
        }
    }
}

impl Choice {
    /// Chooses a flag's source. `None` if `arg` is not a long flag. The keys of its table begin
    /// with `prefix`.
    fn make(arg: &Arg, prefix: &str, typed: &ArgMatches, file: &ConfigFile) -> Option<Self> {
        let name = arg.get_long()?;
        let from_line = || {
            let source = typed.value_source(arg.get_id().as_str());
            let found = (Precedence::CommandLine, SettingSource::Flag, Vec::new());
            (source == Some(ValueSource::CommandLine)).then_some(found)
        };
        let from_variable = || {
            let variable = variable(arg)?;
            let value = std::env::var_os(&variable)?;
            let source = SettingSource::Variable(variable.display().to_string());
            Some((Precedence::Variable, source, vec![value]))
        };
        let from_file = |key: &str, precedence| {
            let (values, origin) = file.get(key)?;
            let values = values.iter().map(OsString::from).collect();
            Some((precedence, SettingSource::File(origin), values))
        };
        let from_top =
            || from_file(name, Precedence::TopOfFile).filter(|_| takes_top_level_key(arg));
        let (precedence, source, values) = from_line()
            .or_else(from_variable)
            .or_else(|| from_file(&format!("{prefix}{name}"), Precedence::TableOfFile))
            .or_else(from_top)
            .unwrap_or((Precedence::Unset, SettingSource::Default, Vec::new()));
        Some(Self { arg: arg.clone(), name: name.to_owned(), source, values, precedence })
    }

    fn is_set(&self) -> bool {
        self.precedence == Precedence::CommandLine
            || self.to_arguments().is_ok_and(|all| !all.is_empty())
    }

    fn outranks(&self, other: &Self) -> bool {
        let takes_precedence = match (self.name.as_str(), self.precedence) {
            (_, Precedence::CommandLine) => self.precedence > other.precedence,
            // A forgotten variable or file must not silently turn authentication off.
            ("insecure", _) => false,
            // In a file with both, the certificate replaces the shared key.
            ("certificate", Precedence::TopOfFile | Precedence::TableOfFile)
                if other.name == "key-file" =>
            {
                self.precedence >= other.precedence
            }
            _ => self.precedence > other.precedence,
        };
        takes_precedence && self.is_set() && other.is_set()
    }

    fn excludes(&self, other: &Self, command: &Command) -> bool {
        let names = |flag: &Self, other: &Self| {
            let mut own = command.get_arguments();
            let own = own.find(|arg| arg.get_id() == flag.arg.get_id());
            let conflicts = own.map(|arg| command.get_arg_conflicts_with(arg));
            let mut conflicts = conflicts.into_iter().flatten();
            conflicts.any(|arg| arg.get_id() == other.arg.get_id())
                || EXCLUDED.contains(&[&flag.name, &other.name])
        };
        let share_group = command.get_groups().any(|group| {
            let has = |flag: &Self| group.get_args().any(|id| id == flag.arg.get_id());
            has(self) && has(other) && !group.clone().is_multiple()
        });
        share_group || names(self, other) || names(other, self)
    }

    /// Converts the values of a variable or the file into command-line arguments.
    fn to_arguments(&self) -> Result<Vec<OsString>, Failure> {
        let flag = format!("--{}", self.name);
        if self.arg.get_action().takes_values() {
            // Joined by `=`, so that a value that begins with a dash is not taken for a flag.
            let word = |value: &OsString| [flag.as_ref(), &**value].join(OsStr::new("="));
            // An empty RAMKEEP_CONFIG names no file.
            let is_selected = |value: &&OsString| self.name != "config" || !value.is_empty();
            return Ok(self.values.iter().filter(is_selected).map(word).collect());
        }
        let value = self.values.join(OsStr::new(","));
        if value.is_empty() && !matches!(self.source, SettingSource::File(_)) {
            return Ok(Vec::new());
        }
        match BoolishValueParser::new().parse_ref(&Command::default(), None, &value) {
            Ok(is_on) => Ok(is_on.then(|| flag.into()).into_iter().collect()),
            Err(_) => Err(Failure::usage(format_args!(
                "{flag} is a switch, and '{}' is neither true nor false; write true or false",
                value.display()
            ))),
        }
    }
}
