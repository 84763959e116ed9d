//! What `recovery accept-power-loss` says and waits for. The frames of a killed cluster are dated to
//! an earlier boot, as those of the releases are.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Output, Stdio};

use ramkeep_cluster::Binary;
use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::BootId;
use serde_json::{Value, json};

use crate::directories::{date_to_boot, list};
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

/// Runs the `accept-loss` command of each stuck recovery, until all have ended. Returns the warnings.
pub(crate) fn accept_each_loss(testbed: &Testbed) -> String {
    let mut warnings = String::new();
    let mut has_accepted = false;
    let all_have_ended = || {
        let recoveries = testbed.json("recovery list")["recoveries"].clone();
        let losses = list(&recoveries).iter().map(|recovery| &recovery["missing"]);
        // Servers that are still enlisting may have more.
        let losses = losses.filter(|loss| loss["dead"] == json!([]));
        for command in losses.filter_map(|loss| loss["accept"].as_str()) {
            let done = testbed.run(&Vec::from_iter(command.split(' ').skip(1)), &[]);
            warnings += &String::from_utf8(done.stderr).unwrap();
            has_accepted |= done.status.success();
        }
        (has_accepted && list(&recoveries).is_empty()).then_some(())
    };
    eventually("all recoveries have ended", all_have_ended).unwrap();
    warnings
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
#[ignore = "long"]
fn a_loss_that_may_tear_a_transaction_is_refused_until_the_absent_server_is_named() {
    let testbed = after_power_failure();
    let flags = ["--wait-for-absent", "0s", "--deadline", "60s", "--dead", "2,5"];
    let refused = testbed.run(&[&ACCEPT[..], &flags].concat(), &[]);
    let messages = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success(), "{messages}");
    assert!(messages.contains("ramkeep recovery accept-power-loss --dead 4"), "{messages}");
    let accepted = testbed.json("recovery list")["losses"].clone();
    assert!(list(&accepted).iter().all(|loss| loss["dead"] == json!([])), "{accepted}");
    assert_accepts_without_server_4(&testbed);
}

#[test]
fn accepting_without_a_named_server_warns_of_torn_transactions() {
    assert_accepts_without_server_4(&after_power_failure());
}

fn assert_accepts_without_server_4(testbed: &Testbed) {
    let done = testbed.run(&[ACCEPT, ["--dead", "4"]].concat(), &[]);
    assert_eq!(absent(&done), json!([4]));
    let messages = String::from_utf8(done.stderr).unwrap();
    let warning = messages.lines().find(|message| message.contains("torn_transactions"));
    assert!(warning.is_some_and(|warning| warning.contains(ABSENT)), "{messages}");
}
