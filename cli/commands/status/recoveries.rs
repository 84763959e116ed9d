//! Recoveries and losses as text, for `status` and `recovery`.

use std::collections::BTreeSet;

use ramkeep_command_runtime::{Columns, one_line};
use ramkeep_monitor::recoveries::{ACCEPT_POWER_LOSS, accept_command, power_loss_text};
use ramkeep_wire::LogPosition;
use ramkeep_wire::coordinator::{AcceptedLoss, ClusterStatus, Loss, PowerLoss, RecoveryReport};

pub(crate) fn recoveries(status: &ClusterStatus) -> Columns<5> {
    let mut columns = Columns::new([">master", ">tablets", ">for", "", "phase"]);
    for report in &status.recoveries {
        columns.row([
            report.master.to_string(),
            report.tablets.to_string(),
            format!("{} ms", report.since_us / 1_000),
            if report.stuck { "STUCK" } else { "" }.to_owned(),
            report.phase.clone(),
        ]);
    }
    columns
}

pub(crate) fn describe(loss: &Loss) -> String {
    let mut parts = Vec::new();
    match loss.segments.len() {
        0 => {}
        1 => parts.push("one segment".to_owned()),
        count => parts.push(format!("{count} segments")),
    }
    if let Some(after) = loss.tail {
        parts.push(format!("the tail after position {}+{}", after.segment(), after.offset()));
    }
    parts.join(" and ")
}

/// The losses of a power failure, and the one command for all of them.
fn power_note(cut: &[PowerLoss]) -> Option<String> {
    let lines = cut.iter().map(|loss| format!("  {}\n", power_loss_text(loss)));
    let lines: String = lines.collect();
    (!cut.is_empty()).then(|| {
        format!(
            "The power failed without warning:\n{lines}Start all servers. Then give these writes up \
             for good, and serve the rest: {ACCEPT_POWER_LOSS}\n"
        )
    })
}

/// Describes the risk of accepting a power loss while backups are absent.
fn tearing_note(cut: &[PowerLoss]) -> Option<String> {
    cut.iter().any(|loss| !loss.accept.loss.dead.is_empty()).then(|| {
        "If a disk was slow, failed or missing when the power failed, an absent server may have the \
         only copy of a part of a transaction.\n"
            .to_owned()
    })
}

/// Lists the addresses of the absent backups that may have the missing data.
fn absent_note(status: &ClusterStatus) -> Option<String> {
    let losses = status.recoveries.iter().filter_map(|recovery| recovery.missing.as_ref());
    let dead = BTreeSet::from_iter(losses.flat_map(|loss| &loss.dead));
    let entries = status.servers.iter().map(|server| &server.entry);
    // A master that has stopped without backups has saved its log in its own directory.
    let has_returned = |id| status.servers.iter().any(|server| server.entry.replaces == Some(id));
    let lacks_data =
        |id| status.recoveries.iter().any(|report| report.master == id && report.missing.is_some());
    let absent = entries.filter(|entry| {
        dead.contains(&entry.server) || (lacks_data(entry.server) && !has_returned(entry.server))
    });
    let addresses = BTreeSet::from_iter(absent.filter_map(|entry| entry.addresses.first()));
    let addresses =
        Vec::from_iter(addresses.into_iter().map(|address| one_line(address).to_string()));
    let addresses = addresses.join(", ");
    (!addresses.is_empty()).then(|| {
        format!("First start the servers that were at {addresses}, with their directories. If a disk has \
             failed, copy its directory to a good one, and start with the copy.\n")
    })
}

/// The losses that were accepted. Unless `all` is set, those of recovered masters share one line.
fn accepted_note(losses: &[AcceptedLoss], recoveries: &[RecoveryReport], all: bool) -> String {
    let is_listed =
        |loss: &&AcceptedLoss| all || recoveries.iter().any(|of| of.master == loss.master);
    let (listed, past): (Vec<_>, Vec<_>) = losses.iter().partition(is_listed);
    let lines = listed.into_iter().map(|accepted| {
        let what = describe(&accepted.loss);
        format!("Given up from server {}'s log: {what}\n", accepted.master)
    });
    let count = past.len();
    let summary =
        (count > 0).then(|| format!("Losses accepted earlier: {count} (--all lists them)\n"));
    lines.chain(summary).collect()
}

/// The losses that an operator can accept or has accepted. `cut` are those of a power failure. `all`
/// also lists the losses of masters that are recovered.
pub(crate) fn notes(status: &ClusterStatus, cut: &[PowerLoss], all: bool) -> String {
    // The losses of a power failure share one command, so they get no line of their own here.
    let others = status.recoveries.iter();
    let others = others.filter(|report| cut.iter().all(|loss| loss.accept.master != report.master));
    let has_replicas = status.settings.replicas > 0;
    let missing = others.filter_map(|report| {
        let master = report.master;
        let loss = report.missing.as_ref()?;
        let command = accept_command(master, loss);
        if !has_replicas {
            return Some(format!(
                "The data of server {master} is lost, because the cluster has --replicas 0. To serve its \
                 tablets again, without that data: {command}\n"
            ));
        }
        let what = match loss.tail {
            Some(LogPosition::ZERO) => "All",
            _ => "The missing part",
        };
        Some(format!(
            "{what} of server {master}'s log can be recovered if its backups return, or if that server has \
             saved the log in its own directory and returns. To give it up for good: {command}\n"
        ))
    });
    power_note(cut)
        .into_iter()
        .chain(absent_note(status).filter(|_| has_replicas))
        .chain(tearing_note(cut))
        .chain(missing)
        .chain([accepted_note(&status.losses, &status.recoveries, all)])
        .collect()
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::ServerId;
    use ramkeep_wire::coordinator::RecoveryMoments;

    use super::*;

    #[test]
    fn a_power_loss_warns_of_torn_transactions_only_while_a_backup_is_away() {
        let cut = |dead| PowerLoss {
            accept: AcceptedLoss { master: ServerId(1), loss: Loss { dead, ..Loss::default() } },
            kept_until_us: None,
        };
        assert_eq!(tearing_note(&[cut(vec![])]), None);
        let note = tearing_note(&[cut(vec![]), cut(vec![ServerId(2)])]);
        assert!(note.unwrap().contains("a part of a transaction"));
    }

    #[test]
    fn losses_of_recovered_masters_share_one_line() {
        let loss = Loss { tail: Some(LogPosition::ZERO), ..Loss::default() };
        let accepted = |id| AcceptedLoss { master: ServerId(id), loss: loss.clone() };
        let losses = Vec::from_iter((1..=40).map(accepted));
        let under_way = [RecoveryReport {
            master: ServerId(40),
            phase: String::new(),
            stuck: false,
            tablets: 1,
            since_us: 0,
            missing: None,
            moments: RecoveryMoments::default(),
        }];
        let text = accepted_note(&losses, &under_way, false);
        let lines = Vec::from_iter(text.lines());
        assert!(lines[0].starts_with("Given up from server 40's log"), "{text}");
        assert_eq!(lines[1..], ["Losses accepted earlier: 39 (--all lists them)"]);
        assert_eq!(accepted_note(&losses, &under_way, true).lines().count(), 40);
        assert_eq!(accepted_note(&[], &under_way, false), "");
    }
}
