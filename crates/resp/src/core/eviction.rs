//! A front's part in eviction (`docs/design/eviction.md`). It removes the parts of evicted collections at
//! once. Where most bytes are in parts, it also tells the masters how many keys to evict.
//!
//! # Invariants
//! 1. It asks for further keys only when the parts of the last ones are gone, so the masters' counts show
//!    what is still needed.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_channel::oneshot;
use ramkeep_client::Error;
use ramkeep_client::internal::UsageOfMasters;
use ramkeep_wire::Micros;
use ramkeep_wire::data::EvictionErrand;

use super::collector::collect;
use super::{FrontCore, FrontHost, HostTable};
use crate::data::{REGISTRY, Registration};
use crate::limits::DATABASES;

/// The longest pause between two looks at a table with parts.
const WITH_PARTS: Duration = Duration::from_millis(100);
/// The same for any other.
const WITHOUT_PARTS: Duration = Duration::from_millis(500);
/// The pause after a look that has found work. It doubles with each that finds none.
const LEAST_PAUSE: Duration = Duration::from_millis(1);
/// Collections whose parts are removed at once.
const AT_ONCE: usize = 32;
/// The most keys that one master is asked for.
const MAX_VICTIMS: u32 = 256;

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    // For each database, when its next look is due, and the pause before it.
    let mut looks = [(Micros(0), WITHOUT_PARTS); DATABASES as usize];
    loop {
        let now = front.host.now();
        for (db, (due, pause)) in (0..).zip(&mut looks).filter(|(_, (due, _))| *due <= now) {
            let longest = look_at(&front, db).await.unwrap_or_else(|error| {
                tracing::debug!(db, %error, "the parts of evicted keys wait for the collector");
                WITHOUT_PARTS
            });
            *pause = longest.min(2 * *pause);
            *due = now + *pause;
        }
        let next = looks.iter().fold(Micros::NEVER, |next, (due, _)| next.min(*due));
        front.host.sleep(next.since(front.host.now())).await;
    }
}

/// Does what a database needs. Returns the longest pause until the next look.
async fn look_at<H: FrontHost>(front: &Rc<FrontCore<H>>, db: u8) -> Result<Duration, Error> {
    let evicts = |table: &Rc<HostTable<H>>| !front.databases.limits_of(table.id).1.is_none();
    let Some(table) = front.databases.known(db).filter(evicts) else {
        return Ok(WITHOUT_PARTS);
    };
    let before = table.usage(|_| Some(EvictionErrand::TakeOrphans)).await?;
    if before.counts().parts == 0 {
        return Ok(WITHOUT_PARTS);
    }
    let mut has_freed = remove_orphans(front, db, &table, &before).await?;
    let now = match has_freed {
        true => table.usage(|_| Some(EvictionErrand::TakeOrphans)).await?,
        false => before,
    };
    if has_freed {
        remove_orphans(front, db, &table, &now).await?;
    }
    if let Some(errands) = errands(&now, front.host.random().unwrap_or(0)) {
        let after = table.usage(|at| errands.get(at).copied()).await?;
        remove_orphans(front, db, &table, &after).await?;
        has_freed |= after.counts().evicted != now.counts().evicted;
    }
    Ok(if has_freed { LEAST_PAUSE } else { WITH_PARTS })
}

/// What each master must evict so that the fullest one gets its room, if keys are of average size.
fn errands(usage: &UsageOfMasters, seed: u64) -> Option<Vec<EvictionErrand>> {
    let wishes = usage.0.iter().filter_map(|one| {
        let (bytes, scarcity) = one.excess?;
        Some((bytes as f64 / one.counts.bytes.max(bytes) as f64, scarcity))
    });
    let (share, scarcity) = wishes.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let share = share.max(1.0 / usage.counts().keys.max(1) as f64);
    // The fractions are carried from master to master, so the sum is right even for a single key.
    let mut carried = Rng::with_seed(seed).f64();
    let each = usage.0.iter().map(|one| {
        let keys = carried + share * one.counts.keys as f64;
        carried = keys.fract();
        EvictionErrand::Evict((keys as u32).min(MAX_VICTIMS), scarcity)
    });
    Some(each.collect())
}

/// Removes the parts of the collections that the masters have named. Returns whether there were any.
async fn remove_orphans<H: FrontHost>(
    front: &Rc<FrontCore<H>>,
    db: u8,
    table: &Rc<HostTable<H>>,
    usage: &UsageOfMasters,
) -> Result<bool, Error> {
    let orphans = Vec::from_iter(usage.0.iter().flat_map(|one| &one.orphans));
    let begin = |&&id: &&u64| {
        let (sender, result) = oneshot::channel();
        let host = front.host.clone();
        let table = table.clone();
        front.host.spawn(async move { drop(sender.send(collect(&*host, &table, id).await)) });
        (id, result)
    };
    for some in orphans.chunks(AT_ONCE) {
        let mut entries = Vec::new();
        for (id, result) in Vec::from_iter(some.iter().map(begin)) {
            if result.await == Ok(Ok(true)) {
                front.host.count_collected();
                entries.push(Registration::listing(db, id));
            }
        }
        if let Some(registry) = front.databases.existing(REGISTRY).await? {
            registry.multi_remove(&entries).await?;
        }
    }
    Ok(!orphans.is_empty())
}
