//! Clusters whose data is missing, lost or without room: what the operator is told, and in which order.

use ramkeep_wire::coordinator::{
    AcceptedLoss, Loss, LossKind, LossRecord, MappedTable, PowerLoss, Tablet,
};
use ramkeep_wire::standby::Readiness;
use ramkeep_wire::{KeyHash, LogPosition, SegmentId, TableId};
use serde_json::json;

use super::serving::cluster;
use super::standbys::appointed;
use super::*;
use crate::dashboard;
use crate::ways_out::give_up;

#[test]
fn a_recovered_server_that_may_have_missing_data_is_to_return_with_its_directory() {
    let mut view = cluster("axx", 1);
    let loss = Loss { dead: vec![ServerId(2)], segments: vec![SegmentId(5)], tail: None };
    let stuck = RecoveryReport { master: ServerId(3), missing: Some(loss), ..recovery(true) };
    view.status.recoveries.push(stuck);
    let page = dashboard::json(&view, &[], &[]);
    let first = &page["advice"][0];
    assert_eq!(first["findings"], json!(["server 2 (s2) is down", "server 3 (s3) is down"]));
    assert!(first["remedy"].to_string().contains("with its directory"));
    assert!(!page["advice"].to_string().contains("accept-loss"));
    let command = "ramkeep recovery accept-loss 3 --dead 2 --segments 5";
    assert_eq!(page["last_resort"][0]["commands"], json!([command]));
}

#[test]
fn a_power_loss_warns_of_torn_transactions_only_while_a_backup_is_away() {
    let cut = |dead| PowerLoss {
        accept: AcceptedLoss { master: ServerId(1), loss: Loss { dead, ..Loss::default() } },
        kept_until_us: None,
    };
    let warns = |all: &[PowerLoss]| give_up(&whole(), all)[0].to_string().contains("transaction");
    assert!(!warns(&[cut(vec![])]));
    assert!(warns(&[cut(vec![]), cut(vec![ServerId(2)])]));
}

#[test]
fn a_cluster_that_has_lost_data_never_gets_a_plain_yes() {
    let (mut view, processes) = appointed(Some(Readiness::HasRoom));
    assert_eq!(verdict(&view, &processes).level, Level::Good);
    let tables = vec!["orders".to_owned(), "a, b".to_owned()];
    let kind = LossKind::PowerFailure;
    view.losses.push(LossRecord { master: ServerId(9), kind, tables, more_tables: 2 });
    let page = dashboard::json(&view, &processes, &[]);
    assert_eq!(
        [&page["level"], &page["verdict"]],
        ["lost", "Data was lost; the rest has 2 copies"]
    );
    assert_eq!(
        page["losses"][0]["text"],
        "A power failure has cost the latest writes of server 9. Tables: orders, 'a, b', and 2 more"
    );
}

#[test]
fn a_recovery_without_memory_offers_the_harmless_way_first_and_quotes_each_name() {
    let table = |id, name: &str, state| {
        let table = TableId(id);
        let tablet = Tablet {
            table,
            first: KeyHash(0),
            last: KeyHash(u64::MAX),
            owner: ServerId(9),
            takeover: LogPosition::ZERO,
            state,
        };
        MappedTable { table, name: name.to_owned(), tablets: vec![tablet] }
    };
    let tables = [table(1, "small", TabletState::Normal), table(2, "-a $(b)", TabletState::Down)];
    let (mut view, mut processes) = appointed(None);
    let traffic = processes[0].report.as_mut().unwrap().traffic.as_mut().unwrap();
    traffic.tables = vec![(TableId(1), 10), (TableId(2), 900)];
    view.status.recoveries.push(recovery(true));
    let steps = |view: &ClusterView| {
        let page = dashboard::json(view, &processes, &tables);
        let mut advice = page["advice"].as_array().unwrap().iter();
        advice.find(|it| it["findings"].to_string().contains("stuck")).unwrap()["steps"].clone()
    };
    assert_eq!(
        steps(&view),
        json!([]),
        "a drop does not help a recovery that lacks something else"
    );

    let memory = Shortage { kind: ShortageKind::Memory, server: ServerId(9), ..shortage(true) };
    view.status.shortages.push(memory);
    let steps = steps(&view);
    assert_eq!(steps[0]["text"], "Tables that wait for memory: '-a $(b)'");
    assert!(steps[1]["text"].to_string().contains("add a server"));
    let commands = [2, 3, 4].map(|at| steps[at]["commands"].clone());
    let wanted = json!([
        [
            "ramkeep table evict --coordinators 'c1,c2,c3' -- '-a $(b)' all",
            "ramkeep table evict --coordinators 'c1,c2,c3' small all",
        ],
        ["ramkeep table drop --coordinators 'c1,c2,c3' small"],
        ["ramkeep table drop --accept-torn-transactions --coordinators 'c1,c2,c3' -- '-a $(b)'"],
    ]);
    assert_eq!(json!(commands), wanted);
}
