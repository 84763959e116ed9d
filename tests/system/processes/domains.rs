//! Copies go to different failure domains, and `status` says what that survives.

use ramkeep_client::Client;
use serde_json::Value;

use crate::harness::{Cluster, await_that, run};
use crate::support::add_server;

const KEYS: u32 = 2_000;

fn is_spread(status: &Value, domains: usize) -> bool {
    status["domains"]["each"].as_array().unwrap().len() == domains && status["whole"] == true
}

#[tokio::test]
#[ignore = "slow"]
async fn a_whole_domain_of_three_is_lost_and_no_object() {
    // All data is written while this machine is the only domain.
    let cluster = Cluster::start(&["--servers", "3", "--coordinators", "1"]);
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table = client.create_spread_table("t").await.unwrap();
    for key in 0..KEYS {
        table.write(key.to_string(), [7; 4_000]).await.unwrap();
    }
    let alone = cluster.run(&["status"]).stdout();
    assert!(alone.contains("All servers are in one failure domain"), "{alone}");

    let data = tempfile::tempdir().unwrap();
    let start = |(number, domain): (usize, &str)| {
        let flags = format!("--memory 64MiB --domain {domain}");
        add_server(&cluster, &data.path().join(number.to_string()), &flags)
    };
    let _others = Vec::from_iter(["b", "b", "c", "c"].into_iter().enumerate().map(start));
    let mut calm = 0;
    await_that("the copies have spread", || {
        // A master may not have heard of the last domain yet.
        calm = if is_spread(&cluster.json(&["status"]), 3) { calm + 1 } else { 0 };
        calm > 10
    });
    assert_eq!(cluster.json(&["status"])["domains"]["losses_survived"], 2);

    cluster.of_role("server").iter().for_each(|server| server.kill());
    for key in 0..KEYS {
        let object = table.read(key.to_string()).await.unwrap().unwrap();
        assert_eq!(object.value[..], [7; 4_000]);
    }
    await_that("the promise is that of the domains that are left", || {
        let left = cluster.run(&["status"]).stdout();
        left.contains("any 1 of the 2 failure domains")
    });
}

#[test]
fn the_name_of_a_domain_is_plain() {
    run(&["server", "--data=d", "--domain=rack 1"])
        .assert_failed(2, "a domain has 1 to 64 letters");
}
