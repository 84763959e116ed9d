//! Restores grants, quotas and blocked names.
//!
//! # Invariants
//! 1. In a cluster that is in use, saved grants and blocks return only if the operator asks for them
//!    (rule `restore-revives-no-right`).
//! 2. A quota is set after the objects are written, so it never refuses them.
//! 3. No name is unblocked, and no server that runs is blocked.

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

/// Which of the rights beyond its tables a restore takes from the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterRights {
    Nothing,
    BlockedNames,
    /// The blocked names, and the grants on all tables.
    All,
}

/// Where restored tables get their grants from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GrantSource {
    Snapshot,
    /// The table that is replaced. Without one, there are no grants.
    Replaced,
    /// The table that is replaced, else the one that was saved. So those who may use the original may
    /// use a copy made with `--as`. Without either, there are no grants.
    ReplacedOrOriginal,
}

/// Gives each table its saved quota and eviction policy, and warns if the table of its name has others.
pub(super) async fn restore_limits(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
) -> Result<(), Failure> {
    let _step = target.observer.step("restoring quotas");
    let access = access(&target.coordinators).await?;
    let ids = target.table_ids().await?;
    let restore = async |staged: &StagedTable<'_>| {
        let table = staged.table.id();
        let WantedTable { saved, name, .. } = *staged.wanted;
        if let Some(&old) = ids.get(name).filter(|old| **old != table)
            && (access.quota(old) != saved.quota || access.eviction(old) != saved.eviction)
        {
            let text = format!(
                "table {name} gets the quota and the eviction policy of the snapshot, which differ \
                 from its present ones; see `ramkeep table quota` and `ramkeep table evict`"
            );
            target.observer.warn("limits_differ", &text);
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

/// Gives each table its grants. Returns the names of those that have got present ones.
pub(super) async fn restore_grants(
    target: &TargetCluster<'_>,
    tables: &[StagedTable<'_>],
    source: GrantSource,
) -> Result<Vec<String>, Failure> {
    let _step = target.observer.step("restoring rights");
    // An operator may revoke a right while the grants are copied. So the last round changes nothing.
    loop {
        let access = access(&target.coordinators).await?;
        let ids = target.table_ids().await?;
        let mut needed = Vec::new();
        let mut with_present = Vec::new();
        let mut differences = Vec::new();
        for StagedTable { wanted, table } in tables {
            let WantedTable { saved, name, .. } = **wanted;
            let grants_of = |name: &str| ids.get(name).map(|id| grants_on(&access, Some(*id)));
            let present = match source {
                GrantSource::Snapshot => None,
                GrantSource::Replaced => Some(grants_of(name).unwrap_or_default()),
                GrantSource::ReplacedOrOriginal => {
                    Some(grants_of(name).or_else(|| grants_of(&saved.name)).unwrap_or_default())
                }
            };
            let grants = present.as_ref().unwrap_or(&saved.grants);
            let to_make = changes(&access, Some(table.id()), grants);
            needed.extend(to_make.into_iter().map(|change| (name, change)));
            if present.is_some() {
                with_present.push(name.to_owned());
                // Only the last round is reported, in which the table has the present grants.
                let to_saved = changes(&access, Some(table.id()), &saved.grants);
                let scope = format!("table {name}");
                differences.extend(to_saved.iter().map(|change| difference(change, &scope)));
            }
        }
        if needed.is_empty() {
            warn_of_differences(target, &differences, "--saved-rights");
            return Ok(with_present);
        }
        let make = async |named: (&str, AccessChange)| {
            let (name, change) = named;
            target.explain(name, target.client.change_access(change).await).await.map(drop)
        };
        let all = stream::iter(needed).map(make);
        all.buffer_unordered(MAX_CONCURRENT_TABLES).try_collect::<()>().await?;
    }
}

/// Restores the saved settings on the fronts' tables that are kept instead of their saved copies.
pub(super) async fn restore_for_kept<'a>(
    target: &TargetCluster<'_>,
    kept: impl IntoIterator<Item = &'a WantedTable<'a>>,
) -> Result<(), Failure> {
    let restore = async |wanted: &'a WantedTable<'a>| {
        let table =
            target.explain(wanted.name, target.client.open_table(wanted.name).await).await?;
        let tables = [StagedTable { wanted, table }];
        restore_limits(target, &tables).await?;
        restore_grants(target, &tables, GrantSource::Snapshot).await
    };
    let what = "the tables are restored, but not the rights on the tables of the fronts";
    for wanted in kept {
        restore(wanted).await.map_err(|failure| failure.within(what))?;
    }
    Ok(())
}

/// Whether the snapshot's grants on all tables allow something that the cluster does not.
pub(super) async fn would_widen(
    target: &TargetCluster<'_>,
    manifest: &Manifest,
) -> Result<bool, Failure> {
    let access = access(&target.coordinators).await?;
    let is_allowed = |grant: &Grant| {
        access.on(&Scope { user: grant.user.clone(), table: None }).has(grant.rights)
    };
    Ok(!manifest.grants.iter().all(is_allowed))
}

/// Restores the rights beyond the tables, and warns of those that stay different from the snapshot.
pub(super) async fn restore_for_cluster(
    target: &TargetCluster<'_>,
    manifest: &Manifest,
    wanted: ClusterRights,
) -> Result<(), Failure> {
    let _step = target.observer.step("restoring rights");
    let access = access(&target.coordinators).await?;
    let mut differences = Vec::new();
    for change in changes(&access, None, &manifest.grants) {
        if wanted == ClusterRights::All {
            target.client.change_access(change).await?;
        } else {
            differences.push(difference(&change, "all tables"));
        }
    }
    if wanted == ClusterRights::Nothing {
        differences
            .extend(not_blocked(&access, manifest).map(|who| format!("{who} is not blocked")));
    } else {
        restore_blocks(target, &access, manifest).await?;
    }
    warn_of_differences(target, &differences, "--cluster-rights");
    Ok(())
}

/// Blocks the names that the snapshot blocks.
async fn restore_blocks(
    target: &TargetCluster<'_>,
    access: &Access,
    manifest: &Manifest,
) -> Result<(), Failure> {
    let servers = target.coordinators.status().await?.servers;
    for who in not_blocked(access, manifest) {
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

/// Describes the state that `change` would end.
fn difference(change: &AccessChange, scope: &str) -> String {
    let who = change.scope.user.as_deref().unwrap_or("every client");
    let has = if change.granted { "lacks" } else { "has" };
    format!("{who} {has} {} on {scope}", change.rights)
}

fn warn_of_differences(target: &TargetCluster<'_>, differences: &[String], flag: &str) {
    if !differences.is_empty() {
        let text = format!(
            "unlike in the snapshot, {}; this stays so, unless you give {flag}",
            differences.join(", and ")
        );
        target.observer.warn("rights_differ", &text);
    }
}

/// The grants on a table, or for `None` on all tables.
fn grants_on(access: &Access, table: Option<TableId>) -> Vec<Grant> {
    let on_table = access.iter().filter(|(scope, _)| scope.table == table);
    on_table.map(|(scope, rights)| Grant { user: scope.user.clone(), rights }).collect()
}

/// The changes that turn the grants on a table, or for `None` on all tables, into `wanted`.
fn changes(access: &Access, table: Option<TableId>, wanted: &[Grant]) -> Vec<AccessChange> {
    let present = grants_on(access, table);
    let mut users = BTreeMap::<_, (Rights, Rights)>::new();
    for grant in &present {
        users.entry(&grant.user).or_default().0 = grant.rights;
    }
    for grant in wanted {
        users.entry(&grant.user).or_default().1 = grant.rights;
    }
    let both = users.into_iter().flat_map(|(user, (has, wanted))| {
        [(wanted.without(has), true), (has.without(wanted), false)].map(|(rights, granted)| {
            AccessChange { scope: Scope { user: user.clone(), table }, rights, granted }
        })
    });
    let mut changes = Vec::from_iter(both.filter(|change| change.rights != Rights::NONE));
    // Grants come first, so that no client is without a right that it keeps.
    changes.sort_by_key(|change| !change.granted);
    changes
}

fn not_blocked(access: &Access, manifest: &Manifest) -> impl Iterator<Item = Holder> {
    let users = manifest.blocked_users.iter().cloned().map(Holder::User);
    let servers = manifest.blocked_servers.iter().cloned().map(Holder::Server);
    users.chain(servers).filter(|who| !access.blocked().contains(who))
}
