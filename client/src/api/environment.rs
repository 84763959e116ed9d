//! A client's settings from the environment.
//!
//! # Invariants
//! 1. Each variable has the same meaning as for the `ramkeep` command, and the same values are invalid.
//! 2. An error names the variable.

use std::ffi::OsString;
use std::fmt::Display;

use ramkeep_rpc::Address;

use super::builder::Builder;
use crate::error::Error;
use crate::limits::MAX_COORDINATORS;

const COORDINATORS: &str = "RAMKEEP_COORDINATORS";
const KEY_FILE: &str = "RAMKEEP_KEY_FILE";
const CERTIFICATE: &str = "RAMKEEP_CERTIFICATE";
const ENCRYPT: &str = "RAMKEEP_ENCRYPT";
const INSECURE: &str = "RAMKEEP_INSECURE";
const DEADLINE: &str = "RAMKEEP_DEADLINE";
const TRANSPORT: &str = "RAMKEEP_TRANSPORT";
const CONFIG: &str = "RAMKEEP_CONFIG";

/// Where `ramkeep up` listens.
const LOCAL_COORDINATORS: &str = "127.0.0.1:7100,127.0.0.1:7101,127.0.0.1:7102";

/// The value of a variable, by its name.
type Variables<'a> = &'a dyn Fn(&str) -> Option<OsString>;

impl Builder {
    /// Creates a builder from these environment variables, which the `ramkeep` command reads too:
    ///
    /// | variable | method | if it is not set |
    /// |---|---|---|
    /// | `RAMKEEP_COORDINATORS`, as `a:7100,b:7100` | [`coordinators`](Self::coordinators) | `127.0.0.1:7100` to `7102` |
    /// | `RAMKEEP_KEY_FILE` | [`key_file`](Self::key_file) | none |
    /// | `RAMKEEP_CERTIFICATE` | [`certificate`](Self::certificate) | none |
    /// | `RAMKEEP_ENCRYPT`, `true` or `false` | [`encrypt_everywhere`](Self::encrypt_everywhere) | `false` |
    /// | `RAMKEEP_INSECURE`, `true` or `false` | [`insecure`](Self::insecure) | `false` |
    /// | `RAMKEEP_DEADLINE`, as `200ms` | [`deadline`](Self::deadline) | `10s` |
    /// | `RAMKEEP_TRANSPORT`: `tcp`, `unix` or `shm` | [`transport`](Self::transport) | `shm` |
    ///
    /// The client does not read the settings file that `RAMKEEP_CONFIG` names. If that variable is set,
    /// `RAMKEEP_COORDINATORS` must be set too. Otherwise the program would connect to the default addresses,
    /// and not to the cluster in the file.
    ///
    /// # Errors
    /// [`Error::Config`] if a variable has an invalid value, or if two variables exclude each other. The
    /// error names the variables.
    pub fn from_env() -> Result<Self, Error> {
        builder(&|name| std::env::var_os(name))
    }
}

/// A builder with the settings that these variables give.
fn builder(variables: Variables<'_>) -> Result<Builder, Error> {
    let mut builder = credentials(variables)?.coordinators(coordinators(variables)?);
    if let Some(text) = text(variables, DEADLINE)? {
        let advice = |why| format!("write a duration as 200ms, 10s or 5min, not `{text}` ({why})");
        let deadline = ramkeep_time_text::parse_duration(&text);
        builder = builder.deadline(deadline.map_err(|why| config_error(DEADLINE, advice(why)))?);
    }
    if let Some(text) = text(variables, TRANSPORT)? {
        builder = builder.transport(text.parse().map_err(|why| config_error(TRANSPORT, why))?);
    }
    Ok(builder)
}

fn coordinators(variables: Variables<'_>) -> Result<Vec<String>, Error> {
    let list = text(variables, COORDINATORS)?;
    if list.is_none() && variables(CONFIG).is_some_and(|path| !path.is_empty()) {
        let why = format!("only the command line reads this file; set {COORDINATORS}");
        return Err(config_error(CONFIG, why));
    }
    let list = list.as_deref().unwrap_or(LOCAL_COORDINATORS);
    let addresses: Vec<String> = list.split(',').map(str::to_owned).collect();
    if let Some(why) = addresses.iter().find_map(|address| address.parse::<Address>().err()) {
        return Err(config_error(COORDINATORS, why));
    }
    let count = addresses.len();
    if count > MAX_COORDINATORS {
        let why = format!("expected 1 to {MAX_COORDINATORS} coordinators, got {count}");
        return Err(config_error(COORDINATORS, why));
    }
    Ok(addresses)
}

fn credentials(variables: Variables<'_>) -> Result<Builder, Error> {
    let key_file = path(variables, KEY_FILE)?;
    let certificate = path(variables, CERTIFICATE)?;
    let encrypt = switch(variables, ENCRYPT)?;
    let insecure = switch(variables, INSECURE)?;
    let set =
        [(KEY_FILE, key_file.is_some()), (CERTIFICATE, certificate.is_some()), (ENCRYPT, encrypt)];
    let first = set.iter().find(|(_, is_set)| *is_set).map(|(name, _)| *name);
    let excludes = |variable, other| {
        Err(config_error(variable, format!("cannot be used with {other}; unset one")))
    };
    if let Some(other) = first.filter(|_| insecure) {
        return excludes(INSECURE, other);
    }
    let mut builder = match (key_file, certificate) {
        (Some(_), Some(_)) => return excludes(CERTIFICATE, KEY_FILE),
        (Some(file), None) => Builder::default().key_file(file),
        (None, Some(directory)) => Builder::default().certificate(directory),
        (None, None) => Builder::default(),
    };
    builder.credentials_from = first;
    Ok(builder.encrypt_everywhere(encrypt).insecure(insecure))
}

fn text(variables: Variables<'_>, name: &str) -> Result<Option<String>, Error> {
    let text = variables(name).map(OsString::into_string).transpose();
    text.map_err(|_| config_error(name, "the value is not UTF-8"))
}

fn path(variables: Variables<'_>, name: &str) -> Result<Option<OsString>, Error> {
    match variables(name) {
        Some(path) if path.is_empty() => {
            Err(config_error(name, "the value is empty; give a path, or unset it"))
        }
        path => Ok(path),
    }
}

fn switch(variables: Variables<'_>, name: &str) -> Result<bool, Error> {
    let text = text(variables, name)?.unwrap_or_default();
    match text.to_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" | "" => Ok(false),
        _ => Err(config_error(name, format!("write true or false, not `{text}`"))),
    }
}

fn config_error(variable: &str, why: impl Display) -> Error {
    Error::Config(format!("{variable}: {why}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ramkeep_rpc::Transport;

    use super::*;
    use crate::runtime::park::block_on;

    fn read(set: &[(&str, &str)]) -> Result<Builder, Error> {
        builder(&|name| Some(set.iter().find(|(variable, _)| *variable == name)?.1.into()))
    }

    #[track_caller]
    fn assert_gives(set: &[(&str, &str)], expected: &Builder) {
        let mut found = read(set).unwrap();
        found.credentials_from = None;
        assert_eq!(format!("{found:?}"), format!("{expected:?}"));
    }

    #[test]
    fn each_variable_sets_what_its_flag_sets() {
        let local = || Builder::default().coordinators(LOCAL_COORDINATORS.split(','));
        assert_gives(&[(ENCRYPT, ""), (INSECURE, "Off"), (CONFIG, "")], &local());
        assert_gives(&[(INSECURE, "1")], &local().insecure(true));
        assert_gives(&[(CERTIFICATE, "alice")], &local().certificate("alice"));
        let all = [
            (COORDINATORS, "a:1,unix:/b"),
            (CONFIG, "ramkeep.toml"),
            (KEY_FILE, "key"),
            (ENCRYPT, "YES"),
            (INSECURE, "false"),
            (DEADLINE, "1s 500ms"),
            (TRANSPORT, "unix"),
        ];
        let expected = Builder::default()
            .coordinators(["a:1", "unix:/b"])
            .key_file("key")
            .encrypt_everywhere(true)
            .deadline(Duration::from_millis(1_500))
            .transport(Transport::Unix);
        assert_gives(&all, &expected);
    }

    #[test]
    fn an_error_names_the_variables_that_cause_it() {
        let many = ["a:1"; MAX_COORDINATORS + 1].join(",");
        for set in [
            &[(COORDINATORS, "")][..],
            &[(COORDINATORS, "a:1,b")],
            &[(COORDINATORS, &many)],
            &[(CONFIG, "ramkeep.toml")],
            &[(KEY_FILE, "")],
            &[(ENCRYPT, "maybe")],
            &[(DEADLINE, "10")],
            &[(TRANSPORT, "udp")],
            &[(KEY_FILE, "key"), (CERTIFICATE, "alice")],
            &[(INSECURE, "true"), (KEY_FILE, "key")],
            &[(INSECURE, "true"), (CERTIFICATE, "alice")],
            &[(INSECURE, "true"), (ENCRYPT, "true")],
        ] {
            let Err(Error::Config(text)) = read(set) else {
                panic!("{set:?} is accepted");
            };
            assert!(set.iter().all(|(name, _)| text.contains(name)), "{text}");
        }
    }

    #[test]
    fn missing_credentials_are_traced_to_their_variable() {
        for set in [(KEY_FILE, "none"), (CERTIFICATE, "none"), (ENCRYPT, "1")] {
            let builder = read(&[set, (COORDINATORS, "unix:none")]).unwrap();
            let Err(Error::KeyFile(text)) = block_on(builder.connect()) else {
                panic!("{set:?} is accepted");
            };
            assert!(text.ends_with(set.0), "{text}");
        }
    }
}
