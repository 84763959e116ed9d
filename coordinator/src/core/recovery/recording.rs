//! Keeps the recorded sizes of the masters near their heartbeats, for a recovery by a later leader.

use std::time::Duration;

use ramkeep_wire::Micros;
use ramkeep_wire::order::Estimate;

use crate::command::Command;
use crate::core::view::LeaderView;

/// The least time between two looks at the sizes.
const INTERVAL: Duration = Duration::from_secs(1);
/// A size is recorded again when it has changed by `1 / CHANGE_DIVISOR`, and by a segment. The margin of a
/// plan covers that.
const CHANGE_DIVISOR: u64 = 16;

#[derive(Debug, Default)]
pub(in crate::core) struct SizeRecorder {
    next_look: Micros,
}

impl SizeRecorder {
    /// The command that records the sizes which have changed, if one is due.
    pub(in crate::core) fn poll(&mut self, view: &LeaderView<'_>) -> Option<Command> {
        let state = view.state;
        if view.now < self.next_look {
            return None;
        }
        self.next_look = view.now + INTERVAL;
        let live = state.servers().iter().filter(|(_, server)| server.is_ready_master());
        let sizes = Vec::from_iter(live.filter_map(|(id, _)| {
            let stats = view.detector.heartbeat(id)?.master?;
            let known = state.master_sizes().of(id).map_or(0, |size| size.bytes);
            let least = (known / CHANGE_DIVISOR).max(state.segment_size().into());
            let size = Estimate { bytes: stats.takes(), objects: stats.objects };
            (size.bytes.abs_diff(known) >= least).then_some((id, size))
        }));
        (!sizes.is_empty()).then_some(Command::RecordSizes(sizes))
    }
}
