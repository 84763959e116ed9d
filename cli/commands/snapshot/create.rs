//! `ramkeep snapshot create`.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::{FutureExt, StreamExt};
use ramkeep_command_runtime::survey::copying_after_takeover;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer, Size, units};
use ramkeep_snapshot::shell::{
    Draft, Error, Label, Manifest, ShareCheck, Taken, TakingEvent, parse_name, take,
};
use ramkeep_snapshot::take::{TakeError, TakeOptions};
use ramkeep_transfer::snapshots::{admit, failure};
use ramkeep_transfer::{Observer, StepProgress, StopRequests, unless_stopped};
use ramkeep_wire::limits::MAX_SNAPSHOT_WRITE_DELAY;
use ramkeep_wire::plural::count;

use super::LocationArgs;
use super::list::snapshot_json;
use crate::terminal::{Activity, TerminalObserver};

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    place: LocationArgs,
    /// A name for the snapshot, which you can give to --snapshot instead of its id
    #[arg(long, value_parser = parse_name, env = "RAMKEEP_SNAPSHOT_NAME")]
    name: Option<String>,
    /// Share the files of the previous snapshot if their lengths are right, without reading them
    #[arg(long)]
    trust_lengths: bool,
    /// The longest time for which a slow location may delay a master's writes. After a longer delay, the
    /// snapshot fails
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = write_delay)]
    max_write_delay: Duration,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn write_delay(text: &str) -> Result<Duration, String> {
    let most = ramkeep_time_text::format_duration(MAX_SNAPSHOT_WRITE_DELAY);
    match units::duration(text)? {
        delay if delay <= MAX_SNAPSHOT_WRITE_DELAY => Ok(delay),
        _ => Err(format!("at most {most} are allowed")),
    }
}

impl CreateArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let start = Instant::now();
        let location = self.place.open()?;
        let cluster = admit(&CoordinatorClient::of(&self.connect)?).await?;
        let mut stops = TerminalObserver(output).stop_requests()?;
        let activity = Activity::new("looking for the previous snapshot");
        let begin = Draft::begin(&location, cluster, self.name.clone());
        let draft = unless_stopped(&mut stops, async { begin.await.map_err(failure) }).await?;
        drop(activity);
        // A failure or a signal must reach `discard`, or the files would stay until a prune.
        let taken = match self.fill(&draft, &mut stops, output).await {
            Ok(taken) => taken,
            Err(failure) => {
                let _activity = Activity::new("removing the unfinished snapshot");
                let discard = async { Ok(draft.discard().await) };
                return Err(match unless_stopped(&mut stops, discard).await {
                    Ok(Ok(())) => failure.because("no snapshot is made"),
                    _ => failure.because("no snapshot is made, and a prune removes what is left"),
                });
            }
        };
        let label = draft.label().clone();
        let activity = Activity::new("writing the manifest");
        let manifest = draft.publish(&taken.cut, taken.time).await;
        drop(activity);
        let manifest = manifest.map_err(failure)?;
        if manifest.tables.is_empty() {
            let text = "the cluster has no tables, so this snapshot is empty; if the cluster replaces a lost cluster, `ramkeep snapshot \
                 restore` names the lost cluster's snapshot";
            output.warn("empty", text);
        }
        report(output, &label, &manifest, &taken, start)
    }

    async fn fill(
        &self,
        draft: &Draft<'_>,
        stops: &mut StopRequests,
        output: Printer,
    ) -> Result<Taken, Failure> {
        let how = if self.trust_lengths { ShareCheck::Length } else { ShareCheck::Contents };
        let activity = Activity::counting("checking the previous snapshot");
        let progress = |done, total| activity.show(done, total);
        let check = async { draft.check_earlier(how, &progress).await.map_err(failure) };
        let damage = unless_stopped(stops, check).await?;
        drop(activity);
        if let Some(first) = damage.first() {
            let text = format!(
                "the previous snapshot is damaged in {}, which this one does not share: {first}",
                count(damage.len(), "file")
            );
            output.warn("damaged", &text);
        }
        let mut options = TakeOptions::new([0; 16]);
        getrandom::fill(&mut options.nonce)?;
        options.write_delay = self.max_write_delay;
        options.timeout = options.timeout.max(self.connect.deadline);
        let activity = Activity::counting("cutting the logs");
        let on_event = |event| match event {
            TakingEvent::Waits(obstacle) => {
                tracing::info!(%obstacle, "trying again");
                activity.0.set_message(format!("waiting: {obstacle}"));
            }
            TakingEvent::Stored(done, total) => {
                activity.0.set_message("copying");
                activity.show(done, total);
            }
        };
        let identity = self.connect.credentials.identity()?;
        let coordinators = self.connect.addresses();
        let taken =
            take(draft, identity, coordinators, options, &on_event, stops.next().map(drop)).await;
        match taken {
            Err(error @ Error::Take(TakeError::NoCut { .. })) => {
                Err(self.with_adoption(failure(error)).await)
            }
            taken => taken.map_err(failure),
        }
    }

    /// Adds a hint if a standby is still copying, because no log can be cut meanwhile.
    async fn with_adoption(&self, failure: Failure) -> Failure {
        match copying_after_takeover(&self.connect).await {
            Some(copying) => failure.because(format_args!(
                "{copying}, so allow a longer --deadline, or see `ramkeep status`"
            )),
            None => failure,
        }
    }
}

fn report(
    output: Printer,
    label: &Label,
    manifest: &Manifest,
    taken: &Taken,
    start: Instant,
) -> Result<(), Failure> {
    let milliseconds = |time: Duration| time.as_micros() as f64 / 1e3;
    let [paused, delayed] = [taken.report.paused, taken.report.delayed].map(milliseconds);
    let seconds = start.elapsed().as_secs_f64();
    let mut text = format!(
        "snapshot {label} has {} in {}\ncopied {} in {seconds:.2} s; writes paused for {paused:.1} ms",
        count(manifest.tables.len(), "table"),
        Size(manifest.bytes()),
        Size(taken.copied),
    );
    if delayed > 0.0 {
        text += &format!(", and waited {delayed:.0} ms in all for the copy");
    }
    let mut json = snapshot_json(label, Some(manifest));
    json["copied_bytes"] = taken.copied.into();
    json["seconds"] = seconds.into();
    json["pauses"] = taken.report.pauses.into();
    json["paused_ms"] = paused.into();
    json["delayed_ms"] = delayed.into();
    Ok(output.line(text, &json)?)
}
