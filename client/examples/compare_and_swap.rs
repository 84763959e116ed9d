//! Three passengers want two seats, and two get one. A booking is written only if the list has not
//! changed since it was read.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example compare_and_swap`.
#![forbid(unsafe_code)]

use ramkeep_client::{Client, Error, Reject, Table};

/// Adds a passenger to the list, unless the flight is full.
async fn book(flights: &Table, flight: &str, name: &str) -> Result<bool, Error> {
    const SEATS: usize = 2;
    loop {
        let found = flights.read(flight).await?;
        let list = found.as_ref().map_or(&b""[..], |found| &found.value);
        if list.split(|byte| *byte == b'\n').count() > SEATS {
            return Ok(false);
        }
        let longer = [list, name.as_bytes(), b"\n"].concat();
        let unchanged =
            found.map_or_else(Reject::exists, |found| Reject::unless_version(found.version));
        match flights.write_with(flight, longer, unchanged).await {
            Ok(_) => return Ok(true),
            Err(Error::Rejected { .. }) => {} // Another client wrote first: retry.
            Err(error) => return Err(error),
        }
    }
}

async fn show(client: Client) -> Result<(), Error> {
    let flights = client.create_table("flights").await?;
    flights.remove("LH400").await?;
    let (ann, bob, eve) = tokio::try_join!(
        book(&flights, "LH400", "Ann"),
        book(&flights, "LH400", "Bob"),
        book(&flights, "LH400", "Eve"),
    )?;
    println!("Ann: {ann}, Bob: {bob}, Eve: {eve}");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let coordinator = std::env::args().nth(1);
    let coordinator = coordinator.unwrap_or_else(|| "127.0.0.1:7100".to_owned());
    show(Client::connect([coordinator]).await?).await
}

#[cfg(test)]
mod tests {
    use ramkeep_testkit::Cluster;

    use super::*;

    #[tokio::test]
    async fn two_of_three_passengers_get_the_two_seats() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        show(cluster.client()).await?;
        let flights = cluster.client().open_table("flights").await?;
        assert!(!book(&flights, "LH400", "Joe").await?);

        let names = ["Ann", "Bob", "Eve"];
        let [ann, bob, eve] = names.map(|name| book(&flights, "LH401", name));
        let booked: [bool; 3] = tokio::try_join!(ann, bob, eve)?.into();
        let list = flights.read("LH401").await?.unwrap().value;
        let list: Vec<&str> = str::from_utf8(&list).unwrap().lines().collect();
        assert_eq!(list.len(), 2);
        assert_eq!(names.map(|name| list.contains(&name)), booked);
        Ok(())
    }
}
