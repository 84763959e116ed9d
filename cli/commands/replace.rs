//! `ramkeep coordinator replace`: replaces a lost coordinator with a new one.

use std::time::Duration;

use clap::Args;
use ramkeep_command_runtime::coordinators::refusal;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::PeerId;
use ramkeep_wire::coordinator::{Answer, Refused, Request};
use serde_json::json;

#[derive(Clone, Debug, Args)]
pub(super) struct ReplaceArgs {
    /// The number of the coordinator that is lost
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    lost: u32,
    /// The number of the new coordinator; start it first, with --peers naming the others
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    by: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Timeout for the new coordinator to catch up.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl ReplaceArgs {
    pub(super) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let coordinators = CoordinatorClient::of(&self.connect)?;
        self.replace(&coordinators).await?;
        let lost = self.lost;
        let by = self.by;
        output.line(
            format!("coordinator {by} is in the place of coordinator {lost}"),
            &json!({ "lost": lost, "by": by }),
        )?;
        // The replacement is done, so a failure here costs only the advice.
        let members =
            coordinators.status().await.into_iter().flat_map(|status| status.coordinators);
        let addresses = Vec::from_iter(members.filter(|it| it.member).map(|it| it.address));
        if !addresses.is_empty() {
            let advice = format!(
                "give --coordinators {} to all servers, fronts and clients. A client whose list names \
                 no member cannot connect",
                addresses.join(",")
            );
            output.warn("coordinators_changed", &advice);
        }
        Ok(())
    }

    /// Repeats the request until the new coordinator has caught up.
    async fn replace(&self, coordinators: &CoordinatorClient) -> Result<(), Failure> {
        let request = Request::ReplaceCoordinator { lost: PeerId(self.lost), by: PeerId(self.by) };
        let deadline = tokio::time::Instant::now() + REPLACE_TIMEOUT;
        loop {
            let answer = coordinators.answer(&request).await?.answer;
            match answer {
                Answer::Noted => return Ok(()),
                Answer::Refused(Refused::Limit(_)) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Answer::Refused(why) => return Err(refusal(&why)),
                other => return Err(Failure::unexpected(&other)),
            }
        }
    }
}
