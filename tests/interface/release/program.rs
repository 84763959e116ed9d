//! The program of `README.md`.

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ramkeep_client::Error> {
    let client = ramkeep_client::Client::from_env().await?; // finds that cluster
    let flights = client.create_table("flights").await?;
    flights.write("LH400", "on time").await?;
    println!("{:?}", flights.read("LH400").await?);

    let rebook = client.transact(async |tx| {
        tx.increment(&flights, "seats/LH400", 1).await?;
        tx.increment(&flights, "seats/LH404", -1).await
    });
    rebook.await?; // both or neither
    Ok(())
}

pub(crate) fn run() -> Result<(), ramkeep_client::Error> {
    main()
}
