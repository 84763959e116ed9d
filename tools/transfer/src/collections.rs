//! Reaches the collections of Redis clients without a running front.

use ramkeep_client::{Client, Error};
use ramkeep_resp::core::collections::TableCollections;
use ramkeep_resp::data::CollectionDamage;
use ramkeep_resp::shell::{ClientHost, Front, FrontSettings};
use ramkeep_wire::plural;

/// The collections of a table of the cluster.
pub type Collections = TableCollections<ClientHost>;

/// Maximum number of a list's gaps that a message names.
const GAPS_SHOWN: usize = 8;

pub async fn open_collections(client: &Client, table: &str) -> Result<Collections, Error> {
    let front = Front::new(client.clone(), FrontSettings::default());
    TableCollections::open(&front.core.host, table).await
}

/// Describes what is left of a damaged collection.
pub fn damage_text(damage: &CollectionDamage) -> String {
    let mut text = format!(
        "it had {}; {} readable, and {} gone",
        plural::count(damage.elements, "element"),
        plural::count_with(damage.kept, "is", "are"),
        plural::count_with(damage.lost(), "is", "are")
    );
    if damage.uncertain > 0 {
        text += &format!("; {} may be of another time", damage.uncertain);
    }
    if !damage.gaps.is_empty() {
        let shown = damage.gaps.iter().take(GAPS_SHOWN);
        let gaps = Vec::from_iter(shown.map(|gap| format!("{} to {}", gap.start, gap.end - 1)));
        text += &format!("; the damage is at the indexes {}", gaps.join(", "));
    }
    if damage.gaps.len() > GAPS_SHOWN {
        text += &format!(" and in {} more places", damage.gaps.len() - GAPS_SHOWN);
    }
    text
}
