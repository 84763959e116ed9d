//! Counts the TCP segments of a run. On a busy machine, such a count is steadier than a time.

use std::ops::Range;
use std::time::Duration;

use crate::clock;

/// Waits until `time` is over. Returns the segments with data that all processes of this machine have
/// sent in it, without retransmissions.
pub(crate) async fn segments_during(time: &Range<Duration>) -> Option<u64> {
    let first = segments_at(time.start).await?;
    segments_at(time.end).await?.checked_sub(first)
}

async fn segments_at(time: Duration) -> Option<u64> {
    tokio::time::sleep(time.saturating_sub(clock::now())).await;
    segments_in(&std::fs::read_to_string("/proc/net/netstat").ok()?)
}

/// The file has a line of names, and below it a line of their values.
fn segments_in(netstat: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter(|line| line.starts_with("TcpExt:"));
    let column = lines.next()?.split(' ').position(|name| name == "TCPOrigDataSent")?;
    lines.next()?.split(' ').nth(column)?.parse().ok()
}

#[cfg(test)]
#[test]
fn the_counter_is_found_by_its_name() {
    assert_eq!(segments_in("TcpExt: A TCPOrigDataSent B\nTcpExt: 1 2 3\nIpExt: C\n"), Some(2));
    assert_eq!(segments_in("TcpExt: A\nTcpExt: 1\n"), None);
}
