//! `ramkeep resp password`: changes the file of passwords.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use ramkeep_command_runtime::save::PartialFile;
use ramkeep_command_runtime::{Failure, FailureKind, Printer};
use ramkeep_resp::shell::passwords::Passwords;
use ramkeep_rpc::private::read_key;
use ramkeep_rpc::text;
use serde_json::json;

use crate::commands::cert;

/// The allowed lengths of a password, in bytes.
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1_024;
/// Bytes of standard input that are read. The longest password fits in any encoding.
const MAX_INPUT: u64 = 8 << 10;
const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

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
    FailureKind::Credentials
        .with_message(format_args!("cannot use --passwords {}: {why}", file.display()))
}

/// Reads a file that only its owner may read.
pub(super) fn read(file: &Path) -> Result<Passwords, Failure> {
    let bytes = read_key(file).map_err(|why| unusable(file, why))?;
    Passwords::read(&text::decode(&bytes)).map_err(|why| unusable(file, why))
}

fn typed_password(output: Printer) -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        return Err(Failure::usage(
            "a terminal would show the password; pipe it in, or redirect a file with <",
        ));
    }
    let password = read_password(io::stdin().lock())?;
    if password.starts_with(b"#") {
        let why = "the first line begins with #; it is the password, and not a comment";
        output.warn("comment", why);
    }
    Ok(password)
}

/// The first line as a client sends it: UTF-16 becomes UTF-8, and other bytes stay as they are.
fn read_password(input: impl BufRead) -> Result<Vec<u8>, Failure> {
    let mut input = input.take(MAX_INPUT);
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    let is_utf16 = text::is_utf16(&bytes);
    if is_utf16 {
        // In UTF-16, the byte of a line feed may be half of another character.
        input.read_to_end(&mut bytes)?;
        bytes = text::decode(&bytes).as_bytes().to_vec();
    }
    let mut line = &bytes[..];
    while let Some(rest) = line.strip_prefix(UTF8_MARK) {
        line = rest;
    }
    let end = line.iter().position(|byte| b"\r\n".contains(byte));
    let line = line[..end.unwrap_or(line.len())].to_vec();
    let is_cut = is_utf16 && String::from_utf8_lossy(&line).contains(char::REPLACEMENT_CHARACTER);
    if is_cut || line.contains(&0) {
        return Err(Failure::usage(
            "the password on standard input is not text in a known encoding; save it as UTF-8",
        ));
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
        let name = &self.name;
        let failed = |why: io::Error| unusable(&self.passwords, why);
        // Read before the lock is taken, so that a stalled pipe holds up no other command.
        let password = (!self.remove).then(|| typed_password(output)).transpose()?;
        // The final rename must replace the file behind a link, and not the link.
        let file = self
            .passwords
            .canonicalize()
            .or_else(|_| std::path::absolute(&self.passwords))
            .map_err(failed)?;
        // The lock keeps concurrent commands from overwriting each other's changes. It is on the
        // directory, because each change replaces the file.
        let directory = File::open(file.parent().unwrap_or(&file)).map_err(failed)?;
        directory.lock().map_err(failed)?;
        let old = file.metadata().ok();
        let mut all = old.as_ref().map(|_| read(&file)).transpose()?.unwrap_or_default();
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
                    .with_message(format_args!("{name} has no password in {}", file.display())));
            }
        };
        let new = PartialFile::create_with_signals(&file, 0o600).map_err(failed)?;
        // The front must still be able to read the file after root has changed it.
        if let Some(old) = old {
            fchown(new.file(), Some(old.uid()), Some(old.gid())).map_err(failed)?;
            new.file().set_permissions(old.permissions()).map_err(failed)?;
        }
        new.file().write_all(all.to_string().as_bytes()).map_err(failed)?;
        new.finish().map_err(failed)?;
        Ok(output.line(text, &json!({ "user": name, "has_password": !self.remove }))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        // In UTF-16, one byte of 上 is that of a line feed.
        let password = "pass wörd 上 🔑";
        for mark in ["", "\u{feff}", "\u{feff}\u{feff}"] {
            for end in ["", "\n", "\r\n", "\r", "\r\n\r\nmore\r\n"] {
                let text = format!("{mark}{password}{end}");
                let little = utf16(&text, u16::to_le_bytes);
                let big = utf16(&text, u16::to_be_bytes);
                for file in [text.as_bytes(), &little, &big] {
                    let read = read_password(file).unwrap();
                    assert_eq!(read, password.as_bytes(), "{file:?}");
                }
            }
        }
        let latin = b"pass w\xf6rd";
        assert_eq!(read_password(&latin[..]).unwrap(), latin);
    }

    #[test]
    fn a_password_in_an_unknown_encoding_is_refused() {
        let utf32 = "\u{feff}long enough".chars().map(u32::from);
        let utf32 = Vec::from_iter(utf32.flat_map(u32::to_le_bytes));
        let cut = utf16("\u{feff}long enough", u16::to_le_bytes);
        for file in [&utf32, &cut[..cut.len() - 1]] {
            let why = read_password(file).unwrap_err().to_string();
            assert!(why.contains("save it as UTF-8"), "{why}");
        }
    }
}
