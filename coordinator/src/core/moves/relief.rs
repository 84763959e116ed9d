//! Relieves a standby whose memory is too small for the data that it has taken over. These moves come
//! before all others, and also run while balancing is off.

use ramkeep_wire::ServerId;
use ramkeep_wire::standby::Absorbing;

use super::by_bytes::{MasterFill, WantedMove};

/// No move gives a master less than `1 / WORTH_A_MOVE` of its memory.
const WORTH_A_MOVE: u64 = 64;

/// The next move from the standby `from`. It goes to the master with the most room, and leaves that
/// one as much as all masters will have on average.
///
/// # Errors
/// Why no master can take anything.
pub(super) fn next_move(
    from: ServerId,
    progress: &Absorbing,
    fills: &[MasterFill],
) -> Result<WantedMove, String> {
    let staying = || fills.iter().filter(|one| !one.drains);
    let room = staying().fold(0, |sum: u64, one| sum.saturating_add(one.stats.room));
    let mean = room.saturating_sub(progress.left) / staying().count().max(1) as u64;
    let least = |one: &MasterFill| one.stats.memory / WORTH_A_MOVE;
    let targets = staying().filter(|one| one.server != from && one.stats.room > 4 * least(one));
    let Some(target) = targets.max_by_key(|one| (!one.has_failed, one.stats.room)) else {
        return Err(format!(
            "server {from} serves more data of a crashed master than fits in its memory, and no \
             other master has room: add a server"
        ));
    };
    let most = target.stats.room - 3 * least(target);
    let bytes = target.stats.room.saturating_sub(mean).clamp(least(target), most);
    // Bytes of entries also need room in the index.
    Ok(WantedMove { from, to: target.server, bytes: bytes - bytes / 8 })
}
