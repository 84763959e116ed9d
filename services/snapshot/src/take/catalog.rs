//! A copy of the tablet map and of the rights, which is brought up to date on request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_coordinator_client::{CoordinatorClient, Sequencing};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::{
    Answer, MappedTable, Request, ServerList, TabletOwner, TabletState,
};
use ramkeep_wire::placement::{Placement, SpreadCause};
use ramkeep_wire::{HashSeed, ListVersion, MapVersion, Micros, ServerId, TableId};

use super::cut::{Cut, MasterCut};
use super::error::Obstacle;

/// The id space of the connections to coordinators.
pub(super) const ID_SPACE: u8 = 0;
/// Timeout for a request to the leader, long enough for an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Equal versions mean that no table, tablet, server or right has changed in between.
pub(super) type CatalogVersion = (MapVersion, ListVersion);

/// A cached copy of the coordinators' metadata.
#[derive(Debug)]
pub(super) struct Catalog {
    pub(super) asking: CoordinatorClient<()>,
    identity: Identity,
    version: MapVersion,
    hash_seed: HashSeed,
    tables: Vec<MappedTable>,
    owners: Vec<TabletOwner>,
    list: ServerList,
    together: BTreeSet<String>,
    spread: BTreeSet<TableId>,
    /// The map for whose tables these two were asked. They are hints, so they need not be of the instant.
    placed_at: Option<MapVersion>,
}

impl Catalog {
    pub(super) fn new(identity: Identity, coordinators: Vec<String>) -> Self {
        Self {
            asking: CoordinatorClient::new(
                ID_SPACE,
                identity.clone(),
                coordinators,
                Sequencing::AsGiven,
            ),
            identity,
            version: MapVersion::default(),
            hash_seed: HashSeed::default(),
            tables: Vec::new(),
            owners: Vec::new(),
            list: ServerList::default(),
            together: BTreeSet::new(),
            spread: BTreeSet::new(),
            placed_at: None,
        }
    }

    /// Starts a refresh. [`Catalog::poll_refreshed`] reports its outcome.
    pub(super) fn refresh(&mut self, now: Micros) {
        let known = self.version;
        self.ask(now, Request::Map { known });
    }

    fn ask(&mut self, now: Micros, request: Request) {
        let asked = self.asking.ask(now, (), request, Some(now + REQUEST_TIMEOUT));
        asked.expect("one request is under way at a time");
    }

    /// Processes a response. Returns the outcome once the refresh is complete.
    pub(super) fn poll_refreshed(&mut self, now: Micros) -> Option<Result<(), Obstacle>> {
        let answer = match self.asking.poll_answered()?.outcome {
            Ok(response) => response.answer,
            Err(error) => return Some(Err(Obstacle::Coordinators(error.to_string()))),
        };
        match answer {
            Answer::Map(page) => {
                let more = page.as_ref().is_some_and(|page| page.more);
                if let Some(mut page) = page {
                    self.version = page.version;
                    self.hash_seed = page.hash_seed;
                    self.owners = std::mem::take(&mut page.owners);
                    page.apply_to(&mut self.tables);
                }
                let known = self.list.version;
                match more {
                    true => self.refresh(now),
                    false => self.ask(now, Request::Servers { known }),
                }
                None
            }
            Answer::Servers(list) => {
                if let Some(list) = list {
                    let names = list.servers.iter();
                    self.identity
                        .set_known_servers(names.map(|entry| (entry.server, entry.name.clone())));
                    self.list = list;
                }
                self.ask(now, Request::Indexes);
                None
            }
            Answer::Indexes(indexes) => {
                self.list.indexes = indexes;
                if self.placed_at == Some(self.version) {
                    return Some(Ok(()));
                }
                self.ask(now, Request::Together);
                None
            }
            Answer::Together(names) => {
                self.together = names.into_iter().collect();
                self.ask(now, Request::Placements);
                None
            }
            Answer::Placements(placements) => {
                let requested = |(table, placement)| match placement {
                    Placement::Spreading(SpreadCause::Requested)
                    | Placement::Spread(SpreadCause::Requested) => Some(table),
                    _ => None,
                };
                self.spread = placements.into_iter().filter_map(requested).collect();
                self.placed_at = Some(self.version);
                Some(Ok(()))
            }
            Answer::Refused(why) => {
                let why = format!("the coordinators refuse: {why}");
                Some(Err(Obstacle::Coordinators(why)))
            }
            _ => {
                let why = "the coordinators' answer does not fit the request";
                Some(Err(Obstacle::Coordinators(why.into())))
            }
        }
    }

    pub(super) fn version(&self) -> CatalogVersion {
        (self.version, self.list.version)
    }

    /// The owners of all tablets with their addresses, if all tablets are served.
    pub(super) fn owners(&self) -> Result<BTreeMap<ServerId, Vec<String>>, Obstacle> {
        let mut owners = BTreeMap::new();
        for table in &self.tables {
            for tablet in &table.tablets {
                if tablet.state != TabletState::Normal {
                    let table = table.name.clone();
                    let state = tablet.state;
                    return Err(Obstacle::NotServed { table, state });
                }
                owners.entry(tablet.owner).or_insert_with(|| {
                    let owner = self.owners.iter().find(|owner| owner.server == tablet.owner);
                    owner.map_or_else(Vec::new, |owner| owner.addresses.clone())
                });
            }
        }
        Ok(owners)
    }

    pub(super) fn cut(&self, masters: Vec<MasterCut>) -> Cut {
        Cut {
            cluster: self.identity.cluster(),
            hash_seed: self.hash_seed,
            tables: self.tables.clone(),
            access: self.list.access.clone(),
            indexes: self.list.indexes.clone(),
            together: self.together.clone(),
            spread: self.spread.clone(),
            masters,
        }
    }
}
