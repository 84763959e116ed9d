//! A restore gives no revoked right back, unless the operator asks for the saved rights.

use serde_json::{Value, json};

use super::gate::Gate;
use super::support::{Place, cluster, fill};
use crate::harness::Cluster;

fn run(cluster: &Cluster, line: &str) -> Value {
    cluster.json(&Vec::from_iter(line.split(' ')))
}

/// The grants, each as `user rights table`.
fn grants(cluster: &Cluster) -> Vec<String> {
    let listed = run(cluster, "user");
    let describe = |grant: &Value| {
        ["client", "may", "table"].map(|name| grant[name].as_str().unwrap_or("*")).join(" ")
    };
    let mut grants = Vec::from_iter(listed["rights"].as_array().unwrap().iter().map(describe));
    grants.sort();
    grants
}

/// A cluster in which only bob may use `t`, and its snapshot.
fn saved_cluster() -> (Cluster, Place) {
    let cluster = cluster(1, 0);
    let place = Place::new();
    fill(&cluster, "t", 1);
    run(&cluster, "revoke all --everyone --all-tables");
    run(&cluster, "grant read,write --user bob --table t");
    place.run_on(&cluster, "create").json();
    (cluster, place)
}

#[test]
fn a_table_that_exists_keeps_its_present_rights_unless_the_saved_ones_are_asked_for() {
    let (cluster, place) = saved_cluster();
    run(&cluster, "revoke write --user bob --table t");
    run(&cluster, "grant read --user ada --table t");
    let present = ["ada read t", "bob read t"];
    for line in ["restore --table t --replace", "restore --replace"] {
        let done = place.run_on(&cluster, line);
        assert_eq!(done.json()["present_rights"], json!(["t"]));
        let warning = "ada has read on table t; this stays so, unless you give --saved-rights";
        assert!(done.stderr().contains("bob lacks write on table t"), "{done:?}");
        assert!(done.stderr().contains(warning), "{done:?}");
        assert_eq!(grants(&cluster), present);
    }
    let path = place.path.to_str().unwrap();
    let copied = cluster.run(&["snapshot", "restore", path, "--table", "t", "--as", "u"]);
    assert!(copied.stdout().contains("rights: 1 table with the present grants"), "{copied:?}");
    assert_eq!(grants(&cluster), ["ada read t", "ada read u", "bob read t", "bob read u"]);
    run(&cluster, "table drop u");

    let done = place.run_on(&cluster, "restore --replace --saved-rights");
    assert_eq!((&done.json()["present_rights"], &*done.stderr()), (&json!([]), ""));
    assert_eq!(grants(&cluster), ["bob read,write t"]);
}

#[test]
fn a_right_that_is_revoked_during_a_restore_stays_revoked() {
    let (cluster, place) = saved_cluster();
    let file = &place.files("segments")[0];
    let first = Gate::at(file);
    let restore = place.start_on(&cluster, "restore --replace");
    let verifying = first.await_reader();
    let second = Gate::at(file);
    verifying.release();
    let filling = second.await_reader();
    run(&cluster, "revoke all --user bob --table t");
    run(&cluster, "table quota t 1MiB");
    filling.release();
    let done = restore.wait();
    assert_eq!(done.json()["tables"], json!(["t"]));
    assert!(done.stderr().contains(r#""warning":"limits_differ""#), "{done:?}");
    assert_eq!(grants(&cluster), [""; 0]);
}

#[test]
#[ignore = "long"]
fn an_empty_cluster_gets_no_grant_on_all_tables_that_it_has_revoked() {
    let own = cluster(1, 0);
    let place = Place::new();
    fill(&own, "t", 1);
    run(&own, "user block eve");
    place.run_on(&own, "create").json();
    run(&own, "table drop t");
    for cluster in [own, cluster(1, 0)] {
        run(&cluster, "revoke all --everyone --all-tables");
        run(&cluster, "grant read --user ada --all-tables");
        let done = place.run_on(&cluster, "restore");
        assert_eq!(done.json()["cluster_rights"], false);
        assert!(done.stderr().contains("unless you give --cluster-rights"), "{done:?}");
        assert_eq!(grants(&cluster), ["ada read *"]);
        assert!(run(&cluster, "user")["blocked"].to_string().contains("eve"));

        let done = place.run_on(&cluster, "restore --replace --cluster-rights");
        assert_eq!(done.json()["cluster_rights"], true);
        assert_eq!(grants(&cluster), ["* read,write,admin *"]);
    }
}

#[test]
fn a_dropped_table_gets_its_saved_grants_only_on_request() {
    let (own, place) = saved_cluster();
    run(&own, "user block eve");
    place.run_on(&own, "create").json();
    let other = cluster(1, 0);
    assert_eq!(place.run_on(&other, "restore").json()["cluster_rights"], true);
    for cluster in [own, other] {
        assert_eq!(grants(&cluster), ["bob read,write t"]);
        run(&cluster, "revoke all --user bob --table t");
        run(&cluster, "user unblock eve");
        for line in ["restore", "restore --table t"] {
            run(&cluster, "table drop t");
            let done = place.run_on(&cluster, line);
            assert_eq!(done.json()["cluster_rights"], false);
            assert!(done.stderr().contains("bob lacks read,write on table t"), "{done:?}");
            assert_eq!(grants(&cluster), [""; 0]);
            assert_eq!(run(&cluster, "user")["blocked"], json!([]));
        }
        run(&cluster, "table drop t");
        place.run_on(&cluster, "restore --saved-rights").json();
        assert_eq!(grants(&cluster), ["bob read,write t"]);
    }
}
