//! Recoveries and losses as text and as JSON, for `status` and `recovery`.

use ramkeep_wire::coordinator::{AcceptedLoss, ClusterStatus, Loss, RecoveryReport};
use ramkeep_wire::{LogPosition, ServerId};
use serde_json::{Value, json};

use crate::columns::Columns;

/// The recoveries under way.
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

/// What is lost, for people.
pub(crate) fn describe(loss: &Loss) -> String {
    let mut parts = Vec::new();
    match loss.segments.len() {
        0 => {}
        1 => parts.push("one segment".to_owned()),
        count => parts.push(format!("{count} segments")),
    }
    if let Some(after) = loss.tail {
        parts.push(format!("the tail after {after:?}"));
    }
    parts.join(" and ")
}

/// As `--after` takes it.
fn position(at: LogPosition) -> String {
    format!("{}+{}", at.segment(), at.offset())
}

/// The command that gives up what is missing.
fn command(master: ServerId, loss: &Loss) -> String {
    let mut text = format!("ramkeep recovery accept-loss {master}");
    let mut list = |flag: &str, ids: Vec<String>| {
        if !ids.is_empty() {
            text += &format!(" {flag} {}", ids.join(","));
        }
    };
    list(
        "--dead",
        loss.dead.iter().map(ToString::to_string).collect(),
    );
    let segments = loss.segments.iter().map(ToString::to_string);
    list("--segments", segments.collect());
    if let Some(after) = loss.tail {
        text += &format!(" --tail --after {}", position(after));
    }
    text
}

/// One line for each loss that an operator can accept or has accepted.
pub(crate) fn notes(status: &ClusterStatus) -> String {
    let missing = status.recoveries.iter().filter_map(|report| {
        let command = command(report.master, report.missing.as_ref()?);
        let master = report.master;
        Some(format!(
            "The missing part of server {master}'s log returns if its backups do. To give it up \
             for good: {command}\n"
        ))
    });
    let lost = status.losses.iter().map(|accepted| {
        let what = describe(&accepted.loss);
        format!("Given up from server {}'s log: {what}\n", accepted.master)
    });
    missing.chain(lost).collect()
}

/// A recovery, for programs.
pub(crate) fn recovery(report: &RecoveryReport) -> Value {
    let missing = report.missing.as_ref().map(|loss| {
        let mut json = loss_json(loss);
        json["accept"] = command(report.master, loss).into();
        json
    });
    json!({
        "master": report.master.0,
        "phase": report.phase,
        "stuck": report.stuck,
        "tablets": report.tablets,
        "since_ms": report.since_us / 1_000,
        "missing": missing,
    })
}

/// The accepted losses, for programs.
pub(crate) fn losses(status: &ClusterStatus) -> Vec<Value> {
    status.losses.iter().map(accepted_json).collect()
}

pub(crate) fn accepted_json(accepted: &AcceptedLoss) -> Value {
    let mut json = loss_json(&accepted.loss);
    json["master"] = accepted.master.0.into();
    json
}

fn loss_json(loss: &Loss) -> Value {
    json!({
        "dead": loss.dead.iter().map(|server| server.0).collect::<Vec<_>>(),
        "segments": loss.segments.iter().map(|segment| segment.0).collect::<Vec<_>>(),
        "tail": loss.tail.is_some(),
        "after": loss.tail.map(position),
    })
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::SegmentId;

    use super::*;

    #[test]
    fn the_command_names_all_that_is_missing_and_nothing_else() {
        let mut loss = Loss {
            dead: vec![ServerId(2), ServerId(3)],
            segments: vec![SegmentId(5)],
            tail: Some(LogPosition::new(SegmentId(9), 70)),
        };
        assert_eq!(
            command(ServerId(1), &loss),
            "ramkeep recovery accept-loss 1 --dead 2,3 --segments 5 --tail --after 9+70"
        );
        loss = Loss {
            segments: vec![SegmentId(7), SegmentId(9)],
            ..Loss::default()
        };
        let wanted = "ramkeep recovery accept-loss 1 --segments 7,9";
        assert_eq!(command(ServerId(1), &loss), wanted);
    }
}
