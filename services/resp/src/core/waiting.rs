//! How a front waits for a change of an object.

use std::time::Duration;

use ramkeep_client::Object;
use ramkeep_client::internal::EncodedOperation;
use ramkeep_wire::access::Rights;
use ramkeep_wire::data::KeyWait;

use super::tables::object_of;
use super::{CommandFault, Databases, FrontHost, User};
use crate::data::DbKey;

/// Backoff after a failed wait.
const BACKOFF: Duration = Duration::from_millis(100);

/// Waits for a key to change, and returns its object. It can also return although the key is unchanged.
pub(super) async fn wait_for_change<H: FrontHost>(
    databases: &Databases<H>,
    db_key: &DbKey,
    wait: KeyWait,
) -> Result<Option<Object>, CommandFault> {
    let (db, key) = db_key;
    let table = databases.open(&User::Trusted, *db, Rights::READ).await;
    let answer = async {
        let table = table?;
        let wait = EncodedOperation::wait(table.id, key.clone(), wait);
        Ok(object_of(databases.host.run_wait(&table.handle, &wait).await)?)
    };
    let answer = answer.await;
    if answer == Err(ramkeep_client::Error::TableNotFound.into()) {
        databases.invalidate();
    } else if answer.is_err() {
        databases.host.sleep(BACKOFF).await;
    }
    answer
}
