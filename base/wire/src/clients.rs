//! The set of ended client leases, which is transferred in pages.
//!
//! Client ids ascend and are never reused, so it is enough to list the clients that still hold a
//! lease. One message holds one page: a range of ids, and the lease holders in it. All other leases
//! in the range have ended. The receiver asks for the pages in order, and starts again after the
//! last.
//!
//! # Invariants
//! 1. A page stays true: a lease that has ended never starts again.
//! 2. Every page is bounded. A round has at most one page more than the lease holders at its start
//!    fill. So the end of every lease is reported within two rounds, however many clients come
//!    meanwhile (rule `deliver-every-page`).
//! 3. The sender keeps no state about receivers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::ClientId;
use crate::limits::MAX_CLIENTS_PER_PAGE;

/// A page: all leases in `from..below` have ended, except those listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedClients {
    /// The first id of the range.
    pub from: ClientId,
    /// The end of the range, exclusive.
    pub below: ClientId,
    /// The clients in the range that hold a lease, ascending; at most [`MAX_CLIENTS_PER_PAGE`].
    pub except: Vec<ClientId>,
    /// The next id to be issued: there is no page from here on.
    pub next: ClientId,
}

impl EndedClients {
    /// The page that starts at `from`. `holding` yields the lease holders from there on, ascending.
    /// `next` is the next id to be issued.
    #[must_use]
    pub fn page(
        from: ClientId,
        mut holding: impl Iterator<Item = ClientId>,
        next: ClientId,
    ) -> Self {
        let except = holding.by_ref().take(MAX_CLIENTS_PER_PAGE).collect();
        let below = holding.next().unwrap_or(next);
        Self { from, below, except, next }
    }

    /// The first page.
    #[must_use]
    pub fn among(holding: impl Iterator<Item = ClientId>, next: ClientId) -> Self {
        Self::page(ClientId(0), holding, next)
    }

    fn is_well_formed(&self) -> bool {
        let inside = |client: &ClientId| (self.from..self.below).contains(client);
        self.from <= self.below
            && self.except.iter().all(inside)
            && self.except.is_sorted_by(|a, b| a < b)
    }
}

/// The ended leases of all pages received so far.
#[derive(Clone, Debug, Default)]
pub struct KnownEnded {
    /// The first client id about which nothing is known.
    below: ClientId,
    /// The lower ids whose leases are not known to have ended.
    live: BTreeSet<ClientId>,
}

impl KnownEnded {
    /// Whether the client's lease is known to have ended.
    #[must_use]
    pub fn has(&self, client: ClientId) -> bool {
        client < self.below && !self.live.contains(&client)
    }

    /// The whole set, as pages in order.
    #[must_use]
    pub fn pages(&self) -> Vec<EndedClients> {
        let mut pages = Vec::new();
        let mut from = ClientId(0);
        while from < self.below {
            let page = EndedClients::page(from, self.live.range(from..).copied(), self.below);
            from = page.below;
            pages.push(page);
        }
        pages
    }

    /// Adds a page, and returns whether the set changed. Ignores a page that is malformed or leaves
    /// a gap.
    pub fn learn(&mut self, page: &EndedClients) -> bool {
        // After a gap, `has` would take every client in the gap for ended.
        if page.from > self.below || !page.is_well_formed() {
            return false;
        }
        let covered = page.from..page.below.min(self.below);
        let known: Vec<ClientId> = self.live.range(covered).copied().collect();
        let ended = |client: &&ClientId| page.except.binary_search(client).is_err();
        let mut more = false;
        for client in known.iter().filter(ended) {
            more |= self.live.remove(client);
        }
        if self.below < page.below {
            // Only ids beyond the known range are added, so a late page revives no ended lease.
            let at = page.except.partition_point(|client| *client < self.below);
            self.live.extend(&page.except[at..]);
            self.below = page.below;
            more = true;
        }
        more
    }
}

/// The receiver's progress in a round over all pages.
#[derive(Clone, Copy, Debug, Default)]
pub struct EndedRound {
    covered: ClientId,
    /// The first id that was not issued when the round began. `None` before the first page.
    until: Option<ClientId>,
}

impl EndedRound {
    /// The start of the next page to ask for.
    #[must_use]
    pub fn wants(&self) -> ClientId {
        if self.is_complete() { ClientId(0) } else { self.covered }
    }

    /// Records a received page. The first page begins a round.
    pub fn took(&mut self, page: &EndedClients) {
        if page.from == ClientId(0) {
            self.covered = page.below;
            self.until = Some(page.next);
        } else if page.from <= self.covered && self.until.is_some() {
            self.covered = self.covered.max(page.below);
        }
    }

    /// Whether every page of the round was received.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.until.is_some_and(|until| self.covered >= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_known_can_be_told_on_in_pages() {
        let below = ClientId(7 * MAX_CLIENTS_PER_PAGE as u64);
        let live = (1..below.0).step_by(3).map(ClientId).collect();
        let known = KnownEnded { below, live };
        let mut copy = KnownEnded::default();
        let pages = known.pages();
        assert!(pages.len() == 3 && pages.iter().all(|page| copy.learn(page)));
        assert_eq!((copy.below, copy.live), (known.below, known.live));
    }

    /// The lease holders, as a coordinator knows them.
    struct LeaseTable {
        holding: BTreeSet<ClientId>,
        next: u64,
    }

    impl LeaseTable {
        fn holding(ids: impl IntoIterator<Item = u64>, next: u64) -> Self {
            let holding = ids.into_iter().map(ClientId).collect();
            Self { holding, next }
        }

        fn page(&self, from: ClientId) -> EndedClients {
            let holding = self.holding.range(from..).copied();
            EndedClients::page(from, holding, ClientId(self.next))
        }

        fn open(&mut self) {
            self.holding.insert(ClientId(self.next));
            self.next += 1;
        }
    }

    /// A receiver of pages.
    #[derive(Default)]
    struct Learner {
        known: KnownEnded,
        round: EndedRound,
    }

    impl Learner {
        fn receive(&mut self, leases: &LeaseTable) {
            let page = leases.page(self.round.wants());
            assert!(page.except.len() <= MAX_CLIENTS_PER_PAGE);
            self.known.learn(&page);
            self.round.took(&page);
        }

        fn has(&self, client: u64) -> bool {
            self.known.has(ClientId(client))
        }
    }

    const MANY: u64 = 10 * MAX_CLIENTS_PER_PAGE as u64;
    /// The pages of a round with `MANY` live clients.
    const PAGES: usize = MANY as usize / MAX_CLIENTS_PER_PAGE + 1;

    #[test]
    fn an_issued_client_id_without_a_lease_has_ended() {
        let mut known = KnownEnded::default();
        assert!(known.learn(&LeaseTable::holding([2, 5], 8).page(ClientId(0))));
        let has: Vec<_> = (0..10).filter(|id| known.has(ClientId(*id))).collect();
        assert_eq!(has, [0, 1, 3, 4, 6, 7]);
    }

    #[test]
    fn what_was_said_earlier_is_not_taken_for_news() {
        let first_page =
            |ids: &[u64], next| LeaseTable::holding(ids.iter().copied(), next).page(ClientId(0));
        let mut known = KnownEnded::default();
        assert!(known.learn(&first_page(&[2, 5], 8)));
        assert!(!known.learn(&first_page(&[2, 5], 8)) && !known.learn(&first_page(&[2], 4)));
        assert!(!known.learn(&first_page(&[1, 2, 5], 8)), "client 1 has ended");
        assert!(known.learn(&first_page(&[5], 8)), "client 2 has ended");
        assert!(known.has(ClientId(1)) && known.has(ClientId(2)) && !known.has(ClientId(5)));
    }

    #[test]
    fn a_page_after_a_gap_or_that_makes_no_sense_says_nothing() {
        let mut known = KnownEnded::default();
        let leases = LeaseTable::holding([2, 5], 8);
        assert!(!known.learn(&leases.page(ClientId(3))), "what is before 3?");
        let unsorted =
            EndedClients { except: vec![ClientId(5), ClientId(2)], ..leases.page(ClientId(0)) };
        let outside = EndedClients { except: vec![ClientId(9)], ..leases.page(ClientId(0)) };
        assert!(!known.learn(&unsorted) && !known.learn(&outside));
        assert!((0..10).all(|id| !known.has(ClientId(id))));
    }

    #[test]
    fn the_end_of_every_lease_is_told_within_two_rounds_however_many_live() {
        let mut leases = LeaseTable::holding(1..MANY, MANY);
        let mut learner = Learner::default();
        (0..PAGES / 2).for_each(|_| learner.receive(&leases));
        // The oldest clients stay live, and a page's worth of new clients arrives before each page.
        let ended = [MANY - 1, MANY / 2, 700];
        for client in ended {
            leases.holding.remove(&ClientId(client));
        }
        for _ in 0..2 * PAGES {
            (0..MAX_CLIENTS_PER_PAGE).for_each(|_| leases.open());
            learner.receive(&leases);
        }
        for client in 1..leases.next {
            let holds = leases.holding.contains(&ClientId(client));
            assert!(!holds || !learner.has(client), "client {client} holds one");
        }
        assert!(ended.iter().all(|client| learner.has(*client)));
    }

    #[test]
    fn a_round_that_another_teller_begins_anew_comes_to_its_end() {
        let leases = LeaseTable::holding(1..MANY, MANY);
        let mut round = EndedRound::default();
        assert!(!round.is_complete());
        round.took(&leases.page(round.wants()));
        round.took(&leases.page(round.wants()));
        // The second sender does not know which pages were sent.
        let mut other_round = EndedRound::default();
        let mut pages = 0;
        while !round.is_complete() {
            let page = leases.page(other_round.wants());
            round.took(&page);
            other_round.took(&page);
            pages += 1;
        }
        assert!(pages <= PAGES, "{pages}");
        assert_eq!(round.wants(), ClientId(0));
    }
}
