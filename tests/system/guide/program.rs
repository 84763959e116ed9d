//! The program of `README.md`.

use ramkeep_client::{Client, Error, Reject};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::from_env().await?; // finds `ramkeep up`
    let flights = client.create_table("flights").await?;
    let version = flights.write("LH400", "on time").await?;
    let swap = Reject::unless_version(version);
    flights.write_with("LH400", "delayed", swap).await?;
    println!("{:?}", flights.read("LH400").await?);

    let rebook = client.transact(async |tx| {
        tx.increment(&flights, "seats/LH400", 1).await?;
        tx.increment(&flights, "seats/LH404", -1).await
    });
    rebook.await?; // both or neither
    Ok(())
}

pub(crate) fn run() -> Result<(), Error> {
    main()
}
