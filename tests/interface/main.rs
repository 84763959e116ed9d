//! What is released keeps working: the programs in `frozen*.rs` and `added.rs`, and the names in
//! `names.txt`. CONTRIBUTING.md says how they grow.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, deprecated, unreachable_pub)]
mod added;
// No later formatter or lint may ask for a change.
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen;
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen_0_1_1;
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen_0_1_2;
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen_0_1_3;
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen_0_1_4;
#[allow(warnings, clippy::all, clippy::pedantic)]
#[rustfmt::skip]
mod frozen_0_1_5;
mod help;
mod items;
mod names;
mod outputs;

use std::process::{Command, Stdio};

use ramkeep_client::{Client, ClusterStatus, Error, MappedTable, Object, Scan, TableId, Version};
use ramkeep_cluster::Binary;
use ramkeep_testkit::Cluster;

/// The program under test, with nothing of the environment's settings.
fn ramkeep() -> Command {
    let mut command = Binary::new(env!("CARGO_BIN_EXE_ramkeep")).command();
    command.env_remove("RAMKEEP_TRACE").stdin(Stdio::null());
    command
}

#[tokio::test]
async fn the_programs_of_users_still_work() -> Result<(), Error> {
    frozen::values();
    frozen::errors();
    let cluster = Cluster::start().await?;
    frozen::asynchronous(cluster.coordinators()).await?;
    let coordinators = cluster.coordinators();
    std::thread::spawn(|| frozen::blocking(coordinators)).join().unwrap()?;

    let listed = [cluster.coordinators(), cluster.coordinators()].concat().join(",");
    frozen_0_1_1::access(&Client::connect([listed]).await?).await
}

/// The traits and types of other crates that programs rely on. This needs only to compile.
const _: fn() = || {
    fn stream<S: futures_core::Stream<Item = Result<(bytes::Bytes, Object), Error>>>() {}
    stream::<Scan>();
    let _ = |object: Object| -> bytes::Bytes { object.value };
    type Serde = (ClusterStatus, MappedTable, TableId, Version);
    let _ = |json| serde_json::to_value::<Serde>(serde_json::from_value(json)?);
};
