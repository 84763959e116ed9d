//! `ramkeep resp password`: changes the file of passwords.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use ramkeep_cli_support::save::PartialFile;
use ramkeep_cli_support::{Failure, FailureKind, Printer};
use ramkeep_resp::shell::passwords::Passwords;
use ramkeep_rpc::private::read_key;
use serde_json::json;

use crate::commands::cert;

/// Bytes of a password.
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;

/// Arguments of `resp password`.
#[derive(Clone, Debug, Args)]
pub(super) struct PasswordArgs {
    /// The user, who has the rights that `ramkeep grant` gives this name. AUTH without a name means
    /// `default`
    #[arg(value_parser = cert::name)]
    name: String,
    /// The file, which is made if there is none
    #[arg(long, value_name = "FILE")]
    passwords: PathBuf,
    /// Remove the user's password
    #[arg(long)]
    remove: bool,
}

fn unusable(file: &Path, why: impl std::fmt::Display) -> Failure {
    FailureKind::Credentials.saying(format_args!(
        "cannot use --passwords {}: {why}",
        file.display()
    ))
}

/// Reads a file that only its owner may read.
pub(super) fn read(file: &Path) -> Result<Passwords, Failure> {
    let bytes = read_key(file).map_err(|why| unusable(file, why))?;
    Passwords::read(&String::from_utf8_lossy(&bytes)).map_err(|why| unusable(file, why))
}

fn typed_password() -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::usage(
            "a terminal would show the password; pipe it in, or redirect a file with <",
        ));
    }
    let mut line = Vec::new();
    io::stdin()
        .lock()
        .take(2 * *PASSWORD_BYTES.end() as u64)
        .read_until(b'\n', &mut line)?;
    for end in [b'\n', b'\r'] {
        line.pop_if(|last| *last == end);
    }
    match PASSWORD_BYTES.contains(&line.len()) {
        true => Ok(line),
        false => Err(Failure::usage(format_args!(
            "the first line of standard input is the password, and has {} to {} bytes",
            PASSWORD_BYTES.start(),
            PASSWORD_BYTES.end()
        ))),
    }
}

impl PasswordArgs {
    pub(super) fn run(&self, output: Printer) -> Result<(), Failure> {
        let (name, failed) = (&self.name, |why: io::Error| unusable(&self.passwords, why));
        let password = (!self.remove).then(typed_password).transpose()?;
        let file = self
            .passwords
            .canonicalize()
            .or_else(|_| std::path::absolute(&self.passwords))
            .map_err(failed)?;
        // Two commands at once must not lose one's change.
        let directory = File::open(file.parent().unwrap_or(&file)).map_err(failed)?;
        directory.lock().map_err(failed)?;
        let old = file.metadata().ok();
        let mut all = old
            .as_ref()
            .map(|_| read(&file))
            .transpose()?
            .unwrap_or_default();
        let text = match password {
            Some(password) => all
                .set(name, &password)
                .map(|()| format!("{name} has a new password"))
                .map_err(Failure::new)?,
            None if all.remove(name) => format!(
                "{name} has no password; `ramkeep user block {name}` also stops open connections"
            ),
            None => {
                return Err(FailureKind::NotFound
                    .saying(format_args!("{name} has no password in {}", file.display())));
            }
        };
        let new = PartialFile::create_with_signals(&file, 0o600).map_err(failed)?;
        if let Some(old) = old {
            fchown(new.file(), Some(old.uid()), Some(old.gid())).map_err(failed)?;
            new.file()
                .set_permissions(old.permissions())
                .map_err(failed)?;
        }
        new.file()
            .write_all(all.to_string().as_bytes())
            .map_err(failed)?;
        new.finish().map_err(failed)?;
        Ok(output.line(text, &json!({ "user": name, "has_password": !self.remove }))?)
    }
}
