//! Relieves a standby whose memory is too small for the data that it has taken over. These moves come
//! before all others, and also run while balancing is off.

use ramkeep_wire::ServerId;

use super::by_bytes::{MasterFill, WantedMove};
use crate::core::standbys::Standbys;

/// No move gives a master less than `1 / MIN_MOVE_DIVISOR` of its memory.
const MIN_MOVE_DIVISOR: u64 = 64;

/// The next move from the standby `from`. It goes to the master with the most room, and leaves that
/// one as much as all masters will have on average.
///
/// # Errors
/// Why no master can take anything.
pub(super) fn next_move(
    from: ServerId,
    fills: &[MasterFill],
    standbys: &Standbys,
) -> Result<WantedMove, String> {
    let staying = || fills.iter().filter(|fill| !fill.drains);
    let room = staying().fold(0, |sum: u64, fill| sum.saturating_add(fill.stats.room));
    // These standbys have reserved nothing yet, so their room is not free.
    let overfull = || standbys.absorbing().filter(|(_, progress)| progress.excess > 0);
    let mean = overfull().fold(room, |room, (_, progress)| room.saturating_sub(progress.left))
        / staying().count().max(1) as u64;
    let min_bytes = |fill: &MasterFill| fill.stats.memory / MIN_MOVE_DIVISOR;
    let targets = staying().filter(|fill| {
        overfull().all(|(by, _)| by != fill.server) && fill.stats.room > 4 * min_bytes(fill)
    });
    let Some(target) = targets.max_by_key(|fill| (!fill.has_failed, fill.stats.room)) else {
        return Err(format!(
            "server {from} serves more data of a crashed master than fits in its memory, and no \
             other master has room: add a server"
        ));
    };
    let max_bytes = target.stats.room - 3 * min_bytes(target);
    let bytes = target.stats.room.saturating_sub(mean).clamp(min_bytes(target), max_bytes);
    // Bytes of entries also need room in the index.
    Ok(WantedMove { from, to: target.server, bytes: bytes - bytes / 8 })
}
