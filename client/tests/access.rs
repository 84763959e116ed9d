//! A program grants and revokes rights.

use ramkeep_client::{AccessChange, Client, Error, Rights, Scope};
use ramkeep_testkit::Cluster;

#[tokio::test]
async fn a_change_of_access_returns_the_resulting_rights() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let list_with_commas = [cluster.coordinators(), cluster.coordinators()].concat().join(",");
    let client = Client::connect([list_with_commas]).await?;
    let grant = AccessChange {
        scope: Scope { user: Some("alice".to_owned()), table: None },
        rights: Rights::READ.with(Rights::WRITE),
        granted: true,
    };
    assert!(client.change_access(grant).await?.has(Rights::WRITE));
    let revocation = AccessChange {
        scope: Scope::default(),
        rights: Rights::ALL.without(Rights::ADMIN),
        granted: false,
    };
    assert_eq!(client.change_access(revocation).await?, Rights::ADMIN);
    Ok(())
}
