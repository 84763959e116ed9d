//! The definitions of sorted indexes. Masters get them with the server list.

use ramkeep_wire::TableId;
use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::indexes::{Indexes, SortedBy, check_index};

use super::access::check_admin;
use super::{Changed, Tables};
use crate::command::Principal;

/// Creates an index, or drops it if `sorted_by` is `None`.
pub(super) fn set(
    indexes: &mut Indexes,
    table: TableId,
    name: &str,
    sorted_by: Option<&SortedBy>,
    by: &Principal,
    access: &Access,
    tables: &Tables,
) -> Result<Changed, Refused> {
    check_index(name, sorted_by).map_err(Refused::Index)?;
    tables.by_id(table).ok_or(Refused::NoSuchTable)?;
    let known = indexes.get(table, name);
    // As with a table, a program may make sure at each start that its index exists.
    if known.is_some() && known.map(SortedBy::flat) == sorted_by.map(SortedBy::flat) {
        return Ok(Changed::Nothing);
    }
    check_admin(access, by, Some(table), "make or drop indexes there")?;
    match (known, sorted_by) {
        (None, None) => return Err(Refused::NoSuchIndex),
        (Some(_), Some(_)) => {
            let why = format!("index {name} exists with another definition; drop it first");
            return Err(Refused::Index(why));
        }
        (Some(_), None) => {
            _ = indexes.retain(|of, index| (of, index) != (table, name));
        }
        (None, Some(new)) => {
            indexes.add(table, name, new.clone()).map_err(Refused::Limit)?;
        }
    }
    Ok(Changed::List)
}
