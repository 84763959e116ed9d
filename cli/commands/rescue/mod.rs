//! `ramkeep coordinator rescue`: rebuilds the group from one coordinator's directory when the
//! majority is permanently lost.

use std::path::PathBuf;

use clap::Args;
use ramkeep_command_runtime::{CredentialArgs, Failure, Printer};
use ramkeep_coordinator::rescue::lost;
use ramkeep_coordinator::shell::rescue::{NewMember, Prepared, prepare};
use ramkeep_coordinator::state::State;
use ramkeep_rpc::{Address, Identity, Link, PollMode};
use ramkeep_wire::{ClusterId, Party, PeerId, ProtocolVersion};
use serde_json::json;

/// Flags of `coordinator rescue`.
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
        let prepared = prepare(&self.data, listen, &self.with).map_err(Failure::new)?;
        self.check_lost(&prepared).await?;
        let cluster = prepared.rescue.cluster;
        let confirmed = self.confirm.as_deref() == Some(&cluster.to_string());
        let text = text(&prepared, confirmed);
        let report = report(&prepared, confirmed);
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
    async fn check_lost(&self, prepared: &Prepared) -> Result<(), Failure> {
        let identity = self.credentials.identity()?;
        let was = &prepared.rescue.was;
        let mut there = Vec::new();
        for (peer, address) in lost(was, prepared.survivor) {
            if answers(&identity, prepared.rescue.cluster, peer, &address).await {
                there.push(format!("coordinator {} at {address}", peer.0));
            }
        }
        // A group of one may use a rescue to add members.
        if was.members.len() > 1 && 1 + there.len() >= was.majority() {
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

/// Describes a rescue and its losses as text.
fn text(prepared: &Prepared, done: bool) -> String {
    let rescue = &prepared.rescue;
    let group = &rescue.snapshot.group;
    let members = group.members.iter();
    let members: Vec<_> = members.map(|m| format!("{} at {}", m.id, m.address)).collect();
    let others = lost(&rescue.was, prepared.survivor);
    let others: Vec<_> = others.iter().map(|(id, at)| format!("{} at {at}", id.0)).collect();
    let mut lines = vec![
        format!(
            "cluster {}: coordinator {} knows slot {}, {} servers and {} tables",
            rescue.cluster,
            prepared.survivor.0,
            rescue.slot,
            rescue.servers,
            rescue.tables.len()
        ),
        format!("given up for good: coordinators {}", others.join(", ")),
        format!(
            "lost: all that they decided without this coordinator after slot {}: tables made or dropped, servers \
             that joined or were found dead, changes of backups, recoveries. A server that joined since has \
             to join again; if a master dies whose backups changed since, its last writes may be lost",
            rescue.slot
        ),
    ];
    if rescue.taken > 0 {
        lines.push(format!(
            "treated as decided: the last {} slots, which this coordinator had accepted",
            rescue.taken
        ));
    }
    if !rescue.holes.is_empty() {
        let holes: Vec<_> = rescue.holes.iter().map(u64::to_string).collect();
        lines.push(format!("also lost: the commands in slots {}", holes.join(", ")));
    }
    let state = State::from_bytes(&rescue.snapshot.state, ProtocolVersion::NEWEST);
    for doubted in state.iter().flat_map(|state| state.moves().doubted()) {
        lines.push(format!(
            "in doubt: whether move {} gave tablets of server {} to server {}. Keep at least one of the two \
             running until the new group has asked it; otherwise objects of these tablets may be old or lost",
            doubted.id, doubted.from, doubted.to
        ));
    }
    if state.as_ref().is_ok_and(|state| state.moves().searches_after().is_some()) {
        lines.push(
            "keep the servers running: the new group asks them for the moves that this coordinator has missed. If \
             both servers of such a move have stopped, or its target started after this coordinator last followed \
             the leader, objects of its tablets may be old or lost"
                .to_owned(),
        );
    }
    let version = state.map(|state| state.cluster_version());
    if let Some(version) = version.ok().filter(|version| *version < ProtocolVersion::NEWEST) {
        lines.push(format!(
            "the cluster is at version {version}: if `ramkeep upgrade finish` had run, run it again, and start \
             no older binary"
        ));
    }
    lines.push(format!("the group from now on: {}", members.join(", ")));
    if done {
        lines.push(
            "done: start these with their directories, and servers and clients with their addresses; the \
             directories of the others can no longer be used"
                .to_owned(),
        );
    }
    lines.join("\n")
}

/// Describes a rescue as JSON.
fn report(prepared: &Prepared, done: bool) -> serde_json::Value {
    let rescue = &prepared.rescue;
    let lost = lost(&rescue.was, prepared.survivor);
    json!({
        "cluster": rescue.cluster.to_string(),
        "coordinator": prepared.survivor.0,
        "slot": rescue.slot,
        "taken_for_decided": rescue.taken,
        "lost_slots": rescue.holes,
        "servers": rescue.servers,
        "tables": rescue.tables,
        "lost_coordinators": lost.iter().map(|(id, address)| json!({ "id": id.0, "address": address }))
            .collect::<Vec<_>>(),
        "group": rescue.snapshot.group.members.iter()
            .map(|member| json!({ "id": member.id.0, "address": member.address }))
            .collect::<Vec<_>>(),
        "done": done,
    })
}
