//! A light client, whose waits show whether a bulk transfer delays others.

use std::time::Duration;

use ramkeep_benches::BenchResult;
use ramkeep_benches::load::{BackgroundLoad, LoadLane, Waits};
use ramkeep_client::Table;
use tokio::time::{Instant, sleep_until};

/// Lanes that read, and lanes that write.
const LANES: u32 = 50;
/// Each lane begins an operation this often.
const PERIOD: Duration = Duration::from_millis(500);
const VALUE: [u8; 100] = [b'.'; 100];

/// What a lane does.
#[derive(Clone, Copy, Debug)]
enum LightOperation {
    Read,
    Write,
}

/// The waits of the client during some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LightWaits {
    pub(crate) reads: Waits,
    pub(crate) writes: Waits,
}

/// The running client. It ends when this is dropped.
pub(crate) struct LightClient {
    reads: BackgroundLoad,
    writes: BackgroundLoad,
}

impl LightClient {
    /// Writes the readers' keys, which opens the connections, and starts the lanes.
    pub(crate) async fn start(table: &Table) -> BenchResult<Self> {
        let items = Vec::from_iter((0..LANES).map(|lane| (key(LightOperation::Read, lane), VALUE)));
        for written in table.multi_write(&items).await {
            written?;
        }
        let start = |operation| {
            let mut load = BackgroundLoad::default();
            for number in 0..LANES {
                load.spawn(work(table.clone(), operation, number, load.lane()));
            }
            load
        };
        Ok(Self { reads: start(LightOperation::Read), writes: start(LightOperation::Write) })
    }

    /// The waits of the operations that were due since the last call.
    pub(crate) async fn take_waits(&mut self) -> BenchResult<LightWaits> {
        self.reads.catch_up().await?;
        self.writes.catch_up().await?;
        Ok(LightWaits { reads: self.reads.take_waits()?, writes: self.writes.take_waits()? })
    }
}

fn key(operation: LightOperation, lane: u32) -> String {
    format!("{operation:?} {lane}")
}

async fn work(
    table: Table,
    operation: LightOperation,
    number: u32,
    lane: LoadLane,
) -> BenchResult<()> {
    let key = key(operation, number);
    let mut due = Instant::now() + PERIOD * number / LANES;
    lane.schedule(due);
    loop {
        if due > Instant::now() {
            sleep_until(due).await;
            // The timer is up to a millisecond late, which would hide much of a short round trip.
            lane.schedule(Instant::now());
        }
        match operation {
            LightOperation::Read => table.read(&key).await.map(drop)?,
            LightOperation::Write => table.write(&key, VALUE).await.map(drop)?,
        }
        due += PERIOD;
        lane.answered_and_schedule(due);
    }
}
