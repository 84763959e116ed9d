//! The page's rolling upgrade takes a cluster of each earlier release to this one.

use std::net::TcpListener;

use super::binaries::of_commit;
use super::page;

/// Defines the page's `restart` and `address_of`, and makes a cluster of the old binary with some data.
const BEFORE: &str = r#"
set -o pipefail
declare -A pids
trap 'kill -9 "${pids[@]}"' EXIT
address_of() { cut -d, -f"${1#*-}" <<<"$SERVERS"; }
start() {
    local n=${1#*-}
    case $1 in
    coordinator-*) "$2" coordinator --id "$n" --listen "$(cut -d, -f"$n" <<<"$RAMKEEP_COORDINATORS")" \
        --peers "$PEERS" --data "$1" --suspect-after 5s "${@:3}" >&2 & ;;
    server-*) "$2" server --listen "$(address_of "$1")" --memory 64MiB --data "$1" >&2 & ;;
    esac
    pids[$1]=$!
}
restart() {
    kill "${pids[$1]}"
    wait "${pids[$1]}"
    start "$1" "$2"
}
for name in coordinator-{1,2,3} server-{1,2,3,4}; do start "$name" "$OLD" --new-cluster; done
ramkeep status --wait-whole --servers 4
seq 1000 | "$OLD" load - --table t
"$OLD" scan t --json | sort >before
test "$(wc -l <before)" = 1000
"#;

/// An operation of version 13 is refused, and changes nothing.
const AT_VERSION_12: &str = r#"
ramkeep load before --table early --keep-versions 2>&1 || true   # prints: upgrade finish
test "$("$OLD" table list --json | jq ".tables | length")" = 1
"#;

/// An operation of version 13 works. The table's order must outlive the upgrade.
const AT_VERSION_13: &str = r#"
"$OLD" table create early --ordered
ramkeep load before --table early --keep-versions
"#;
const FROM_VERSION_13: &str = r#"
test "$("$OLD" scan early --from 998 | cut -f1 | xargs)" = "998 999"
"#;

/// Each release takes a lock in a cluster of the other. An eviction policy outlives the upgrade.
const AT_VERSION_14: &str = r#"
"$OLD" table evict early expiring
"$OLD" table create locks
token=$(ramkeep lock locks job -- printenv RAMKEEP_FENCING_TOKEN)
"#;
const FROM_VERSION_14: &str = r#"
test "$("$OLD" table evict early --json | jq -r .evict)" = expiring
test "$("$OLD" lock locks job -- printenv RAMKEEP_FENCING_TOKEN)" -gt "$token"
"#;

/// The minimum of replicas and a table that is kept together outlive the upgrade.
const AT_VERSION_15: &str = r#"
"$OLD" min-replicas 2
"$OLD" table together t
"#;
const FROM_VERSION_15: &str = r#"
test "$("$OLD" min-replicas --json | jq .min_replicas)" = 2
test "$("$OLD" table list --json | jq -r '.tables[] | select(.together).name')" = t
"#;

/// A table that either client makes in the old cluster is spread. Its objects and its quota outlive the
/// upgrade. Then each client uses a table that the other has made.
const AT_VERSION_16: &str = r#"
tablets() { "$OLD" table list --json | jq --arg name "$1" '.tables[] | select(.name == $name).tablets'; }
"$OLD" table create spread
ramkeep table create spread-too
test "$(tablets spread)" -gt 1
test "$(tablets spread-too)" -gt 1
"$OLD" table quota spread 1MiB
ramkeep load before --table spread --keep-versions
"#;
const FROM_VERSION_16: &str = r#"
test "$("$OLD" table quota spread --json | jq .quota_bytes)" = 1048576
"$OLD" scan spread --json | sort | cmp - before
"$OLD" table create of-old
ramkeep table create of-new
ramkeep load before --table of-old --keep-versions
"$OLD" load before --table of-new --keep-versions
"$OLD" scan of-old --json | sort | cmp - before
ramkeep scan of-new --json | sort | cmp - before
"#;

/// A table that either client makes in the old cluster lies on one master, until it is spread. The
/// placements outlive the upgrade.
const AT_VERSION_17: &str = r#"
placement() { "$OLD" table list --json | jq -r --arg name "$1" '.tables[] | select(.name == $name).placement'; }
"$OLD" table create single
ramkeep table create spread
test "$(placement spread)" = one_master
ramkeep table spread spread
"$OLD" table quota spread 1MiB
ramkeep load before --table spread --keep-versions
"#;
const FROM_VERSION_17: &str = r#"
test "$(placement single)" = one_master
test "$(placement spread)" = spread
"#;

/// Old and new clients find the same objects and versions. So they do after an old coordinator was
/// started by mistake.
const AFTER: &str = r#"
"$OLD" scan t --json | sort | cmp - before
kill "${pids[coordinator-3]}"
wait "${pids[coordinator-3]}"
start coordinator-3 "$OLD"
if wait "${pids[coordinator-3]}"; then exit 1; fi
start coordinator-3 ramkeep
settle
ramkeep scan t --json | sort | cmp - before
ramkeep load before --table copy --keep-versions   # prints: 1000 restored
"#;

#[test]
#[ignore = "builds 0.1.0 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_0() {
    upgrade("d219275", 10_000, AT_VERSION_12, "");
}

#[test]
#[ignore = "builds 0.1.1 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_1() {
    upgrade("0debb9e4", 13_000, AT_VERSION_13, FROM_VERSION_13);
}

#[test]
#[ignore = "builds 0.1.2 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_2() {
    let before = [AT_VERSION_13, AT_VERSION_14].concat();
    upgrade("e4e134cc", 16_000, &before, &[FROM_VERSION_13, FROM_VERSION_14].concat());
}

#[test]
#[ignore = "builds 0.1.3 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_3() {
    let before = [AT_VERSION_13, AT_VERSION_14, AT_VERSION_15].concat();
    let after = [FROM_VERSION_13, FROM_VERSION_14, FROM_VERSION_15].concat();
    upgrade("f5169a81", 19_000, &before, &after);
}

#[test]
#[ignore = "builds 0.1.4 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_4() {
    let before = [AT_VERSION_13, AT_VERSION_14, AT_VERSION_15, AT_VERSION_16].concat();
    let after = [FROM_VERSION_13, FROM_VERSION_14, FROM_VERSION_15, FROM_VERSION_16].concat();
    upgrade("d43c553b", 22_000, &before, &after);
}

#[test]
#[ignore = "builds 0.1.5 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_5() {
    upgrade_with_placements("4d98b8e7", 25_000);
}

#[test]
#[ignore = "builds 0.1.6 from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_0_1_6() {
    upgrade_with_placements("58ddfbfe", 28_000);
}

fn upgrade_with_placements(commit: &str, first_port: u32) {
    let before = [AT_VERSION_13, AT_VERSION_14, AT_VERSION_15, AT_VERSION_17].concat();
    let after =
        [FROM_VERSION_13, FROM_VERSION_14, FROM_VERSION_15, FROM_VERSION_16, FROM_VERSION_17];
    upgrade(commit, first_port, &before, &after.concat());
}

/// Each test takes its ports among the 3,000 from `first_port` on, so they run side by side.
fn upgrade(commit: &str, first_port: u32, before: &str, after: &str) {
    let old = of_commit(commit);
    // Below the ephemeral ports, so that no connection takes the port of a stopped coordinator.
    let ports = first_port + std::process::id() % 2_000..first_port + 3_000;
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let mut free = addresses.filter(|address| TcpListener::bind(address).is_ok());
    let [a, b, c] = [(); 3].map(|()| free.next().unwrap());
    let coordinators = format!("{a},{b},{c}");
    let peers = format!("1={a},2={b},3={c}");
    let servers = Vec::from_iter(free.take(4)).join(",");
    let variables =
        [("RAMKEEP_COORDINATORS", &*coordinators), ("PEERS", &*peers), ("SERVERS", &*servers)];
    let script = [BEFORE, before, &page::commands("Rolling upgrade"), AFTER, after].concat();
    page::run(&script, &old, &variables);
}
