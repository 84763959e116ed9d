//! Tells the user of a native command that an object is in the front's own format.

use std::sync::atomic::{AtomicBool, Ordering};

use ramkeep_client::Object;
use ramkeep_command_runtime::Printer;
use ramkeep_command_runtime::output::escaped;
use ramkeep_resp::data::KeyType;
use ramkeep_wire::redis_keys::{MARK, is_part};

/// Warns if an object's value is not what a Redis client has written. It warns once per process, because
/// a scan may find millions.
pub(crate) fn warn_of_front_format(output: Printer, key: &[u8], object: &Object) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    // The bytes of a counter may begin with the mark by chance.
    let is_formatted = is_part(key) || (!object.is_counter && object.value.starts_with(MARK));
    if !is_formatted || HAS_WARNED.swap(true, Ordering::Relaxed) {
        return;
    }
    let (what, advice) = match KeyType::of(&object.value) {
        _ if is_part(key) => ("a part of a Redis value".to_owned(), ""),
        KeyType::Unknown => ("a Redis value".to_owned(), ""),
        KeyType::LongString => (
            "a Redis string in pieces".to_owned(),
            "; `ramkeep resp check --repair` joins the strings of up to 1 MiB",
        ),
        kind => (format!("a Redis {}", kind.name()), ""),
    };
    let message = format!(
        "key {} holds {what}, and is printed in the front's own format; read such keys with a Redis \
         client{advice}",
        escaped(key)
    );
    output.warn("front_format", &message);
}
