//! Counts drained masters as absent for a while after they have stopped.
//!
//! The cluster forgets a drained server seconds after it stops. But a drain is also the careful way to restart a
//! server, so the server may well come back. Without its memory the cluster would look smaller, and a kept table
//! could spread, which is never undone.

use ramkeep_wire::Micros;

use super::thresholds::DRAINED_MASTER_TTL;

#[derive(Debug, Default)]
pub(super) struct DepartedMasters {
    /// The highest number of masters that the cluster has had lately, and when that number expires.
    most: (usize, Micros),
    /// One entry for each master that is missing from that number. Each is the mean capacity of the known
    /// masters.
    capacities: Vec<u64>,
}

impl DepartedMasters {
    /// Updates the missing masters, given the capacities of all masters that the cluster still lists.
    pub(super) fn observe(&mut self, now: Micros, known: &[u64]) {
        if known.len() >= self.most.0 || now >= self.most.1 {
            self.most = (known.len(), now + DRAINED_MASTER_TTL);
        }
        let sum = known.iter().copied().fold(0, u64::saturating_add);
        self.capacities = vec![sum / known.len().max(1) as u64; self.most.0 - known.len()];
    }

    pub(super) fn capacities(&self) -> &[u64] {
        &self.capacities
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_is_expected_until_another_joins_or_its_time_is_over() {
        let mut departed = DepartedMasters::default();
        let mut expected = |minutes: u64, masters| {
            departed.observe(Micros(minutes * 60_000_000), &vec![7; masters]);
            departed.capacities().to_vec()
        };
        assert_eq!([expected(0, 4), expected(1, 3), expected(2, 4)], [vec![], vec![7], vec![]]);
        assert_eq!([expected(61, 2), expected(62, 2)], [vec![7, 7], vec![]]);
    }
}
