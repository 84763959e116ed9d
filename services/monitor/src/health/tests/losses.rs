//! Clusters whose data is missing or lost: what the operator is told, and in which order.

use ramkeep_wire::SegmentId;
use ramkeep_wire::coordinator::{AcceptedLoss, Loss, LossKind, LossRecord, PowerLoss};
use serde_json::json;

use super::serving::cluster;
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
    let mut view = view_of(whole());
    assert_eq!(verdict(&view, &[]).level, Level::Good);
    let tables = vec!["orders".to_owned(), "a, b".to_owned()];
    let kind = LossKind::PowerFailure;
    view.losses.push(LossRecord { master: ServerId(9), kind, tables, more_tables: 2 });
    let page = dashboard::json(&view, &[], &[]);
    assert_eq!(
        [&page["level"], &page["verdict"]],
        ["lost", "Data was lost; the rest has 3 copies"]
    );
    assert_eq!(
        page["losses"][0]["text"],
        "A power failure has cost the latest writes of server 9. Tables: orders, 'a, b', and 2 more"
    );
}
