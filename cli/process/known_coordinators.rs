//! Stores the coordinators' addresses in a server's directory. The server then finds the coordinators after a
//! restart, even if every coordinator that `--coordinators` names has been replaced.
//!
//! The file has two lines: the value of `--coordinators`, and the further addresses. The server ignores the file
//! once the flag has another value. So a server whose directory was copied to another cluster never contacts the
//! original cluster.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use ramkeep_rpc::Address;
use ramkeep_server::shell::ServerShell;

const FILE: &str = "coordinators";
const NEW_FILE: &str = "coordinators.new";
/// Interval between looks at the leader's list.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The remembered addresses beside those that are `given`. A file that cannot be read names none.
pub(crate) fn read(directory: &Path, given: &[Address]) -> Vec<Address> {
    let text = fs::read_to_string(directory.join(FILE)).unwrap_or_default();
    let further = text.strip_prefix(&line(given)).unwrap_or_default().trim_end();
    further.split(',').filter_map(|address| address.parse().ok()).collect()
}

/// Keeps the file current, on a thread of its own because a disk can hang.
pub(crate) fn keep(directory: &Path, given: Vec<Address>, shell: Weak<ServerShell>) {
    let directory = directory.to_owned();
    let mut saved = read(&directory, &given);
    let mut has_failed = false;
    let work = move || {
        while let Some(members) = shell.upgrade().map(|shell| shell.coordinators()) {
            let all = members.iter().filter_map(|address| address.parse().ok());
            let further = Vec::from_iter(all.filter(|address| !given.contains(address)));
            // An empty list says nothing about the group, and must not erase the file.
            if !members.is_empty() && further != saved {
                match write(&directory, &(line(&given) + &line(&further))) {
                    Ok(()) => saved = further,
                    Err(_) if has_failed => {}
                    Err(error) => {
                        has_failed = true;
                        tracing::warn!(%error, "cannot note the coordinators' addresses in --data");
                    }
                }
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("ramkeep-members".to_owned()).spawn(work) {
        tracing::warn!(%error, "no thread to note the coordinators' addresses");
    }
}

fn line(addresses: &[Address]) -> String {
    Vec::from_iter(addresses.iter().map(Address::to_string)).join(",") + "\n"
}

fn write(directory: &Path, text: &str) -> io::Result<()> {
    // A killed process may have left this file. It is made anew, so that no link is followed.
    let new = directory.join(NEW_FILE);
    let _ = fs::remove_file(&new);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_data())
        .and_then(|()| fs::rename(&new, directory.join(FILE)))
        .inspect_err(|_| drop(fs::remove_file(&new)))?;
    fs::File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_count_only_with_the_flag_that_led_to_them() {
        let directory = tempfile::tempdir().unwrap();
        let [a, b, c] = ["a:1", "b:1", "c:1"].map(|text| text.parse::<Address>().unwrap());
        let given = [a, b];
        assert_eq!(read(directory.path(), &given), []);
        write(directory.path(), "a:1,b:1\nc:1\n").unwrap();
        assert_eq!(read(directory.path(), &given), [c]);
        assert_eq!(read(directory.path(), &given[..1]), []);
    }
}
