//! A program finds its cluster through its environment.

use std::process::Command;

use ramkeep_client::Error;
use ramkeep_client::blocking::BlockingClient;
use ramkeep_testkit::Cluster;

const IS_CHILD: &str = "IS_CHILD_OF_THE_TEST";

/// Runs itself again as the program, because a test cannot safely set its own variables.
#[test]
fn a_program_writes_to_the_cluster_of_its_variables() -> Result<(), Error> {
    if std::env::var_os(IS_CHILD).is_some() {
        return BlockingClient::from_env()?.create_table("of the child").map(drop);
    }
    let cluster = Cluster::start_blocking()?;
    let coordinators = format!("unix:none,{}", cluster.coordinators().join(","));
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "environment::a_program_writes_to_the_cluster_of_its_variables"])
        .env_clear()
        .envs([(IS_CHILD, "1"), ("RAMKEEP_DEADLINE", "1min")])
        .env("RAMKEEP_COORDINATORS", coordinators)
        .output();
    assert!(child.as_ref().unwrap().status.success(), "{child:?}");
    cluster.blocking_client().open_table("of the child").map(drop)
}
