//! Several passengers want the same seat, and one gets it: each write counts only if nobody wrote
//! since it read.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example compare_and_swap`.
#![forbid(unsafe_code)]

use ramkeep_client::{Client, Error, Reject, Table};

/// Puts somebody on the list of passengers, unless the flight is full.
async fn book(flights: &Table, flight: &str, who: &str) -> Result<bool, Error> {
    const SEATS: usize = 2;
    loop {
        let found = flights.read(flight).await?;
        let list = found.as_ref().map_or(&b""[..], |found| &found.value);
        if list.split(|byte| *byte == b'\n').count() > SEATS {
            return Ok(false);
        }
        let longer = [list, who.as_bytes(), b"\n"].concat();
        let unchanged = found.map_or_else(Reject::exists, |found| {
            Reject::unless_version(found.version)
        });
        match flights.write_with(flight, longer, unchanged).await {
            Ok(_) => return Ok(true),
            Err(Error::Rejected { .. }) => {} // Somebody was faster: look again.
            Err(error) => return Err(error),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let coordinator = std::env::args().nth(1);
    let coordinator = coordinator.unwrap_or_else(|| "127.0.0.1:7100".to_owned());
    let flights = Client::connect([coordinator]).await?;
    let flights = flights.create_table("flights").await?;
    flights.remove("LH400").await?;
    let (ann, bob, eve) = tokio::try_join!(
        book(&flights, "LH400", "Ann"),
        book(&flights, "LH400", "Bob"),
        book(&flights, "LH400", "Eve"),
    )?;
    println!("Ann: {ann}, Bob: {bob}, Eve: {eve}");
    Ok(())
}
