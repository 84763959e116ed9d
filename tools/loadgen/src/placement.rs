//! Finds out on how many masters the table lies, and spreads it for `--spread`.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_client::{Client, Error};
use ramkeep_command_runtime::Printer;
use ramkeep_wire::coordinator::{ServerState, TabletState};

use crate::clock::now;

/// How often the tablet map is read while the table spreads.
const MAP_INTERVAL: Duration = Duration::from_millis(50);

/// The number of masters that serve a part of the table.
pub(crate) async fn masters_of(client: &Client, name: &str) -> Result<usize, Error> {
    let map = client.tablet_map().await?;
    let tablets = map.iter().filter(|table| table.name == name).flat_map(|table| &table.tablets);
    let served = tablets.filter(|tablet| tablet.state == TabletState::Normal);
    Ok(BTreeSet::from_iter(served.map(|tablet| tablet.owner)).len())
}

/// Spreads the table, and waits until every master has a part, so that the run measures no moves.
/// After `deadline` it only warns, because balancing may have reasons to leave a master out.
pub(crate) async fn spread(
    client: &Client,
    name: &str,
    deadline: Duration,
    output: Printer,
) -> Result<(), Error> {
    client.keep_together(name, false).await?;
    // A user without the right to the status can still measure.
    let servers = client.status().await.map(|status| status.servers).unwrap_or_default();
    let entries = servers.iter().map(|server| &server.entry);
    let all = entries.filter(|entry| entry.roles.master && entry.state == ServerState::Up).count();
    let end = now().saturating_add(deadline);
    let mut masters = masters_of(client, name).await?;
    while masters < all && now() < end {
        tokio::time::sleep(MAP_INTERVAL).await;
        masters = masters_of(client, name).await?;
    }
    if masters < all {
        let text = format!(
            "table {name} lies on only {masters} of {all} masters; use a new --table, or raise --deadline"
        );
        output.warn("not_spread", &text);
    }
    Ok(())
}
