//! Most coordinators are lost for good, and the last one goes on.

use paxos::{Record, Stored};
use ramkeep_coordinator::journal::JournalOwner;
use ramkeep_coordinator::rescue::{self, Rescue, RescueError, RescueMember, Survey};
use ramkeep_coordinator::shell::files::{self, Files, FilesError};
use ramkeep_coordinator::shell::rescue::{NewMember, Survivor};
use ramkeep_wire::coordinator::{Answer, Enlist, Refused, Request};
use ramkeep_wire::{Ballot, PeerId, ServerId, postcards};

use super::recovery::cast;
use super::world::*;

fn seat(world: &World, peer: u32) -> RescueMember {
    RescueMember {
        owner: JournalOwner { peer: PeerId(peer), incarnation: world.machines[&peer].incarnation },
        address: address(peer),
    }
}

/// A rescue that no server answers.
fn rescue(seats: &[RescueMember], stored: Stored) -> Result<Rescue, RescueError> {
    rescue::rescue(seats, &Survey::new(seats[0].owner, stored)?)
}

/// A group that made a table, whose leader and another are lost; the last one, and their last
/// ballot.
fn last_of_three() -> (World, u32, Ballot) {
    let mut world = World::group();
    for nonce in 1..=3 {
        world.up(nonce);
    }
    let survivor = world.others()[0];
    let made = world.ask(create("kept", None));
    world.run(100);
    let leader = world.leader();
    let take = world.obey(leader, is_take);
    assert!(!take.is_empty());
    world.run(100);
    assert!(matches!(world.given(made), Some(Answer::Table(_))));
    let ballot = world.core(leader).ballot();
    for peer in 1..=3 {
        world.stop(peer);
    }
    world.start(survivor);
    world.run(SETTLED);
    assert_eq!(world.find_leader(), None, "one of three");
    world.stop(survivor);
    (world, survivor, ballot)
}

fn put(world: &mut World, peer: u32, rescued: &Rescue) {
    world.machine(peer).disk =
        Stored { snapshot: Some(rescued.snapshot.clone()), records: rescued.records.clone() };
}

fn rescued() -> (World, u32, Ballot) {
    let (mut world, survivor, ballot) = last_of_three();
    let mut disk = world.machines[&survivor].disk.clone();
    // What is decided is noted beside other records only: the note may lag behind.
    let notes = |record: &Record| matches!(record, Record::Decided(_));
    disk.records.retain(|record| !notes(record));
    let rescued = rescue(&[seat(&world, survivor)], disk).unwrap();
    put(&mut world, survivor, &rescued);
    world.start(survivor);
    world.run(SETTLED);
    (world, survivor, ballot)
}

#[test]
fn the_new_group_has_the_incarnation_of_a_blank_directory() {
    let (world, survivor, _) = last_of_three();
    let root = tempfile::tempdir().unwrap();
    let directory = |peer: u32| root.path().join(peer.to_string());
    let open = |peer, fresh| Files::open(&directory(peer), PeerId(peer), fresh).unwrap().0;
    let machine = &world.machines[&survivor];
    open(survivor, machine.incarnation).append(&postcards::encode(&machine.disk.records)).unwrap();
    let member =
        |id| NewMember { peer: PeerId(id), address: address(id), directory: directory(id) };
    let prepared = || {
        Survivor::open(&directory(survivor)).unwrap().prepare(None, &[4, 5].map(member)).unwrap()
    };

    let outdated = prepared();
    drop(open(4, [44; 16]));
    assert!(matches!(outdated.carry_out(), Err(FilesError::Foreign { .. })));

    let repeated = prepared();
    let group = repeated.rescue.snapshot.group.clone();
    repeated.carry_out().unwrap();
    for member in group.members {
        let owner = files::owner(&directory(member.id.0)).unwrap().unwrap();
        assert_eq!(owner.incarnation, member.incarnation.0);
    }
}

#[test]
fn one_that_is_rescued_leads_alone_and_nothing_that_it_accepted_is_lost() {
    let (world, survivor, ballot) = rescued();
    assert_eq!(world.find_leader(), Some(survivor));
    assert!(world.core(survivor).ballot() > ballot);
    let state = world.core(survivor).state();
    assert!(state.tables().by_name("kept").is_some());
    assert_eq!(state.servers().iter().count(), 3);
    // A client may know changes that only the lost coordinators had. It gets everything again.
    let page = state.tablet_map(ramkeep_wire::MapVersion(1_000));
    assert_eq!(page.tables.len(), state.tables().count());
    assert!(page.existing.is_some());
}

#[test]
fn a_rescue_keeps_the_cluster_version() {
    let (world, survivor, _) = rescued();
    let version = world.core(survivor).state().cluster_version();
    assert_eq!(version, ramkeep_wire::ProtocolVersion::NEWEST);
}

#[test]
fn those_who_were_lost_can_form_no_quorum_against_it() {
    let (mut world, survivor, old) = rescued();
    let ballot = world.core(survivor).ballot();
    assert!(ballot.round >> 32 > old.round >> 32, "above all that they may reach");
    for peer in (1..=3).filter(|peer| *peer != survivor) {
        world.start(peer);
    }
    world.run(2 * SETTLED);
    assert_eq!(world.find_leader(), Some(survivor));
    for peer in (1..=3).filter(|peer| *peer != survivor) {
        let running = world.machines[&peer].core.as_ref();
        assert!(running.is_none_or(|core| !core.node().is_member()));
    }
}

#[test]
fn a_rescue_may_make_a_whole_group() {
    let (mut world, survivor, _) = last_of_three();
    let lost: Vec<u32> = (1..=3).filter(|peer| *peer != survivor).collect();
    for peer in &lost {
        world.wipe(*peer);
        // The world gives another disk with the next life.
        world.machine(*peer).incarnation = [200 + *peer as u8; 16];
    }
    let seats: Vec<RescueMember> =
        [survivor].iter().chain(&lost).map(|at| seat(&world, *at)).collect();
    let disk = world.machines[&survivor].disk.clone();
    let rescued = rescue(&seats, disk).unwrap();
    for peer in 1..=3 {
        put(&mut world, peer, &rescued);
        world.start(peer);
    }
    world.run(2 * SETTLED);
    assert!(world.find_leader().is_some());
    assert_eq!(world.status().coordinators.len(), 3);
    assert!(world.state().tables().by_name("kept").is_some());
    world.fail_over();
}

#[test]
fn what_is_no_member_is_not_gone_on_from() {
    let (world, survivor, _) = last_of_three();
    let disk = world.machines[&survivor].disk.clone();
    let mut seat = seat(&world, survivor);
    seat.owner.incarnation = [9; 16];
    assert_eq!(rescue(&[seat.clone()], disk), Err(RescueError::NoMember));
    assert_eq!(rescue(&[seat], Stored::default()), Err(RescueError::Nothing));
}

/// The survivor may not know the last lists and maps that the lost coordinators published.
#[test]
fn servers_and_clients_believe_one_that_is_rescued() {
    let (world, survivor, _) = rescued();
    let state = world.core(survivor).state();
    let versions = [state.list_version().0, state.map_version().0];
    assert!(versions.iter().all(|version| *version > 1 << 32));
}

/// Masters and clients may hold ids that only the lost coordinators knew.
#[test]
fn a_rescue_reuses_no_id_of_a_table_or_client() {
    let (mut world, survivor, _) = rescued();
    assert!(world.lease(9).client.0 > 1 << 32);
    world.ask(create("new", None));
    world.run(100);
    let new = world.core(survivor).state().tables().by_name("new");
    assert!(new.unwrap().table.table.0 > 1 << 20);
}

/// Rescues a lone coordinator from an earlier state of its disk, which lacks the later decisions.
fn rescue_from(world: &mut World, earlier: Stored) {
    let rescued = rescue(&[seat(world, ALONE)], earlier).unwrap();
    world.stop(ALONE);
    put(world, ALONE, &rescued);
    world.restart();
}

#[test]
fn a_rescue_reuses_no_id_of_a_server() {
    let mut world = World::alone();
    world.enlist(1);
    let earlier = world.machines[&ALONE].disk.clone();
    let unknown = world.enlist(2);
    rescue_from(&mut world, earlier);
    assert!(world.enlist(3) > unknown);
    // The server that only the lost coordinators knew stops, and joins again with its directory.
    assert_eq!(world.beat(unknown), Answer::Refused(Refused::Crashed));
    let again = world.answer(Request::Enlist(Enlist { replaces: Some(unknown), ..enlistment(4) }));
    assert!(matches!(again, Answer::Enlisted { .. }), "{again:?}");
}

/// The number of the last attempt at a master's log.
fn last_attempt(world: &World, master: ServerId) -> Option<u32> {
    let parts = &world.state().recoveries().by_master(master)?.partitions;
    parts.iter().map(|part| part.attempt).max()
}

/// A recovery master would answer an order with the result of another attempt that has its number.
#[test]
fn a_rescue_reuses_no_number_of_a_try() {
    for knows_the_plan in [false, true] {
        let (mut world, [m, ..], _) = cast();
        world.behave(&Behaviour::Goes);
        let mut earlier = world.machines[&ALONE].disk.clone();
        world.kill(m);
        world.until("planned", |world| last_attempt(world, m).is_some());
        let mut known = None;
        if knows_the_plan {
            earlier = world.machines[&ALONE].disk.clone();
            known = last_attempt(&world, m);
            world.behave(&Behaviour::Cannot("a fault".into()));
            world.until("tried again", |world| last_attempt(world, m) > known);
        }
        let lost = last_attempt(&world, m);
        rescue_from(&mut world, earlier);
        world.until("tried again", |world| last_attempt(world, m) > known);
        assert!(last_attempt(&world, m) > lost, "{knows_the_plan}");
        world.behave(&Behaviour::Recovers);
        world.until_recovered(&[m]);
    }
}

planted::caught! {
    ramkeep_coordinator::mutants::RESCUE_REUSES_SERVER_IDS => a_rescue_reuses_no_id_of_a_server,
    ramkeep_coordinator::mutants::RESCUE_REUSES_TRIES => a_rescue_reuses_no_number_of_a_try,
    ramkeep_coordinator::mutants::RESCUE_FORGETS => one_that_is_rescued_leads_alone_and_nothing_that_it_accepted_is_lost,
    ramkeep_coordinator::mutants::RESCUE_KEEPS_GENERATION => those_who_were_lost_can_form_no_quorum_against_it,
    ramkeep_coordinator::mutants::RESCUE_KEEPS_VERSIONS => servers_and_clients_believe_one_that_is_rescued,
}
