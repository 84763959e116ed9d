//! Machines that are sick while their processes answer.

use ramkeep_wire::checkup::DiskVitals;
use ramkeep_wire::copies::CopyCount;
use ramkeep_wire::disk::DiskState;

use super::*;
use crate::verdict::server_state;

const SICK: ServerId = ServerId(2);

fn view_with(change: impl FnOnce(&mut CheckupReport)) -> ClusterView {
    let mut report = CheckupReport::default();
    change(&mut report);
    ClusterView { checkups: report, ..view_of(whole()) }
}

fn with_disk(state: DiskState) -> ClusterView {
    view_with(|report| report.disks.push((SICK, DiskVitals { state, ..DiskVitals::default() })))
}

#[test]
fn every_reader_of_the_verdict_sees_a_sick_machine() {
    for (view, fragment) in [
        (with_disk(DiskState::Failed), "disk of server 2"),
        (with_disk(DiskState::Slow), "disk of server 2"),
        (view_with(|it| it.clocks.push((SICK, 7_200_000_000))), "7200.0 s ahead"),
        (view_with(|it| it.journals.push((PeerId(2), 3_000_000))), "journal of coordinator 2"),
        (view_with(|it| it.unreached_followers.push((SICK, PeerId(3)))), "reach coordinator 3"),
    ] {
        let verdict = verdict(&view, &[]);
        assert!(verdict.health.missing().unwrap().contains(fragment), "{fragment}");
        assert!(verdict.health.readiness().unwrap_err().contains(fragment), "{fragment}");
        assert_ne!(verdict.level, Level::Good, "{fragment}");
    }
}

#[test]
fn only_the_row_of_the_sick_server_is_marked() {
    let view = with_disk(DiskState::Slow);
    let health = verdict(&view, &[]).health;
    let version = Some(ProtocolVersion::NEWEST);
    let answer = Process {
        role: "server",
        id: 0,
        address: String::new(),
        version,
        report: None,
        refuses: false,
    };
    let levels =
        view.status.servers.iter().map(|it| server_state(&view, &health, it, Some(&answer)).1);
    assert_eq!(Vec::from_iter(levels.map(|level| level == Level::Good)), [true, false, true]);
}

#[test]
fn a_cluster_without_room_for_a_crash_is_not_whole() {
    assert_eq!(after(|it| it.shortages.push(shortage(false))).missing().unwrap(), "few frames");
}

#[test]
fn a_cluster_is_not_whole_while_a_log_has_no_copy_in_another_domain() {
    let is_whole = |domains| {
        let each = [1, 2, 3].map(|id| (ServerId(id), Domain::Named(id.to_string())));
        let count = CopyCount { list: LIST, backups: 2, domains, drain: None };
        let copies = [1, 2, 3].map(|id| (ServerId(id), count));
        let domains = Domains::of(&whole(), &each, &[], &copies);
        verdict(&ClusterView { domains, ..view_of(whole()) }, &[]).health.missing().is_none()
    };
    assert_eq!([0, 1, 2].map(is_whole), [false, true, true]);
}

#[test]
fn a_wait_trusts_only_a_recheck_that_began_during_it() {
    let is_whole = |rechecked_within_us| {
        let view = view_with(|report| report.rechecked_within_us = rechecked_within_us);
        let expected = Expectations { waited: Some(Duration::from_secs(1)), ..Default::default() };
        evaluate(&Evidence { expected, ..Evidence::of_view(&view, &[]) }).missing().is_none()
    };
    assert_eq!([None, Some(1_100_000), Some(900_000)].map(is_whole), [false, false, true]);
}

#[test]
fn a_process_that_refuses_the_user_is_not_called_stopped() {
    let view = view_of(whole());
    let address = String::new();
    let refusing =
        [Process { role: "server", id: 2, address, version: None, report: None, refuses: true }];
    let health = evaluate(&Evidence::of_view(&view, &refusing));
    assert_eq!(health.missing(), None);
    assert!(health.findings[0].to_string().contains("RAMKEEP_CERTIFICATE"), "{health:?}");
}
