//! What watchers of prefixes cost the writers, and how soon they learn of a write.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::rounds::in_turns;
use ramkeep_benches::{BenchResult, median, print_head, short};
use ramkeep_client::{Change, Client, Error, Table};
use tokio::task::JoinSet;

const WATCHERS: u32 = 100;
/// The folder of the keys that are written.
const BUSY: &str = "busy";
const WRITERS: u32 = 256;
const KEYS_PER_WRITER: u32 = 100;
const ROUNDS: u32 = 5;
const TURN: Duration = Duration::from_secs(1);
const VALUE: [u8; 100] = [7; 100];
/// Timed writes, and the pause before each.
const SAMPLES: usize = 1_000;
const SAMPLE_PAUSE: Duration = Duration::from_millis(3);

/// Starts a watcher for each prefix of `folder`. They end with the result.
async fn watch_all(table: &Table, folder: &str) -> BenchResult<JoinSet<()>> {
    let mut watchers = JoinSet::new();
    for prefix in 0..WATCHERS {
        let mut changes = table.watch_prefix(format!("{folder}/{prefix}/"));
        changes.next().await.transpose()?;
        watchers.spawn(async move {
            while let Some(change) = changes.next().await {
                assert!(matches!(change, Ok(Change::Written(_))), "a watcher has got {change:?}");
            }
        });
    }
    Ok(watchers)
}

/// The writes a second into the prefixes of [`BUSY`].
async fn write_all(table: &Table) -> Result<f64, Error> {
    let began = Instant::now();
    let write = async |writer: u32| {
        let mut writes = 0;
        while began.elapsed() < TURN {
            let prefix = (writer + writes) % WATCHERS;
            let key = format!("{BUSY}/{prefix}/{writer}-{}", writes % KEYS_PER_WRITER);
            table.write(key, VALUE).await?;
            writes += 1;
        }
        Ok::<_, Error>(f64::from(writes))
    };
    let writes: f64 = try_join_all((0..WRITERS).map(write)).await?.into_iter().sum();
    Ok(writes / began.elapsed().as_secs_f64())
}

/// The milliseconds by which each item comes after its write's reply, sorted.
async fn item_delays(written: &Table, watched: &Table) -> BenchResult<Vec<f64>> {
    let mut changes = watched.watch_prefix("timed/");
    changes.next().await.transpose()?;
    let mut delays = Vec::new();
    for sample in 0..SAMPLES {
        let write = async {
            tokio::time::sleep(SAMPLE_PAUSE).await;
            written.write(format!("timed/{sample}"), VALUE).await.map(|_| Instant::now())
        };
        let item = async { changes.next().await.transpose().map(|_| Instant::now()) };
        let (replied, seen) = tokio::try_join!(write, item)?;
        delays.push(seen.saturating_duration_since(replied).as_secs_f64() * 1e3);
    }
    delays.sort_by(f64::total_cmp);
    Ok(delays)
}

/// Prints the rates of writes beside watchers, which have a client and a thread of their own.
pub(crate) fn run() -> BenchResult<()> {
    let writing = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let watching =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let cluster = BenchCluster::start("--servers 3 --transport tcp")?;
    let builder =
        Client::builder().coordinators(&cluster.up.coordinators).transport("tcp".parse()?);
    let writer = writing.block_on(builder.clone().connect())?;
    let watcher = watching.block_on(builder.connect())?;
    // A feed outlives its watcher for some seconds, but not its table. So each turn has a new table.
    let with_table = |folder: Option<&str>, turn: &dyn Fn(&Table, &Table) -> BenchResult<_>| {
        let written = writing.block_on(writer.create_table("written"))?;
        let watched = watching.block_on(watcher.open_table("written"))?;
        let watchers = folder.map(|folder| watching.block_on(watch_all(&watched, folder)));
        let mut watchers = watchers.transpose()?.unwrap_or_default();
        let figures: Vec<f64> = turn(&written, &watched)?;
        if watchers.try_join_next().is_some() {
            return Err("a watcher has ended".into());
        }
        watching.block_on(watchers.shutdown());
        writing.block_on(writer.drop_table("written"))?;
        BenchResult::Ok(figures)
    };

    let cases = [
        ("none", None),
        ("100, and no write matches", Some("idle")),
        ("100, and each write matches one", Some(BUSY)),
    ];
    let all = in_turns(ROUNDS, &cases, |(_, folder)| {
        with_table(*folder, &|written, _| Ok(vec![writing.block_on(write_all(written))?]))
    })?;
    print_head("watchers | writes, op/s | ratio");
    let rates = Vec::from_iter(all.iter().map(|turns| median(turns.concat())));
    for ((name, ..), rate) in cases.iter().zip(&rates) {
        println!("| {name} | {} | {:.2} |", short(*rate), rate / rates[0]);
    }

    let delays = with_table(Some("idle"), &|written, watched| {
        writing.block_on(item_delays(written, watched))
    })?;
    let [median, p99] = [SAMPLES / 2, SAMPLES * 99 / 100].map(|rank| delays[rank]);
    println!(
        "\nAn item comes {median:.2} ms after its write's reply at the median, and {p99:.2} ms at the p99."
    );
    Ok(())
}
