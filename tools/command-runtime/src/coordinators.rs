//! Sends a command's requests to the coordinators.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_coordinator_client::shell::Coordinators as Group;
use ramkeep_rpc::{Address, Identity};
use ramkeep_wire::coordinator::{
    Answer, ClusterStatus, Domain, LossRecord, MappedTable, PowerLoss, Refused, Request, Response,
};
use ramkeep_wire::copies::{CopyCount, Redundancy};
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::moves::MovesReport;
use ramkeep_wire::placement::Placement;
use ramkeep_wire::{ListVersion, MapVersion, ProtocolVersion, ServerId, TableId};

use crate::connect::{ConnectArgs, LEADER_SEARCH_TIMEOUT, find_leader, parse};
use crate::failure::{Failure, FailureKind};

/// The coordinators of a cluster.
#[derive(Debug)]
pub struct CoordinatorClient {
    group: Group,
    addresses: Vec<Address>,
    identity: Identity,
    deadline: Duration,
}

/// What a power failure has cut off.
#[derive(Debug, Default)]
pub struct PowerLosses {
    pub losses: Vec<PowerLoss>,
    /// The cluster version at which the directories were opened, if its commits did not wait for the disks.
    pub opened: Option<ProtocolVersion>,
}

impl CoordinatorClient {
    /// A client for the coordinators at these addresses.
    pub fn new(addresses: &[String], identity: Identity) -> Result<Self, Failure> {
        let addresses = parse(addresses)?;
        Ok(Self {
            group: Group::new(&addresses, identity.clone()),
            addresses,
            identity,
            deadline: LEADER_SEARCH_TIMEOUT,
        })
    }

    /// A client for the coordinators that a command's flags name.
    pub fn of(args: &ConnectArgs) -> Result<Self, Failure> {
        Ok(Self {
            deadline: args.deadline,
            ..Self::new(&args.addresses(), args.credentials.identity()?)?
        })
    }

    /// Sets how long each further request may take.
    pub fn set_deadline(&mut self, deadline: Duration) {
        self.deadline = deadline;
    }

    /// The cluster version, as of the leader's last answer.
    pub fn cluster_version(&self) -> ProtocolVersion {
        self.group.cluster_version()
    }

    /// Whether requests have found another cluster in the place of the one that answered first.
    pub fn is_replaced(&self) -> bool {
        self.group.is_replaced()
    }

    /// The cluster's status, from the leader.
    pub async fn status(&self) -> Result<Box<ClusterStatus>, Failure> {
        match self.ask(&Request::Status).await?.answer {
            Answer::Status(status) => Ok(status),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The version of the leader's server list. The list itself is sent only if `known` is stale.
    pub async fn list_version(&self, known: ListVersion) -> Result<ListVersion, Failure> {
        match self.ask(&Request::Servers { known }).await?.answer {
            Answer::Servers(list) => Ok(list.map_or(known, |list| list.version)),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The logs that wait only for the acceptance of what a power failure cut off.
    pub async fn power_losses(&self, status: &ClusterStatus) -> Result<PowerLosses, Failure> {
        if status.recoveries.is_empty() {
            return Ok(PowerLosses::default());
        }
        match self.ask(&Request::PowerLosses).await?.answer {
            Answer::PowerLosses(losses) => Ok(PowerLosses { losses, opened: None }),
            Answer::PowerLossesMayTear { losses, opened } => {
                Ok(PowerLosses { losses, opened: Some(opened) })
            }
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The tables and the kind of each accepted loss. A cluster below version 20 knows no tables.
    pub async fn loss_records(&self, status: &ClusterStatus) -> Result<Vec<LossRecord>, Failure> {
        if status.losses.is_empty() || self.cluster_version() < ProtocolVersion::V20 {
            return Ok(status.losses.iter().map(LossRecord::from).collect());
        }
        match self.ask(&Request::LossRecords).await?.answer {
            Answer::LossRecords(records) => Ok(records),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The data directories of crashed backups that no live server has brought back. A cluster below version 20
    /// knows none.
    pub async fn absent_directories(&self) -> Result<Vec<(ServerId, String)>, Failure> {
        if self.cluster_version() < ProtocolVersion::V20 {
            return Ok(Vec::new());
        }
        match self.ask(&Request::Directories).await?.answer {
            Answer::Directories(directories) => Ok(directories),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The failure domains of the live servers.
    pub async fn domains(&self) -> Result<Vec<(ServerId, Domain)>, Failure> {
        match self.ask(&Request::Domains).await?.answer {
            Answer::Domains(domains) => Ok(domains),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The replica counts of each master.
    pub async fn copies(&self) -> Result<Vec<(ServerId, CopyCount)>, Failure> {
        match self.ask(&Request::Copies).await?.answer {
            Answer::Copies(copies) => Ok(copies),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// How many backups the writes reach.
    pub async fn redundancy(&self) -> Result<Redundancy, Failure> {
        match self.ask(&Request::Redundancy).await?.answer {
            Answer::Redundancy(redundancy) => Ok(redundancy),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The names of the tables that lie together on one master.
    pub async fn tables_together(&self) -> Result<Vec<String>, Failure> {
        match self.ask(&Request::Together).await?.answer {
            Answer::Together(names) => Ok(names),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The placements of tables. A table without one was spread from its creation.
    pub async fn placements(&self) -> Result<BTreeMap<TableId, Placement>, Failure> {
        match self.ask(&Request::Placements).await?.answer {
            Answer::Placements(placements) => Ok(placements.into_iter().collect()),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// All indexes.
    pub async fn indexes(&self) -> Result<Indexes, Failure> {
        match self.ask(&Request::Indexes).await?.answer {
            Answer::Indexes(all) => Ok(all),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// The report on tablet moves.
    pub async fn moves(&self) -> Result<MovesReport, Failure> {
        match self.ask(&Request::Moves).await?.answer {
            Answer::Moves(report) => Ok(report),
            other => Err(Failure::unexpected(&other)),
        }
    }

    /// All tables by id, from all pages of the tablet map.
    pub async fn tables(&self) -> Result<Vec<MappedTable>, Failure> {
        let mut tables = Vec::new();
        self.update_tables(&mut MapVersion(0), &mut tables).await?;
        Ok(tables)
    }

    /// Applies the changes of the tablet map to `tables`, a copy of its version `known`.
    pub async fn update_tables(
        &self,
        known: &mut MapVersion,
        tables: &mut Vec<MappedTable>,
    ) -> Result<(), Failure> {
        let mut more = true;
        while more {
            match self.ask(&Request::Map { known: *known }).await?.answer {
                Answer::Map(Some(page)) if page.version > *known => {
                    *known = page.version;
                    more = page.more;
                    page.apply_to(tables);
                }
                Answer::Map(None) => break,
                other => return Err(Failure::unexpected(&other)),
            }
        }
        Ok(())
    }

    /// Returns the leader's answer, which may be a refusal.
    pub async fn answer(&self, request: &Request) -> Result<Response, Failure> {
        let ask = |time| async move {
            let answered = self.group.call_within(request, time).await;
            answered.map_err(|error| error.why().to_owned())
        };
        Ok(find_leader(&self.addresses, &self.identity, self.deadline, ask).await?)
    }

    /// Returns the leader's answer, waiting through an election. A refusal becomes a failure.
    pub async fn ask(&self, request: &Request) -> Result<Response, Failure> {
        let response = self.answer(request).await?;
        match response.answer {
            Answer::Refused(why) => Err(refusal(&why)),
            _ => Ok(response),
        }
    }
}

/// The failure for a refused request.
pub fn refusal(why: &Refused) -> Failure {
    let kind = match why {
        Refused::Denied { .. } | Refused::Role(_) => FailureKind::Denied,
        Refused::NoSuchTable => FailureKind::NoTable,
        Refused::Limit(_) => FailureKind::Limit,
        _ => FailureKind::Other,
    };
    kind.with_message(format_args!("the coordinator refuses: {why}"))
}

/// The cluster's status, or `None` if no leader answers within a short timeout.
pub async fn status(args: &ConnectArgs) -> Option<Box<ClusterStatus>> {
    let asked =
        CoordinatorClient::new(&args.addresses(), args.credentials.identity().ok()?).ok()?;
    asked.status().await.ok()
}
