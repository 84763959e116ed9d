//! The first start on the directories of an earlier release, which raises the cluster version.

use std::thread;
use std::time::Duration;

use ramkeep_cluster::blocking::eventually;
use ramkeep_wire::ProtocolVersion;
use serde_json::json;

use crate::features::{KILLED, SEALED, UNSYNCED_COMMITS, assert_holds, releases, unpack_rebooted};
use crate::power::accept_each_loss;
use crate::second_history::{server_flags, start_cluster, start_coordinator};
use crate::testbed::{SERVERS, Testbed};

/// For how many milliseconds each start runs. The raise falls into the first ones, and the recoveries into the rest.
const LIVES_MS: [u64; 9] = [0, 3, 10, 30, 100, 200, 400, 800, 1_600];

pub(crate) fn spawn_servers(testbed: &mut Testbed) {
    SERVERS.iter().for_each(|name| testbed.spawn(name, &server_flags(name)));
}

#[test]
#[ignore = "slow"]
fn kills_during_the_first_start_lose_nothing_and_the_version_rises_no_further_than_needed() {
    for (release, expected) in releases() {
        let mut testbed = unpack_rebooted(&release.join(SEALED));
        for life in LIVES_MS {
            spawn_servers(&mut testbed);
            start_coordinator(&mut testbed, "");
            thread::sleep(Duration::from_millis(life));
            testbed.kill_all();
        }
        start_cluster(&mut testbed, "");
        let redis = &mut testbed.front();
        assert_holds(&testbed, redis, &expected);
        let status = testbed.json("status");
        assert_eq!(status["losses"], json!([]), "{release:?}");
        assert_eq!(status["cluster_version"], ProtocolVersion::OLDEST.0, "{release:?}");
    }
}

#[test]
#[ignore = "long"]
fn logs_whose_commits_did_not_wait_for_the_disks_are_accepted_only_by_name() {
    for (release, _) in releases().into_iter().take(2) {
        let mut testbed = unpack_rebooted(&release.join(KILLED));
        start_coordinator(&mut testbed, "");
        assert_eq!(testbed.json("status")["cluster_version"], ProtocolVersion::OLDEST.0);
        testbed.kill_all();
        start_coordinator(&mut testbed, "");
        SERVERS.iter().for_each(|name| testbed.start(name, &server_flags(name)));
        let is_listed =
            || testbed.json("recovery list")["power_losses"][0].is_object().then_some(());
        eventually("a loss is listed", is_listed).unwrap();
        let done = testbed.run(&["recovery", "accept-power-loss"], &[]);
        let messages = String::from_utf8(done.stderr).unwrap();
        let may_tear = release.ends_with(UNSYNCED_COMMITS);
        assert_eq!(done.status.success(), !may_tear, "{release:?}: {messages}");
        assert!(!messages.contains("torn_transactions"), "{release:?}: {messages}");
        if may_tear {
            assert!(
                messages.contains("version 13") && messages.contains("accept-loss"),
                "{messages}"
            );
            assert!(accept_each_loss(&testbed).contains("version 13"));
        }
    }
}
