//! What replication and the cleaner's thread do for a store, all at once.

use ramkeep_master::store::{Cleaned, Store};

/// Makes the whole log durable as replication would, closing the old head first. Then runs the
/// cleaner.
pub(crate) fn make_durable(store: &Store) {
    all_is_durable(store);
    let mut waited = 0;
    while waited < 3 {
        match store.clean(None) {
            Cleaned::Idle => return,
            Cleaned::Waits => waited += 1,
            Cleaned::Worked | Cleaned::Sealed => waited = 0,
        }
        all_is_durable(store);
    }
}

/// Marks the whole log as replicated.
pub(crate) fn all_is_durable(store: &Store) {
    let mut writer = store.writer();
    let survivors = writer.log_mut().take_survivors();
    for id in survivors {
        writer.log_mut().survivor_closed(id);
    }
    let log = writer.log_mut();
    if let Some(previous) = log.previous_head() {
        let length = log.info(previous).unwrap().length;
        log.set_durable(previous, length);
        log.predecessor_closed(previous);
    }
    let head = log.head();
    let length = log.info(head).unwrap().length;
    log.set_durable(head, length);
}
