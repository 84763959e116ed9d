//! Recoveries and losses as JSON, and the command that accepts a loss.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use ramkeep_wire::coordinator::{AcceptedLoss, ClusterStatus, Loss, PowerLoss, RecoveryReport};
use ramkeep_wire::{LogPosition, ServerId};
use serde_json::{Value, json};

use crate::failures::named;

/// The command that gives up all that a power failure cut off.
pub const ACCEPT_POWER_LOSS: &str = "ramkeep recovery accept-power-loss";

/// Formats a position for `--after`.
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
    list("--dead", loss.dead.iter().map(ToString::to_string).collect());
    let segments = loss.segments.iter().map(ToString::to_string);
    list("--segments", segments.collect());
    if let Some(after) = loss.tail {
        text += &format!(" --tail --after {}", position(after));
    }
    text
}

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

/// Formats the accepted losses as JSON.
pub fn losses(status: &ClusterStatus) -> Vec<Value> {
    status.losses.iter().map(accepted_json).collect()
}

/// The time up to which a log has all acknowledged writes, in UTC.
fn kept_until(loss: &PowerLoss) -> Option<String> {
    let time = UNIX_EPOCH + Duration::from_micros(loss.kept_until_us?);
    Some(ramkeep_time_text::format_rfc3339_millis(time))
}

/// Describes the interval that a power failure may have cut off a log.
pub fn power_loss_text(loss: &PowerLoss) -> String {
    let master = loss.accept.master;
    match kept_until(loss) {
        Some(time) => {
            format!("server {master}: writes from {time} until the power failed may be lost")
        }
        None => format!("server {master}: the latest writes may be lost; no backup noted a time"),
    }
}

/// The backups that have not come back, and may have synced more of these logs.
pub fn absent_backups(losses: &[PowerLoss]) -> BTreeSet<ServerId> {
    losses.iter().flat_map(|loss| &loss.accept.loss.dead).copied().collect()
}

/// Names the absent backups, and what may be lost without them. `None` if all have come back.
pub fn absent_backups_text(losses: &[PowerLoss], status: &ClusterStatus) -> Option<String> {
    let name = |server| named(status, server);
    let names = Vec::from_iter(absent_backups(losses).into_iter().map(name));
    let verb = match names.len() {
        0 => return None,
        1 => "is",
        _ => "are",
    };
    Some(format!(
        "{} {verb} absent, and may have the only synced copy of a part of a transaction, if another \
         disk was slow, failed or missing when the power failed",
        names.join(", ")
    ))
}

/// Formats the losses of a power failure as JSON.
pub fn power_losses(all: &[PowerLoss]) -> Value {
    let object = |loss: &PowerLoss| {
        let mut json = accepted_json(&loss.accept);
        json["kept_until"] = kept_until(loss).into();
        json["kept_until_ms"] = loss.kept_until_us.map(|us| us / 1_000).into();
        json["accept"] = ACCEPT_POWER_LOSS.into();
        json
    };
    all.iter().map(object).collect()
}

/// Formats one accepted loss as JSON.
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
    fn a_power_loss_shows_its_interval_whatever_a_backups_clock_said() {
        for (kept_until_us, fragment) in [
            (Some(1_798_279_200_123_999), "from 2026-12-26T10:00:00.123Z"),
            (Some(u64::MAX), "from 9999-12-31"),
            (None, "no backup noted a time"),
        ] {
            let master = ServerId(3);
            let loss = Loss::default();
            let loss = PowerLoss { accept: AcceptedLoss { master, loss }, kept_until_us };
            assert!(power_loss_text(&loss).contains(fragment), "{loss:?}");
            let json = &power_losses(&[loss])[0];
            assert_eq!(json["master"], 3);
            assert_eq!(json["kept_until"].is_string(), kept_until_us.is_some());
        }
    }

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
        loss = Loss { segments: vec![SegmentId(7), SegmentId(9)], ..Loss::default() };
        let wanted = "ramkeep recovery accept-loss 1 --segments 7,9";
        assert_eq!(accept_command(ServerId(1), &loss), wanted);
    }
}
