//! What a service sees of its client in spans, logs and counters.

use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use ramkeep_client::Error;
use ramkeep_testkit::Cluster;
use tracing::{Instrument, Level};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

use crate::transactions::LONG_DEADLINE;

static LOG: Mutex<String> = Mutex::new(String::new());

struct LogWriter;

impl std::io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        LOG.lock().push_str(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn queued_commits_keep_their_parents_and_losses_are_logged() -> Result<(), Error> {
    // The client's own threads log too, so the subscriber is global, and sees the other tests.
    let lines = tracing_subscriber::fmt::layer().with_span_events(FmtSpan::CLOSE).with_ansi(false);
    let filter = filter_fn(|what| *what.level() <= Level::INFO || what.name() == "commit");
    tracing_subscriber::registry().with(lines.with_writer(|| LogWriter)).with(filter).init();
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(LONG_DEADLINE);
    let table = client.create_table("logged").await?;
    let guard = table.lock("secret", Duration::from_hours(1)).await?;
    // From the first new value on, the keeper runs the commits.
    guard.set_value("secret").await?;
    let commits = (0..50_u8).map(|key| {
        let mut tx = client.transaction();
        tx.require_lock(&guard);
        tx.write(&table, [key], "secret");
        tx.commit().instrument(tracing::info_span!("request", key))
    });
    try_join_all(commits).await?;
    assert_eq!(client.counters().reconnects, 0);
    cluster.crash_server().await?;
    table.remove("secret").await?;
    guard.lost().await;
    assert!(client.counters().reconnects > 0);

    let log = LOG.lock().clone();
    let commits = (0..50).map(|key| {
        format!(r#"request{{key={key}}}:commit{{count=2 table_name="logged" outcome="Ok"}}"#)
    });
    let losses = [r#"a lock or membership is lost table="logged""#, "a connection is lost"];
    for line in commits.chain(losses.map(str::to_owned)) {
        assert!(log.contains(&line), "{line}");
    }
    assert!(!log.contains("secret"));
    Ok(())
}
