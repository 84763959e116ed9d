//! Strings of up to 1 MiB are ordinary objects for the programs and fronts of earlier releases too.

use ramkeep_cluster::blocking::Supervised;
use ramkeep_cluster::{Announcement, ProcessRole};

use super::binaries::{of_commit, succeeded, up};
use crate::harness;
use crate::redis::client::connect;

#[test]
#[ignore = "builds 0.1.2 from the git history"]
fn a_native_program_of_0_1_2_reads_900_kb_that_append_and_setbit_have_built() {
    let old = of_commit("e4e134cc");
    let cluster = up(&harness::binary(), &["--resp"]);
    let front = cluster.of_role(ProcessRole::Resp).next().unwrap();
    let mut redis = connect(&front.address);
    let chunk = "0123456789".repeat(3_000);
    for round in 1..=30 {
        assert_eq!(redis.ask(&format!("APPEND log {chunk}")), format!(":{}", round * chunk.len()));
    }
    // The last bit turns the digit 0 into a 1.
    assert_eq!(redis.ask(&format!("SETBIT log {} 1", 8 * 500_000 + 7)), ":0");
    let mut expected = chunk.repeat(30);
    expected.replace_range(500_000..=500_000, "1");
    let old = old.against(&cluster.coordinators.join(","));
    assert!(succeeded(old.run(&["get", "db0", "log"], b"").unwrap()) == expected);
}

#[test]
#[ignore = "builds 0.1.3 from the git history"]
fn strings_that_a_front_of_0_1_3_has_cut_stay_readable_and_become_whole() {
    let old = of_commit("f5169a81");
    let cluster = up(&old, &["--resp"]);
    let new = harness::binary().against(&cluster.coordinators.join(","));
    let mut command = new.command();
    let process =
        Supervised::start(command.args(["resp", "--json", "--listen=127.0.0.1:0"])).unwrap();
    let mut new_front = connect(&Announcement::parse(&process.line().unwrap()).unwrap().address);
    let mut old_front = connect(&cluster.of_role(ProcessRole::Resp).next().unwrap().address);
    let text = "0123456789".repeat(4_000);
    let get = |key| succeeded(cluster.binary.run(&["get", "db0", key, "--json"], b"").unwrap());
    for key in ["changed", "idle"] {
        assert_eq!(old_front.ask(&format!("APPEND {key} {text}")), ":40000");
        assert!(!get(key).contains(&text) && new_front.ask(&format!("GET {key}")) == text);
    }
    assert_eq!(new_front.ask("APPEND changed x"), ":40001");
    assert!(get("changed").contains(&text));
    succeeded(new.run(&["resp", "check", "--repair"], b"").unwrap());
    assert!(get("idle").contains(&text) && old_front.ask("GET idle") == text);
}
