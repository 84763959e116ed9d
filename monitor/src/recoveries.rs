//! Recoveries and losses as JSON, and the command that accepts a loss.

use ramkeep_wire::coordinator::{AcceptedLoss, ClusterStatus, Loss, RecoveryReport};
use ramkeep_wire::{LogPosition, ServerId};
use serde_json::{Value, json};

/// As `--after` takes it.
fn position(at: LogPosition) -> String {
    format!("{}+{}", at.segment(), at.offset())
}

/// The command that gives up what is missing.
pub fn accept_command(master: ServerId, loss: &Loss) -> String {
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

/// A recovery, for programs.
pub fn recovery(report: &RecoveryReport) -> Value {
    let missing = report.missing.as_ref().map(|loss| {
        let mut json = loss_json(loss);
        json["accept"] = accept_command(report.master, loss).into();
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
pub fn losses(status: &ClusterStatus) -> Vec<Value> {
    status.losses.iter().map(accepted_json).collect()
}

/// One accepted loss, for programs.
pub fn accepted_json(accepted: &AcceptedLoss) -> Value {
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
            accept_command(ServerId(1), &loss),
            "ramkeep recovery accept-loss 1 --dead 2,3 --segments 5 --tail --after 9+70"
        );
        loss = Loss {
            segments: vec![SegmentId(7), SegmentId(9)],
            ..Loss::default()
        };
        let wanted = "ramkeep recovery accept-loss 1 --segments 7,9";
        assert_eq!(accept_command(ServerId(1), &loss), wanted);
    }
}
