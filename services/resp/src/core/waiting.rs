//! How a front waits for a change of an object.

use std::time::Duration;

use ramkeep_client::Object;
use ramkeep_client::internal::EncodedOperation;
use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::access::Rights;
use ramkeep_wire::data::KeyWait;

use super::tables::object_of;
use super::{CommandFault, Databases, FrontHost, User};
use crate::data::DbKey;

/// Backoff after a failed wait, and the polling interval if the masters do not support waits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for a key to change, and returns its object. Spurious wakeups are possible.
pub(super) async fn wait_for_change<H: FrontHost>(
    databases: &Databases<H>,
    db_key: &DbKey,
    wait: KeyWait,
) -> Result<Option<Object>, CommandFault> {
    let (db, key) = db_key;
    let table = databases.open(&User::Trusted, *db, Rights::READ).await;
    let answer = async {
        let table = table?;
        if databases.host.cluster_version() >= ProtocolVersion::V14 {
            let wait = EncodedOperation::wait(table.id, key.clone(), wait);
            return Ok(object_of(databases.host.run_wait(&table.handle, &wait).await)?);
        }
        databases.host.sleep(POLL_INTERVAL).await;
        let mut object = Box::pin(table.read(key)).await?;
        // The caller of a queued wait reads the value as a list of rival fronts.
        if let Some(object) = object.as_mut().filter(|_| wait.queued_since.is_some()) {
            object.value.clear();
        }
        Ok(object)
    };
    let answer = answer.await;
    if answer == Err(ramkeep_client::Error::TableNotFound.into()) {
        databases.invalidate();
    } else if answer.is_err() {
        databases.host.sleep(POLL_INTERVAL).await;
    }
    answer
}
