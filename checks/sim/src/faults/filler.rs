//! Uses up the frames of a backup on a full file system. Until then, the fault is not felt.

use super::sickness::set_free_frames;
use crate::history::Invocation;
use crate::scenarios::add_scripted_client;
use crate::workload::ClientStep;
use crate::world::World;

/// The numbers of the clients, which no others have.
const CLIENTS: std::ops::Range<u32> = 1_000_001..1_000_005;
/// It gives up after this many objects, because masters with a choice may avoid that backup.
const MAX_OBJECTS: u32 = 80;
const OBJECTS_PER_SEGMENT: u32 = 5;

/// Clients that write new objects while one backup has frames to spare.
#[derive(Debug)]
pub(super) struct Filler {
    victim: usize,
    clients: Vec<usize>,
    written: u32,
}

impl Filler {
    pub(super) fn new(world: &mut World, victim: usize) -> Self {
        set_free_frames(world, victim, 0);
        let clients = CLIENTS.map(|number| add_scripted_client(world, number)).collect();
        Self { victim, clients, written: 0 }
    }

    /// Returns whether there is more to write.
    pub(super) fn step(&mut self, world: &mut World) -> bool {
        let has_room = world.backup(self.victim).is_some_and(|backup| !backup.has_few_frames());
        if !has_room || self.written >= MAX_OBJECTS {
            return false;
        }
        let length = (world.config.settings.segment_size / OBJECTS_PER_SEGMENT) as usize;
        for &client in &self.clients {
            if world.client(client).is_some_and(|it| it.is_idle() && !it.tables().is_empty()) {
                self.written += 1;
                let key = format!("filler{}", self.written);
                let write = Invocation::write(format!("{key:.<length$}"));
                world.instruct_client(client, vec![ClientStep::Key(key.into_bytes(), write)]);
            }
        }
        true
    }
}
