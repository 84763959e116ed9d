//! The page's rolling upgrade takes a cluster of the latest release to this one.

use std::net::TcpListener;

use super::binaries::{LATEST_RELEASE, of_commit};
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

/// Each release makes tables and settings in the old cluster.
const IN_OLD_CLUSTER: &str = r#"
listed() { "$OLD" table list --json | jq -r --arg name "$1" ".tables[] | select(.name == \$name).$2"; }
"$OLD" table create early --ordered
ramkeep load before --table early --keep-versions
"$OLD" table evict early expiring
"$OLD" table create locks
token=$(ramkeep lock locks job -- printenv RAMKEEP_FENCING_TOKEN)
"$OLD" min-replicas 2
"$OLD" table together t
"$OLD" table create single
ramkeep table create spread
test "$(listed spread placement)" = one_master
ramkeep table spread spread
"$OLD" table quota spread 1MiB
ramkeep load before --table spread --keep-versions
"#;

/// All of that outlives the upgrade. Then each client uses a table that the other has made.
const IN_NEW_CLUSTER: &str = r#"
test "$("$OLD" scan early --from 998 | cut -f1 | xargs)" = "998 999"
test "$("$OLD" table evict early --json | jq -r .evict)" = expiring
test "$("$OLD" lock locks job -- printenv RAMKEEP_FENCING_TOKEN)" -gt "$token"
test "$("$OLD" min-replicas --json | jq .min_replicas)" = 2
test "$("$OLD" table list --json | jq -r '.tables[] | select(.together).name')" = t
test "$(listed single placement)" = one_master
test "$(listed spread placement)" = spread
test "$("$OLD" table quota spread --json | jq .quota_bytes)" = 1048576
"$OLD" scan spread --json | sort | cmp - before
"$OLD" table create of-old
ramkeep table create of-new
ramkeep load before --table of-old --keep-versions
"$OLD" load before --table of-new --keep-versions
"$OLD" scan of-old --json | sort | cmp - before
ramkeep scan of-new --json | sort | cmp - before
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
#[ignore = "builds the latest release from the git history, and needs jq"]
fn the_pages_commands_upgrade_a_cluster_of_the_latest_release() {
    let old = of_commit(LATEST_RELEASE);
    // Below the ephemeral ports, so that no connection takes the port of a stopped coordinator.
    let ports = 28_000 + std::process::id() % 2_000..31_000;
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let mut free = addresses.filter(|address| TcpListener::bind(address).is_ok());
    let [a, b, c] = [(); 3].map(|()| free.next().unwrap());
    let coordinators = format!("{a},{b},{c}");
    let peers = format!("1={a},2={b},3={c}");
    let servers = Vec::from_iter(free.take(4)).join(",");
    let variables =
        [("RAMKEEP_COORDINATORS", &*coordinators), ("PEERS", &*peers), ("SERVERS", &*servers)];
    let script =
        [BEFORE, IN_OLD_CLUSTER, &page::commands("Rolling upgrade"), AFTER, IN_NEW_CLUSTER]
            .concat();
    page::run(&script, &old, &variables);
}
