//! The clients of fronts.
//!
//! They act on the beats of one true clock, and often choose the same job for a beat. So clients of different
//! fronts meet on the same keys, although each sends few commands.

mod connection;
pub mod fields;
pub mod intents;
mod last;
mod loading;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_resp::core::{FrontCore, FrontHost, table_name};
use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::eviction::EvictionPolicy;

use self::connection::RedisConnection;
use self::intents::{
    ACCOUNTS, ALBUM_DB, ALBUMS, BALLAST, BALLAST_DB, BankTransfer, COUNTERS, Intent, MAX_ALBUM,
    SMALL_NODE, Section,
};
pub use self::last::audit;
use self::loading::AlbumLoader;
use crate::check::redis::SharedRedisHistory;
use crate::node::SimHost;
use crate::rng::Rng;

/// The time between two beats, in microseconds.
pub const BEAT: u64 = 40_000;
/// The keys of ballast in a run with eviction. About a third of them fit.
const CACHED_KEYS: u64 = 30;

/// How a run takes the memory away from its fronts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Squeeze {
    /// Low quotas come and go.
    Quotas,
    /// Ballast fills the masters.
    Ballast,
    /// Albums and ballast have low quotas, and are evicted.
    Eviction,
}

/// What all clients of a run have in common.
#[derive(Debug)]
pub struct RedisPlan {
    /// The stream that chooses the job of each beat.
    pub beats: Rng,
    /// The most beats between two jobs of a client.
    pub max_idle_beats: u64,
    /// How the run takes memory away from its fronts, if it does.
    pub squeeze: Option<Squeeze>,
    /// Whether further clients wait for changes.
    pub has_waits: bool,
    /// No further job begins.
    pub is_over: Cell<bool>,
}

/// A client that works until its plan is over.
pub async fn work(
    front: Rc<FrontCore<SimHost>>,
    history: SharedRedisHistory,
    plan: Rc<RedisPlan>,
    rng: Rng,
) {
    let connection = RedisConnection::new(front, history);
    let mut client = RedisClient { connection, rng };
    loop {
        let host = &client.connection.front.host;
        let now = host.true_time().0;
        let beat = now / BEAT + 1 + client.rng.below(0..plan.max_idle_beats);
        let pause = Duration::from_micros(beat * BEAT - now) + client.rng.micros(0..1_500);
        host.sleep(pause).await;
        if plan.is_over.get() {
            return;
        }
        let choice = match client.rng.percent(70) {
            true => plan.beats.fork(beat),
            false => Rng::new(client.rng.bits()),
        };
        client.job(choice, plan.squeeze).await;
    }
}

struct RedisClient {
    connection: RedisConnection,
    rng: Rng,
}

impl RedisClient {
    /// `choice` says what the job is about, and the client's own stream what it does there.
    async fn job(&mut self, mut choice: Rng, squeeze: Option<Squeeze>) {
        match (choice.below(0..22), squeeze) {
            (0..5, _) => self.use_queues().await,
            (5..8, _) => self.use_bank().await,
            (8..10, _) => {
                let among = *choice.choose(&[3, COUNTERS]);
                self.use_counter(choice.below(0..among)).await;
            }
            (10..12, _) => self.use_pair().await,
            (12, Some(Squeeze::Quotas)) => self.set_quota().await,
            (12, Some(Squeeze::Ballast)) => self.use_ballast().await,
            (12 | 13, Some(Squeeze::Eviction)) => self.use_cache().await,
            (20, _) => self.use_marks().await,
            (21, _) if squeeze.is_some() || choice.percent(50) => self.use_long_values().await,
            // An export or a load may fail under faults. What it leaves is checked by those who read it.
            (13.., _) if self.rng.percent(4) => drop(self.export_and_load().await),
            _ => self.use_album(choice.below(0..ALBUMS)).await,
        }
    }

    async fn use_queues(&mut self) {
        let rng = &mut self.rng;
        if rng.percent(20) {
            self.connection.send(Intent::Look(Section::Queues)).await;
            return;
        }
        let count = *rng.choose(&[1, 1, 2, 6]);
        let draw = |_| match rng.below(0..10) {
            0..4 => Intent::Push(rng.below(1..8)),
            4..7 => Intent::Pop(0, rng.below(1..8)),
            7 => Intent::Pop(1, rng.below(1..3)),
            _ => Intent::Move,
        };
        let intents = Vec::from_iter((0..count).map(draw));
        self.connection.pipeline(&intents).await;
    }

    async fn use_bank(&mut self) {
        let intent = match self.rng.percent(25) {
            true => Intent::Look(Section::Bank),
            false => Intent::Transfer(BankTransfer {
                from: self.rng.below(0..ACCOUNTS),
                to: self.rng.below(0..ACCOUNTS),
                amount: self.rng.below(1..1_000) as i64,
                is_script: self.rng.percent(30),
            }),
        };
        self.connection.send(intent).await;
    }

    async fn use_counter(&mut self, counter: u64) {
        if self.rng.percent(40) {
            self.connection.swap(counter).await;
            return;
        }
        let mut intents = vec![Intent::Add(counter)];
        for _ in 0..*self.rng.choose(&[0, 0, 1, 5]) {
            let other = self.rng.below(0..COUNTERS);
            let all = [Intent::Add(counter), Intent::Add(other), Intent::Count(counter)];
            intents.push(*self.rng.choose(&all));
        }
        self.connection.pipeline(&intents).await;
    }

    /// Writers set the first side first, and readers read it last.
    async fn use_pair(&mut self) {
        let intents = match self.rng.percent(40) {
            true => [Intent::SetSide(0), Intent::SetSide(1)],
            false => [Intent::GetSide(1), Intent::GetSide(0)],
        };
        for _ in 0..4 {
            let repeats = *self.rng.choose(&[1, 1, 2]);
            self.connection.pipeline(&intents.repeat(repeats)).await;
        }
    }

    async fn use_album(&mut self, album: u64) {
        let rng = &mut self.rng;
        let intent = match rng.below(0..40) {
            0..13 => Intent::Fill(album, rng.below(1..MAX_ALBUM + 1)),
            13..20 => Intent::Shrink(album, rng.below(1..MAX_ALBUM)),
            20..24 => Intent::Remove(album),
            24..26 => Intent::Expire(album, rng.below(1..1_500)),
            26..28 => Intent::Rename(album),
            28 => Intent::Copy(album),
            29 if rng.percent(30) => Intent::Flush,
            _ => Intent::Look(Section::Album(album)),
        };
        self.connection.send(intent).await;
    }

    async fn export_and_load(&mut self) -> Result<(), Error> {
        let host = &self.connection.front.host;
        host.log(format_args!("exports the albums"));
        let loader = AlbumLoader::open(host, self.connection.history.clone()).await?;
        let exported = loader.export().await?;
        if self.rng.percent(50) {
            self.connection.send(Intent::Flush).await;
        }
        host.sleep(self.rng.micros(0..200_000)).await;
        host.log(format_args!("loads the albums"));
        for objects in exported {
            loader.load(objects).await?;
        }
        Ok(())
    }

    async fn set_quota(&mut self) {
        let host = &self.connection.front.host;
        let name = table_name(self.rng.below(0..2) as u8);
        let bytes = *self.rng.choose(&[None, None, Some(1), Some(2_000)]);
        if let Ok((table, _)) = host.open_table(&name, false).await {
            // No check depends on whether the quota is in force.
            let _ = host.ask(Request::SetQuota { table, bytes }).await;
        }
    }

    async fn use_ballast(&mut self) {
        let intent = match self.rng.percent(75) {
            true => Intent::Burden,
            false => Intent::Relieve,
        };
        for _ in 0..16 {
            let key = self.rng.below(0..BALLAST);
            self.connection.send(intent(key)).await;
        }
    }

    async fn use_marks(&mut self) {
        let intent = *self.rng.choose(&[Intent::Mark, Intent::Look(Section::Marks)]);
        self.connection.send(intent).await;
    }

    async fn use_long_values(&mut self) {
        let has_pieces = self.connection.front.host.node_bytes() == SMALL_NODE;
        let intent = match has_pieces && self.rng.percent(50) {
            true => *self.rng.choose(&[Intent::SetLong, Intent::PatchLong, Intent::SetLongField]),
            false => Intent::Look(Section::LongValues),
        };
        self.connection.send(intent).await;
    }

    async fn use_cache(&mut self) {
        if self.rng.percent(30) {
            // No check depends on whether the policy is in force.
            let _ = self.begin_eviction().await;
        }
        for _ in 0..8 {
            let key = self.rng.below(0..CACHED_KEYS);
            let intent = if self.rng.percent(30) { Intent::Burden } else { Intent::Weigh };
            self.connection.send(intent(key)).await;
        }
    }

    async fn begin_eviction(&self) -> Result<(), Error> {
        let front = &self.connection.front;
        let policy = EvictionPolicy::All;
        let mut access = Access::default();
        for (db, bytes) in [(ALBUM_DB, 6_000), (BALLAST_DB, 12_000)] {
            let (table, _) = front.host.open_table(&table_name(db), true).await?;
            front.host.ask(Request::SetEviction { table, policy }).await?;
            front.host.ask(Request::SetQuota { table, bytes: Some(bytes) }).await?;
            access.set_eviction(table, policy).expect("two policies fit");
        }
        front.databases.follow(access);
        Ok(())
    }
}
