//! Checks and changes the rules for clients: rights, blocked certificates, quotas and eviction.
//!
//! Masters enforce these rules, and get them with the server list. So each change is a new list.

use ramkeep_wire::TableId;
use ramkeep_wire::access::{Access, AccessChange, Holder, Rights, Scope};
use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::limits::MAX_NAME;

use super::{Changed, Tables};
use crate::command::Principal;

/// Checks that `by` administers `table`, or all tables. The check runs in command order, so no
/// command after a revocation still has the right.
pub(super) fn check_admin(
    access: &Access,
    by: &Principal,
    table: Option<TableId>,
    what: &str,
) -> Result<(), Refused> {
    let Some(user) = &by.user else {
        return Ok(());
    };
    if access.permissions(user).on(table).has(Rights::ADMIN) {
        return Ok(());
    }
    Err(Refused::Denied { user: user.clone(), what: what.to_owned() })
}

pub(super) fn change(
    access: &mut Access,
    change: &AccessChange,
    by: &Principal,
    tables: &Tables,
) -> Result<Changed, Refused> {
    check_change(change)?;
    let table = change.scope.table;
    check_admin(access, by, table, "say what others may do there")?;
    if table.is_some_and(|table| tables.by_id(table).is_none()) {
        return Err(Refused::NoSuchTable);
    }
    let before = access.clone();
    access.change(change).map_err(Refused::Limit)?;
    // A revocation also holds for the table that a restore is about to put in this one's place (rule
    // `restore-revives-no-right`). Only such a table has spare versions.
    let record = table.and_then(|table| tables.by_id(table));
    if let Some(successor) = record.and_then(|record| tables.successors.of(&record.table.name))
        && tables.spares.has(successor)
        && !change.granted
    {
        revoke(access, Scope { table: Some(successor), ..change.scope.clone() }, change.rights);
    }
    Ok(Changed::List.only_if(*access != before))
}

/// Revokes each right on `table` that is not granted on `model`. A restore copies the grants itself, so this finds only
/// the revocations of the last moment.
pub(super) fn narrow_rights(access: &mut Access, table: TableId, model: TableId) -> Changed {
    let before = access.clone();
    for (scope, rights) in before.iter().filter(|(scope, _)| scope.table == Some(table)) {
        let on_model = Scope { table: Some(model), ..scope.clone() };
        let granted = before.iter().find(|(other, _)| **other == on_model);
        revoke(access, scope.clone(), rights.without(granted.map_or(Rights::NONE, |it| it.1)));
    }
    Changed::List.only_if(*access != before)
}

fn revoke(access: &mut Access, scope: Scope, rights: Rights) {
    let revoked = access.change(&AccessChange { scope, rights, granted: false });
    revoked.expect("a revocation reaches no limit");
}

/// Blocks or unblocks the certificates of a holder.
pub(super) fn block(access: &mut Access, who: &Holder, blocked: bool) -> Result<Changed, Refused> {
    check_name(who.name())?;
    let before = access.clone();
    access.block(who, blocked).map_err(Refused::Limit)?;
    Ok(Changed::List.only_if(*access != before))
}

pub(super) fn set_quota(
    access: &mut Access,
    table: TableId,
    bytes: Option<u64>,
    tables: &Tables,
) -> Result<Changed, Refused> {
    tables.by_id(table).ok_or(Refused::NoSuchTable)?;
    if access.quota(table) != bytes {
        access.set_quota(table, bytes).map_err(Refused::Limit)?;
        return Ok(Changed::List);
    }
    Ok(Changed::Nothing)
}

pub(super) fn set_eviction(
    access: &mut Access,
    table: TableId,
    policy: EvictionPolicy,
    tables: &Tables,
) -> Result<Changed, Refused> {
    tables.by_id(table).ok_or(Refused::NoSuchTable)?;
    if access.eviction(table) != policy {
        access.set_eviction(table, policy).map_err(Refused::Limit)?;
        return Ok(Changed::List);
    }
    Ok(Changed::Nothing)
}

pub(crate) fn check_change(change: &AccessChange) -> Result<(), Refused> {
    change.scope.user.as_deref().map_or(Ok(()), check_name)
}

/// Refuses names that no certificate can have, before they reach the journal.
pub(crate) fn check_name(name: &str) -> Result<(), Refused> {
    if name.is_empty() || name.len() > MAX_NAME {
        return Err(Refused::Limit(format!("names of {MAX_NAME} characters")));
    }
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        let why = format!("{name:?} matches no certificate: write the name in lower case");
        return Err(Refused::Invalid(why));
    }
    Ok(())
}

#[cfg(test)]
#[test]
fn a_name_with_a_capital_is_refused_because_it_matches_no_peer() {
    assert!(matches!(check_name("Alice"), Err(Refused::Invalid(_))));
    assert_eq!(check_name("alice"), Ok(()));
}
