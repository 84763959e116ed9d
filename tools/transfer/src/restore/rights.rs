//! Restores grants, quotas and blocked names.
//!
//! # Invariants
//! 1. A quota is set after the objects are written, so it never refuses them.
//! 2. No name is unblocked, and no server that runs is blocked.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::coordinators::refusal;
use ramkeep_command_runtime::survey::access;
use ramkeep_snapshot::shell::{Grant, Manifest};
use ramkeep_wire::TableId;
use ramkeep_wire::access::{Access, AccessChange, Holder, Rights, Scope};
use ramkeep_wire::coordinator::{Answer, Refused, Request, ServerState};

use super::staging::{MAX_CONCURRENT_TABLES, StagedTable};
use super::{TargetCluster, WantedTable};

/// Gives each table its own grants, its quota and its eviction policy.
pub(super) async fn restore_for_tables(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
) -> Result<(), Failure> {
    let _step = target.observer.step("restoring rights and quotas");
    let restore = async |staged: &StagedTable<'_>| {
        let table = staged.table.id();
        let saved = staged.wanted.saved;
        for grant in &saved.grants {
            let granted = change(grant.user.clone(), Some(table), grant.rights, true);
            let granted = target.client.change_access(granted).await;
            target.explain(staged.wanted.name, granted).await?;
        }
        if let bytes @ Some(_) = saved.quota {
            let request = Request::SetQuota { table, bytes };
            target.coordinators.ask(&request).await?;
        }
        if !saved.eviction.is_none() {
            target
                .coordinators
                .ask(&Request::SetEviction { table, policy: saved.eviction })
                .await?;
        }
        Ok(())
    };
    let all = stream::iter(tables).map(restore);
    all.buffer_unordered(MAX_CONCURRENT_TABLES).try_collect().await
}

/// Restores the same settings on the fronts' tables that are kept instead of their saved copies.
pub(super) async fn restore_for_kept<'a>(
    target: &TargetCluster<'_>,
    kept: impl IntoIterator<Item = &'a WantedTable<'a>>,
) -> Result<(), Failure> {
    for wanted in kept {
        let table = target.explain(wanted.name, target.client.table(wanted.name).await).await?;
        restore_for_tables(target, &[StagedTable { wanted, table }]).await?;
    }
    Ok(())
}

/// Makes the grants on all tables those of the snapshot, and blocks the names that it blocks.
pub(super) async fn restore_for_cluster(
    target: &TargetCluster<'_>,
    manifest: &Manifest,
) -> Result<(), Failure> {
    let _step = target.observer.step("restoring rights");
    let access = access(&target.coordinators).await?;
    for change in changes(&access, &manifest.grants) {
        target.client.change_access(change).await?;
    }
    let servers = target.coordinators.status().await?.servers;
    for who in not_blocked(&access, manifest) {
        let mut live = servers.iter().map(|server| &server.entry);
        let runs = live.any(|entry| {
            entry.state != ServerState::Crashed
                && entry.name.clone().map(Holder::Server) == Some(who.clone())
        });
        let warn = |why: &str| {
            let text = format!("{who} is blocked in the snapshot, but not here: {why}");
            target.observer.warn("not_blocked", &text);
        };
        if runs {
            warn("a server of that name runs");
            continue;
        }
        let who = who.clone();
        let blocked = true;
        let request = Request::Block { who, blocked };
        match target.coordinators.answer(&request).await?.answer {
            Answer::Refused(Refused::Invalid(why)) => warn(&why),
            Answer::Refused(why) => return Err(refusal(&why)),
            _ => {}
        }
    }
    Ok(())
}

/// Warns if [`restore_for_cluster`] would change something.
pub(super) async fn compare_for_cluster(
    target: &TargetCluster<'_>,
    manifest: &Manifest,
) -> Result<(), Failure> {
    let access = access(&target.coordinators).await?;
    let changes = changes(&access, &manifest.grants).into_iter().map(|change| {
        let who = change.scope.user.unwrap_or("every client".to_owned());
        let has = if change.granted { "lacks" } else { "has" };
        format!("{who} {has} {} on all tables", change.rights)
    });
    let blocks = not_blocked(&access, manifest).map(|who| format!("{who} is not blocked"));
    let differences = Vec::from_iter(changes.chain(blocks));
    if !differences.is_empty() {
        let text = format!(
            "unlike in the snapshot, {}; this stays so, unless you give --cluster-rights",
            differences.join(", and ")
        );
        target.observer.warn("rights_differ", &text);
    }
    Ok(())
}

/// The changes that turn the cluster's grants on all tables into `wanted`.
fn changes(access: &Access, wanted: &[Grant]) -> Vec<AccessChange> {
    let mut users = BTreeMap::<_, (Rights, Rights)>::new();
    for (scope, rights) in access.iter().filter(|(scope, _)| scope.table.is_none()) {
        users.entry(&scope.user).or_default().0 = rights;
    }
    for grant in wanted {
        users.entry(&grant.user).or_default().1 = grant.rights;
    }
    let both = users.into_iter().flat_map(|(user, (has, wanted))| {
        [(wanted.without(has), true), (has.without(wanted), false)]
            .map(|(rights, granted)| change(user.clone(), None, rights, granted))
    });
    let mut changes = Vec::from_iter(both.filter(|change| change.rights != Rights::NONE));
    // Grants come first, so that no client is without a right that it keeps.
    changes.sort_by_key(|change| !change.granted);
    changes
}

fn change(
    user: Option<String>,
    table: Option<TableId>,
    rights: Rights,
    granted: bool,
) -> AccessChange {
    AccessChange { scope: Scope { user, table }, rights, granted }
}

fn not_blocked(access: &Access, manifest: &Manifest) -> impl Iterator<Item = Holder> {
    let users = manifest.blocked_users.iter().cloned().map(Holder::User);
    let servers = manifest.blocked_servers.iter().cloned().map(Holder::Server);
    users.chain(servers).filter(|who| !access.blocked().contains(who))
}
