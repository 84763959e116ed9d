//! The id that Linux gives each boot. All containers on one kernel share it.

use std::{fs, io};

use ramkeep_wire::BootId;

pub const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Reads this machine's boot id.
///
/// # Errors
/// If the system has no boot id, or it cannot be read.
pub fn boot_id() -> io::Result<BootId> {
    let text = fs::read_to_string(BOOT_ID_FILE)?;
    parse_boot_id(&text)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "boot id is not a UUID"))
}

fn parse_boot_id(text: &str) -> Option<BootId> {
    let digits = text.trim().replace('-', "");
    let is_uuid = digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let number = u128::from_str_radix(&digits, 16).ok()?;
    is_uuid.then(|| BootId(number.to_be_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boot_id_is_sixteen_bytes_of_hex() {
        let id = parse_boot_id("00112233-4455-6677-8899-aabbccddeeff\n").expect("a UUID");
        assert_eq!(id.to_string(), "00112233445566778899aabbccddeeff");
        for wrong in ["", "0011", "zz112233-4455-6677-8899-aabbccddeeff"] {
            assert_eq!(parse_boot_id(wrong), None, "{wrong}");
        }
        assert!(boot_id().is_ok());
    }
}
