//! The clients that use hashes with expiring fields.
//!
//! # Invariants
//! 1. A field is named by the number of the command that has set it. No command removes it, or shortens its
//!    life. So a field that is gone has expired, and one that is there again has returned.

use std::rc::Rc;
use std::time::Duration;

use ramkeep_resp::core::{FrontCore, FrontHost, User};
use ramkeep_resp::protocol::Request;

use super::RedisPlan;
use super::connection::RedisConnection;
use super::intents::{Intent, request};
use crate::check::redis::{SharedRedisHistory, numbers};
use crate::node::SimHost;
use crate::rng::Rng;

/// The hashes. The second ends with its last field, and the others have a lasting field.
pub const HASHES: u64 = 3;
/// The hash that is watched. Few clients read it, because each read would record an expiry for the `EXEC`.
const WATCHED_HASH: u64 = 2;
pub const LASTING_FIELD: i64 = -1;
/// The milliseconds of a short life. Most end while their client looks.
const SHORT_LIFE: std::ops::Range<u64> = 10..150;
/// The milliseconds of a life that ends while a slow script renews it, and of the life that it then gets.
const ENDING_LIFE: std::ops::Range<u64> = 20..50;
const RENEWED_LIFE: std::ops::Range<u64> = 200..400;
/// The time after which that script begins. The other fronts have added their fields by then.
const RENEWAL_DELAY: Duration = Duration::from_millis(12);
/// The milliseconds of a life that outlasts many faults, but not the error of a front's clock.
const LONG_LIFE: std::ops::Range<u64> = 1_000..50_000;
/// The microseconds between two jobs. All fronts begin them together, so each sees the others' fields end.
const JOB_INTERVAL: u64 = 650_000;
/// The pause between two looks of a job, in microseconds.
const LOOK_PAUSE: std::ops::Range<u64> = 5_000..35_000;
/// The looks of a job.
const LOOKS: usize = 7;

/// What a client does with a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldIntent {
    /// Adds a field that lives for this many milliseconds.
    Add(u64),
    /// Lets the field of this command live for at least this many milliseconds, if it is still there. It is a
    /// slow script, so the field may expire while it runs.
    Renew(usize, u64),
    /// Sets the lasting field.
    Pin,
    /// Reads the names of all fields.
    List,
}

#[must_use]
pub fn hash_key(hash: u64) -> String {
    format!("expiring{hash}")
}

impl FieldIntent {
    pub(super) fn request(self, hash: u64, number: usize) -> Request {
        let key = hash_key(hash);
        request(&match self {
            Self::Add(life) => format!("HSETEX {key} PX {life} FIELDS 1 {number} -"),
            Self::Renew(field, life) => {
                let script = format!("HPEXPIRE {key} {life} GT FIELDS 1 {field}\nPAUSE");
                return vec!["EVAL".into(), script.into(), "0".into()];
            }
            Self::Pin => format!("HSET {key} {LASTING_FIELD} -"),
            Self::List => format!("HKEYS {key}"),
        })
    }
}

/// A client that works until its plan is over.
pub async fn work(
    front: Rc<FrontCore<SimHost>>,
    history: SharedRedisHistory,
    plan: Rc<RedisPlan>,
    rng: Rng,
) {
    let mut client = FieldClient { connection: RedisConnection::new(front.clone(), history), rng };
    loop {
        let now = front.host.true_time().0;
        let round = now / JOB_INTERVAL + 1;
        front.host.sleep(Duration::from_micros(round * JOB_INTERVAL - now)).await;
        if plan.is_over.get() {
            return;
        }
        client.job(round % WATCHED_HASH).await;
    }
}

struct FieldClient {
    connection: RedisConnection,
    rng: Rng,
}

impl FieldClient {
    async fn job(&mut self, hash: u64) -> Option<()> {
        if self.rng.percent(25) {
            return self.watch(WATCHED_HASH).await;
        }
        if hash == 0 && self.rng.percent(30) {
            self.connection.send(Intent::Fields(hash, FieldIntent::Pin)).await;
        }
        let renews = self.rng.percent(35);
        let lives = match renews {
            true => ENDING_LIFE,
            false if self.rng.percent(25) => LONG_LIFE,
            false => SHORT_LIFE,
        };
        let life = self.rng.below(lives);
        let field = self.connection.history.borrow().next_number();
        self.connection.send(Intent::Fields(hash, FieldIntent::Add(life))).await?;
        if renews {
            self.connection.front.host.sleep(RENEWAL_DELAY).await;
            let renewal = FieldIntent::Renew(field, self.rng.below(RENEWED_LIFE));
            self.connection.send(Intent::Fields(hash, renewal)).await;
        }
        for _ in 0..LOOKS {
            self.connection.front.host.sleep(self.rng.micros(LOOK_PAUSE)).await;
            self.connection.send(Intent::Fields(hash, FieldIntent::List)).await?;
        }
        Some(())
    }

    /// Adds a field, and lists its watched hash twice. If the second list commits, nothing has expired in between.
    async fn watch(&mut self, hash: u64) -> Option<()> {
        let RedisConnection { front, history, .. } = &self.connection;
        let list = Intent::Fields(hash, FieldIntent::List);
        for intent in [FieldIntent::Pin, FieldIntent::Add(self.rng.below(ENDING_LIFE))] {
            self.connection.send(Intent::Fields(hash, intent)).await?;
        }
        let watched = front.watch(&User::Trusted, 0, &[hash_key(hash).into()]).await.ok()?;
        let before = numbers(&self.connection.send(list).await?);
        front.host.sleep(Duration::from_millis(self.rng.below(SHORT_LIFE))).await;
        let number = history.borrow().next_number();
        self.connection.exec(list, watched).await;
        let after = numbers(history.borrow().reply_to(number)?);
        if after != before {
            let why = format!(
                "command {number} ran, although its watched hash went from {before:?} to {after:?}"
            );
            history.borrow_mut().violations.push(why);
        }
        Some(())
    }
}
