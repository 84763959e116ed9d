//! Finds how much more data the cluster takes: the most objects with which the forecast of a crash finds no shortage.
//!
//! # Invariants
//! 1. The headroom is 0 while the forecast reports a shortage of memory or frames.

use ramkeep_wire::coordinator::{Headroom, HeadroomLimit, MasterStats, ShortageKind};
use ramkeep_wire::memory::MemoryAccount;

use super::forecast::{forecast_view, losses, shortage_after};
use super::projection::{GrowthModel, Projection, frames_for_growth};
use super::view::RecoveryView;
use crate::core::moves::master_shares;
use crate::core::view::LeaderView;

/// A search ends when it knows its result to one part in this many.
const PRECISION: u64 = 1_000;

/// A number of objects that fits, and the resource that more of them would lack.
type Fit = (u64, ShortageKind);

/// `None` while a master's data is not counted, as during its recovery, and while writes wait for backups.
pub(in crate::core) fn headroom(leader: &LeaderView<'_>) -> Option<Headroom> {
    let shares = master_shares(leader)?;
    let view = forecast_view(leader);
    let lacks_now = shares.iter().find_map(|(id, _)| Some(view.lacks_backups(*id)?.kind));
    if shares.is_empty() || lacks_now == Some(ShortageKind::Backups) {
        return None;
    }
    let mut total = (MasterStats::default(), MemoryAccount::default());
    // The objects of draining masters, which the others have yet to take.
    let mut leaving: u64 = 0;
    for (id, _) in view.state.servers().live() {
        let Some((stats, account)) = view.master_stats(id).zip(view.account(id)) else { continue };
        total = (total.0.and(stats), total.1.and(account));
        if shares.binary_search_by_key(&id, |(staying, _)| *staying).is_err() {
            leaving += stats.objects;
        }
    }
    let model = GrowthModel::new(&view, &total, &shares);
    let most = lacks_now.map_or((model.max_objects(), ShortageKind::Memory), |kind| (0, kind));
    let until_full = bisect(most, |objects| model.after(objects).exhausted);
    let (objects, kind) = fit_for_losses(&view, &model, until_full);
    let objects = objects.saturating_sub(leaving);
    Some(Headroom {
        bytes: model.payload_of(objects),
        objects: (total.0.objects > 0).then_some(objects),
        memory: model.memory_of(objects),
        limit: limit_of(&view, kind),
        bytes_until_full: model.payload_of(until_full.0.saturating_sub(leaving)),
    })
}

/// Lowers `fit` until no loss causes a shortage. Most losses need no search, because an earlier one was as bad.
fn fit_for_losses(view: &RecoveryView<'_>, model: &GrowthModel<'_>, mut fit: Fit) -> Fit {
    let mut at_fit = model.after(fit.0);
    for (unit, all) in losses(view) {
        for (_, gone) in all {
            let shortage = |projection: Option<&Projection>| {
                shortage_after(&RecoveryView { projection, ..view.clone() }, &gone, unit)
            };
            if let Some(kind) = shortage(None) {
                return (0, kind);
            } else if let Some(kind) = shortage(Some(&at_fit)) {
                fit = bisect((fit.0, kind), |objects| shortage(Some(&model.after(objects))));
                at_fit = model.after(fit.0);
            }
        }
    }
    fit
}

/// The most objects, up to those of `most`, for which `shortage` finds nothing.
fn bisect(most: Fit, shortage: impl Fn(u64) -> Option<ShortageKind>) -> Fit {
    let (mut over, mut kind) = most;
    let mut fits = 0;
    while over - fits > (over / PRECISION).max(1) {
        let middle = fits + (over - fits) / 2;
        match shortage(middle) {
            Some(found) => (over, kind) = (middle, found),
            None => fits = middle,
        }
    }
    (fits, kind)
}

/// A lack of frames is a lack of disk space if that limits the backup with the fewest.
fn limit_of(view: &RecoveryView<'_>, kind: ShortageKind) -> HeadroomLimit {
    let backups = view.shared_backups().into_iter().filter_map(|id| view.backup_stats(id));
    match backups.min_by_key(frames_for_growth) {
        _ if kind == ShortageKind::Memory => HeadroomLimit::Memory,
        Some(fullest) if fullest.lacks_room => HeadroomLimit::Disk,
        _ => HeadroomLimit::Frames,
    }
}
