//! Caches the encoded tablet map, because thousands of clients request it when it changes.

use std::sync::Arc;

use ramkeep_wire::{Ballot, ListVersion, MapVersion};

use super::callers;
use crate::core::Coordinator;

/// A cache of the last encoded page of the tablet map.
#[derive(Debug, Default)]
pub(super) struct EncodedMap {
    of: Option<((Ballot, ListVersion, MapVersion), MapVersion)>,
    payload: Arc<[u8]>,
    /// How often the map was encoded.
    #[cfg(test)]
    pub(super) made: usize,
}

impl EncodedMap {
    /// The answer with the changes since version `known`.
    pub(super) fn current(&mut self, core: &Coordinator, known: MapVersion) -> Arc<[u8]> {
        let of = Some((core.map_stamp(), known));
        if self.of != of {
            self.of = of;
            self.payload = callers::encode(&core.map_response(known)).into();
            #[cfg(test)]
            {
                self.made += 1;
            }
        }
        Arc::clone(&self.payload)
    }
}
