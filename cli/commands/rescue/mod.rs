//! `ramkeep coordinator rescue`: rebuilds the group from one coordinator's directory and the
//! servers' mirrors, when the majority is permanently lost.
//!
//! A rescue can lose decisions, so the operator runs it twice. The first run asks the servers, prints
//! what would be lost, and fails. The second, with `--confirm`, asks again and writes the new group's
//! directories. `ramkeep_coordinator::rescue` explains how the state is chosen.

mod asking;
mod report;

use std::path::PathBuf;

use clap::Args;
use ramkeep_command_runtime::{CredentialArgs, Failure, Printer};
use ramkeep_coordinator::rescue::lost;
use ramkeep_coordinator::shell::rescue::{NewMember, Survivor};
use ramkeep_rpc::{Address, Identity, Link, PollMode};
use ramkeep_wire::{ClusterId, Party, PeerId};

#[derive(Clone, Debug, Args)]
pub(crate) struct RescueArgs {
    /// Directory of the surviving coordinator; stop its process first
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The new address of the surviving coordinator, if it changes
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<Address>,
    /// Further coordinators of the new group (none, 2 or 4), as ID=ADDRESS=DIR,...: the directories
    /// are made here, and may be moved to their machines before they are started
    #[arg(long = "with", value_name = "LIST", value_delimiter = ',', value_parser = new_member)]
    with: Vec<NewMember>,
    /// Further servers to ask for the decisions that they have kept, as host:port,...: those at
    /// addresses that neither this coordinator nor another server knows
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    ask: Vec<Address>,
    /// Addresses not to ask, as host:port,...: what only these servers know is given up
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    skip: Vec<Address>,
    /// Carry out the rescue and accept the listed losses. Takes the cluster's id, which `rescue`
    /// prints without this flag
    #[arg(long, value_name = "CLUSTER")]
    confirm: Option<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

fn new_member(text: &str) -> Result<NewMember, String> {
    let mut parts = text.splitn(3, '=');
    let (Some(id), Some(address), Some(directory)) = (parts.next(), parts.next(), parts.next())
    else {
        return Err("expected ID=ADDRESS=DIR".into());
    };
    let id: u32 = id.parse().map_err(|_| format!("`{id}` is not a number"))?;
    if id == 0 || directory.is_empty() {
        return Err("coordinators are numbered from 1, and each has a directory".into());
    }
    let address: Address = address.parse().map_err(|error| format!("{error}"))?;
    Ok(NewMember { peer: PeerId(id), address: address.to_string(), directory: directory.into() })
}

impl RescueArgs {
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let listen = self.listen.as_ref().map(Address::to_string);
        let mut survivor = Survivor::open(&self.data).map_err(Failure::new)?;
        let cluster = survivor.survey.cluster();
        // A server talks only to a peer that names its cluster.
        let identity = self.credentials.identity()?.with_cluster(cluster);
        asking::ask_all(&mut survivor.survey, &identity, &self.ask, &self.skip).await?;
        // After the servers, because their mirrors may name newer members of the group.
        self.check_lost(&survivor).await?;
        let prepared = survivor.prepare(listen, &self.with).map_err(Failure::new)?;
        let confirmed = self.confirm.as_deref() == Some(&cluster.to_string());
        let text = report::text(&prepared, confirmed);
        let report = report::json(&prepared, confirmed);
        if confirmed {
            prepared.carry_out().map_err(Failure::new)?;
            return Ok(output.line(text, &report)?);
        }
        output.line(text, &report)?;
        Err(Failure::usage(match &self.confirm {
            None => format!("nothing was changed; to carry out this rescue: --confirm {cluster}"),
            Some(other) => format!(
                "nothing was changed: --confirm {other} is another cluster, this one is {cluster}"
            ),
        }))
    }

    /// Refuses the rescue if enough coordinators answer to form a majority.
    async fn check_lost(&self, survivor: &Survivor) -> Result<(), Failure> {
        let identity = self.credentials.identity()?;
        let was = survivor.survey.group();
        let mut there = Vec::new();
        for (peer, address) in lost(was, survivor.peer()) {
            if answers(&identity, survivor.survey.cluster(), peer, &address).await {
                there.push(format!("coordinator {} at {address}", peer.0));
            }
        }
        // The servers may know of a later group, in which another has replaced this coordinator.
        let own = usize::from(was.member(paxos::PeerId(survivor.peer().0)).is_some());
        // A group of one may use a rescue to add members.
        if !there.is_empty() && own + there.len() >= was.majority() {
            return Err(Failure::new(format_args!(
                "{} answers, which with this coordinator is a majority: start this coordinator normally. Nothing was \
                 changed",
                there.join(", ")
            )));
        }
        Ok(())
    }
}

/// Whether a coordinator of this cluster responds. One with an empty directory has no cluster id.
async fn answers(identity: &Identity, cluster: ClusterId, peer: PeerId, address: &str) -> bool {
    let Ok(address) = address.parse() else {
        return false;
    };
    let to = Party::coordinator(peer);
    let link = Link::connect(&address, identity, to, PollMode::Never).await;
    link.is_ok_and(|link| link.cluster() == cluster)
}
