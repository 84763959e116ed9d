//! A page of a range: the next objects of this master in the order of an index, or only their number.
//!
//! # Invariants
//! 1. A page is made under one hold of the writer's lock, and shown when the log is durable up to
//!    that moment. So it also waits for the changes that took objects out of it (rule `range-waits-for-durable`).
//! 2. A page has only objects whose hashes are served here, and lists the other hash ranges.
//! 3. It ends before the first object that a lock is about to change, add or remove
//!    (rule `locked-keys-stay-unchanged`).

mod build;

use std::borrow::Cow;
use std::cell::Cell;

use ramkeep_memory::Guard;
use ramkeep_wire::data::{
    CountRequest, HashRanges, Item, Op, RangeCount, RangeHeader, RangeRequest, ScanObject,
    SortedObject, Status,
};
use ramkeep_wire::indexes::{SORTED_TEXT, SortedBy};
use ramkeep_wire::limits::{
    COMMIT_WINDOW_BYTES, MAX_RANGE_PAGE, MAX_SCAN_PAGE, MAX_TABLETS_PER_TABLE, MAX_WORK,
};
use ramkeep_wire::transaction::{Change, Lock, RecordKind};
use ramkeep_wire::{KeyHash, TableId, postcards};

use crate::state::{
    AdoptedObject, Interval, Records, RefusedOp, SortKeys, SortedIndex, SortedSet, Tablets,
    WallClock, adopted_set, are_valid_ranges, forget_adopted_sort_key, intervals, split, union,
    work,
};
use crate::store::engine::{Store, Writer, uncopied};
use crate::store::expiry;

/// Maximum sort keys visited per page. During a move most of them can be another master's.
const MAX_VISITED: usize = 16 * MAX_RANGE_PAGE;
/// Maximum objects per count. Writers wait while they are looked up.
const MAX_COUNTED: usize = 4 * MAX_RANGE_PAGE;
/// Maximum work for finding the sort keys that a table's locks will add. Beyond it, a page waits
/// for their commits.
const MAX_WORK_ON_LOCKS: u64 = COMMIT_WINDOW_BYTES as u64 + MAX_WORK;
/// Number of objects that are prefetched together.
const WINDOW: usize = 32;

const BUSY: RefusedOp = RefusedOp(Status::RetryLater);

/// The sort keys of a page, copied from the index.
#[derive(Debug, Default)]
struct Candidates {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    hashes: Vec<KeyHash>,
    /// The last visited sort key, unless the range is exhausted.
    until: Option<Vec<u8>>,
}

impl Candidates {
    fn sort_key(&self, at: usize) -> &[u8] {
        &self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[at]]
    }
}

/// What a page holds of its objects.
enum PageContent {
    Objects(Vec<u8>),
    Count { objects: u64, wants_only_numbers: bool },
}

impl PageContent {
    fn max_objects(&self) -> usize {
        match self {
            Self::Objects(_) => MAX_RANGE_PAGE,
            Self::Count { .. } => MAX_COUNTED,
        }
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        match self {
            Self::Objects(page) => page.is_empty() || page.len() + bytes <= MAX_SCAN_PAGE,
            Self::Count { .. } => true,
        }
    }

    fn add(&mut self, object: &SortedObject<'_>) {
        match self {
            Self::Objects(page) => object.write(page),
            Self::Count { objects, wants_only_numbers } => {
                let is_text = object.prefix.first() >= Some(&SORTED_TEXT);
                *objects += u64::from(!(is_text && *wants_only_numbers));
            }
        }
    }

    fn encode(self, header: RangeHeader, own: &HashRanges) -> Vec<u8> {
        match self {
            Self::Objects(page) => [postcards::encode(&header), page].concat(),
            Self::Count { objects, .. } => {
                postcards::encode(&RangeCount { header, own: own.clone(), objects })
            }
        }
    }
}

struct PageContext<'a> {
    store: &'a Store,
    guard: &'a Guard,
    table: TableId,
    request: &'a RangeRequest,
    own: &'a HashRanges,
    /// The work of finding the candidates.
    work: Cell<u64>,
}

fn parse(item: &Item<'_>) -> Option<(RangeRequest, PageContent)> {
    let (mut request, content) = if item.op == Op::Count {
        let CountRequest { range, wants_only_numbers } = postcards::decode(item.value).ok()?;
        (range, PageContent::Count { objects: 0, wants_only_numbers })
    } else {
        (postcards::decode(item.value).ok()?, PageContent::Objects(Vec::new()))
    };
    request.limit = request.limit.clamp(1, content.max_objects() as u32);
    are_valid_ranges(&request.hashes, 2 * MAX_TABLETS_PER_TABLE).then_some((request, content))
}

pub(crate) fn range_page(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    tablets: &Tablets,
    item: &Item<'_>,
    wall: WallClock<'_>,
) -> Result<Vec<u8>, RefusedOp> {
    let table = item.table;
    let (ref request, content) = parse(item).ok_or(RefusedOp(Status::Invalid))?;
    let (own, others) = &tablets.divide(table, &request.hashes);
    if own.first().is_none_or(|range| range.0 != request.hashes[0].0) {
        return Err(RefusedOp(Status::WrongServer));
    }
    if own.iter().any(|range| tablets.is_frozen(table, range.0, range.1)) {
        return Err(BUSY);
    }
    let context = PageContext { store, guard, table, request, own, work: Cell::new(0) };
    let index = writer.indexes.usable_index(table, request)?;
    let by = index.by.clone();
    let adopted = adopted_set(&writer.adoptions, table, &by)?;
    let candidates = context.candidates(&writer.transactions.records, index, adopted);
    writer.charge(context.work.get());
    let page = candidates.and_then(|all| context.page(writer, &by, all, content, others, wall));
    let name = writer.hasher().hash(table, item.value);
    writer.transactions.record_page(table, name, page.is_err(), wall);
    page
}

impl<'g> PageContext<'g> {
    fn charge(&self, work: u64) {
        self.work.set(self.work.get() + work);
    }

    fn owns(&self, hash: KeyHash) -> bool {
        planted::hook!(RANGE_SHOWS_UNOWNED => return true);
        let next = self.own.get(self.own.partition_point(|range| range.1 < hash));
        next.is_some_and(|range| range.0 <= hash)
    }

    /// Encodes a page from its candidates. Fails if a lock blocks the first candidate.
    fn page(
        &self,
        writer: &mut Writer,
        by: &SortedBy,
        mut candidates: Candidates,
        mut content: PageContent,
        others: &HashRanges,
        wall: WallClock<'_>,
    ) -> Result<Vec<u8>, RefusedOp> {
        let done = self.add_objects(writer, by, &candidates, wall, &mut content);
        if done < candidates.ends.len() {
            let last = done.checked_sub(1).ok_or(BUSY)?;
            candidates.until = Some(candidates.sort_key(last).to_vec());
        }
        let others = others.clone();
        let until = candidates.until;
        Ok(content.encode(RangeHeader { others, until }, self.own))
    }

    /// The first sort key of the range that a lock is about to add.
    fn first_pending_key(
        &self,
        records: &Records,
        by: &SortedBy,
        wanted: &[Interval],
    ) -> Result<Option<Cow<'g, [u8]>>, RefusedOp> {
        let locks = records.changing(self.table);
        let mut coming = Vec::new();
        for participant in locks.filter(|participant| self.owns(participant.hash)) {
            if self.work.get() >= MAX_WORK_ON_LOCKS {
                return Err(BUSY);
            }
            let found = self.store.record(self.guard, participant, RecordKind::Lock);
            let Some(lock) = found.and_then(|found| Lock::read(found.object.value)) else {
                continue;
            };
            let found = SortKeys::of([by].into_iter(), lock.key, lock.intent.value);
            self.charge(work::of_lookup(lock.key) + found.parsed);
            coming.extend(found.into_first().filter(|_| lock.intent.change != Change::Remove));
        }
        let coming = coming.into_iter();
        let coming =
            coming.filter(|sort_key| wanted.iter().any(|interval| interval.contains(sort_key)));
        planted::hook!(SCAN_IGNORES_LOCKS => return Ok(None));
        Ok(match self.request.is_reversed {
            true => coming.max(),
            false => coming.min(),
        })
    }

    fn candidates(
        &self,
        records: &Records,
        index: &SortedIndex,
        adopted: Option<&SortedSet>,
    ) -> Result<Candidates, RefusedOp> {
        let RangeRequest { is_reversed, .. } = *self.request;
        let limit = self.request.limit as usize;
        let wanted = intervals(&index.by, self.request);
        let coming = self.first_pending_key(records, &index.by, &wanted)?;
        let max_work = self.work.get() + MAX_WORK;
        let mut found = Candidates::default();
        let mut visited = 0;
        let mut last = Vec::new();
        let mut visit = |sort_key: &[u8]| {
            let is_blocked = coming.as_deref().is_some_and(|coming| {
                if is_reversed { sort_key <= coming } else { sort_key >= coming }
            });
            let is_full = found.ends.len() == limit || found.bytes.len() >= MAX_SCAN_PAGE;
            let is_spent = visited == MAX_VISITED || self.work.get() >= max_work;
            if is_blocked || is_full || is_spent {
                return false;
            }
            self.charge(work::of_lookup(sort_key));
            visited += 1;
            sort_key.clone_into(&mut last);
            let hash = self.store.hasher().hash(self.table, split(&index.by, sort_key).1);
            if self.owns(hash) {
                found.bytes.extend_from_slice(sort_key);
                found.ends.push(found.bytes.len());
                found.hashes.push(hash);
            }
            true
        };
        let visit_all = |interval: &Interval| {
            let sets = [&index.set].into_iter().chain(adopted);
            let each =
                sets.map(|set| set.between(&interval.first, interval.end.as_deref(), is_reversed));
            let all = each.reduce(|own, adopted| union(own, adopted, is_reversed));
            all.into_iter().flatten().all(&mut visit)
        };
        if !wanted.iter().all(visit_all) || coming.is_some() {
            found.until = Some((visited > 0).then_some(last).ok_or(BUSY)?);
        }
        Ok(found)
    }

    /// Appends the objects of the candidates. Returns the number of candidates processed.
    fn add_objects(
        &self,
        writer: &mut Writer,
        by: &SortedBy,
        candidates: &Candidates,
        wall: WallClock<'_>,
        page: &mut PageContent,
    ) -> usize {
        let PageContext { store, guard, .. } = *self;
        let entries = store.entries(guard);
        let tablets = store.tablets();
        let budget = writer.budget();
        for (at, &hash) in candidates.hashes.iter().enumerate() {
            if writer.has_spent(budget) {
                return at;
            }
            if at % WINDOW == 0 {
                let next = &candidates.hashes[at..];
                let mut likely = [None; WINDOW];
                entries.locate(store.index(), &next[..next.len().min(WINDOW)], &mut likely);
            }
            let sort_key = candidates.sort_key(at);
            let (prefix, key) = split(by, sort_key);
            let owned = tablets.owned_entry(self.table, key, hash);
            let is_changing = writer.transactions.records.is_changing((self.table, hash));
            planted::hook!(SCAN_IGNORES_LOCKS => let is_changing = false);
            if is_changing {
                return at;
            }
            let Some(owned) = owned else { continue };
            let own = entries.find(store.index(), owned).map(|found| found.object);
            let adopted = if own.is_some() { Ok(None) } else { uncopied(writer, guard, owned) };
            let Ok(adopted) = adopted else { return at };
            let Some(object) = own.or_else(|| adopted.as_ref().map(AdoptedObject::object)) else {
                forget_adopted_sort_key(&mut writer.adoptions, self.table, by, sort_key);
                continue;
            };
            if !page.has_room_for(prefix.len() + object.entry_len()) {
                return at;
            }
            let actual = SortKeys::of([by].into_iter(), key, object.value);
            writer.charge(actual.parsed);
            // Corrupt memory or a failover can leave a sort key behind.
            if actual.into_first().as_deref() != Some(sort_key) {
                forget_adopted_sort_key(&mut writer.adoptions, self.table, by, sort_key);
                continue;
            }
            let Some(attributes) = wall.attributes(&object) else {
                match expiry::expire_for_reader(writer, store, guard, owned, wall) {
                    Ok(()) => continue,
                    Err(_) => return at,
                }
            };
            let object =
                ScanObject { version: object.version, key, value: object.value, attributes };
            page.add(&SortedObject { prefix, object });
        }
        candidates.hashes.len()
    }
}
