//! What `recovery accept-power-loss` says and waits for. The frames of a killed cluster are dated to
//! an earlier boot, as those of the releases are.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Output, Stdio};

use ramkeep_cluster::Binary;
use ramkeep_wire::BootId;
use serde_json::{Value, json};

use crate::directories::date_to_boot;
use crate::testbed::{SERVERS, TODAY, Testbed};

const SETTINGS: &str = "--lease 1s --suspect-after 10s --backup-wait 30s";
const MEMORY: &str = "--memory 32MiB";
const ACCEPT: [&str; 2] = ["recovery", "accept-power-loss"];
const ABSENT: &str = "server 4 (unix:server-4.socket) is absent";

/// A cluster that has lost its power, and whose last server has not come back.
fn after_power_failure() -> Testbed {
    let disk = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut testbed = Testbed::within(disk, TODAY, "unix:coordinator-1.socket");
    testbed.start("coordinator-1", &format!("{SETTINGS} --new-cluster"));
    SERVERS.iter().for_each(|name| testbed.start(name, MEMORY));
    testbed.await_servers(SERVERS.len());
    testbed.create_spread_table("t");
    testbed.kill_all();
    for name in SERVERS {
        date_to_boot(&testbed.root().join(name), BootId([0xb0; 16]));
    }
    testbed.start("coordinator-1", SETTINGS);
    SERVERS[..3].iter().for_each(|name| testbed.start(name, MEMORY));
    testbed
}

/// The absent servers in the result of a command that has accepted losses.
fn absent(done: &Output) -> Value {
    assert!(done.status.success(), "{done:?}");
    let result: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert!(result["accepted"][0].is_object(), "{result}");
    result["absent"].clone()
}

#[test]
#[ignore = "long"]
fn accepting_waits_for_an_absent_server_and_then_warns_of_nothing() {
    let mut testbed = after_power_failure();
    let binary = Binary::new(Path::new(TODAY)).within(testbed.root());
    let mut command = binary.against(&testbed.coordinators).command();
    command.args(ACCEPT).args(["--json", "--deadline", "60s", "--wait-for-absent", "60s"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut messages = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(messages.any(|message| message.contains(ABSENT)));
    testbed.start("server-4", MEMORY);
    assert_eq!(messages.find(|message| message.contains("torn_transactions")), None);
    assert_eq!(absent(&child.wait_with_output().unwrap()), json!([]));
}

#[test]
fn accepting_without_a_server_names_it_as_the_cause_of_torn_transactions() {
    let testbed = after_power_failure();
    let done = testbed.run(&[ACCEPT, ["--wait-for-absent", "0s"]].concat(), &[]);
    assert_eq!(absent(&done), json!([4]));
    let messages = String::from_utf8(done.stderr).unwrap();
    let warning = messages.lines().find(|message| message.contains("torn_transactions"));
    assert!(warning.is_some_and(|warning| warning.contains(ABSENT)), "{messages}");
}
