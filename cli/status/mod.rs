//! `ramkeep status`: the state of the cluster.

mod certificates;
mod figures;
mod json;
mod prometheus;
pub(crate) mod recoveries;
mod server;
mod text;

pub(crate) use figures::frames_bound;

use clap::Args;
use ramkeep_rpc::Address;
use ramkeep_wire::coordinator::{Answer, Request};
use serde_json::Value;

use self::certificates::Certificates;
use crate::connect::ConnectArgs;
use crate::coordinators::CoordinatorClient;
use crate::failure::Failure;
use crate::output::Printer;
use crate::servers;

/// Flags of `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Ask this server itself, not the coordinator
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) server: Option<Address>,
    /// As text for Prometheus
    #[arg(long, conflicts_with = "server")]
    pub(crate) prometheus: bool,
    /// List every table, tablet and crashed server, as --json does
    #[arg(long, conflicts_with_all = ["server", "prometheus"])]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// With more tablets than this, the text gives only their number.
const MAX_TABLETS_SHOWN: usize = 32;

/// The warning for a cluster that runs with `--insecure`.
const INSECURE: &str =
    "INSECURE: whoever reaches its processes may read, change and remove everything\n";

/// Asks the coordinator, or one server, and prints the answer.
pub(crate) async fn run(args: &StatusArgs, output: Printer) -> Result<(), Failure> {
    if args.prometheus && output.is_json() {
        return Err(Failure::usage(
            "--prometheus is a format of its own: leave --json out",
        ));
    }
    // Only an insecure cluster answers an insecure client.
    let insecure = args.connect.credentials.insecure;
    let warning = if insecure { INSECURE } else { "" };
    let credentials = &args.connect.credentials;
    let line = |text: &str, mut json: Value, certificates: &Certificates| {
        json["insecure"] = insecure.into();
        json["certificates"] = certificates.json();
        let expiring = certificates.warnings();
        output.line(
            format_args!("{warning}{expiring}{}", text.trim_end()),
            &json,
        )
    };
    if let Some(address) = &args.server {
        let status = servers::ask(
            address,
            &credentials.identity()?,
            None,
            args.connect.deadline,
        )
        .await?;
        let certificates = Certificates::collect(credentials, [address.clone()]).await?;
        return Ok(line(
            &server::text(&status),
            server::json(&status),
            &certificates,
        )?);
    }
    let coordinators = CoordinatorClient::of(&args.connect)?;
    let mut response = coordinators.ask(&Request::Status).await?;
    let Answer::Status(status) = &mut response.answer else {
        return Err(Failure::unexpected(&response.answer));
    };
    let certificates = Certificates::collect(credentials, certificates::listeners(status));
    if args.prometheus {
        let text = prometheus::status(status, response.ballot, &certificates.await?);
        return Ok(output.line(text.map_err(Failure::new)?.trim_end(), &Value::Null)?);
    }
    let identity = credentials.identity()?;
    let (certificates, ()) = tokio::join!(certificates, servers::update_figures(status, &identity));
    let certificates = certificates?;
    if output.is_json() {
        let tables = coordinators.tables().await?;
        return Ok(line(
            "",
            json::status(status, &tables, response.ballot),
            &certificates,
        )?);
    }
    let tables = match args.all || status.count_tablets(|_| true) <= MAX_TABLETS_SHOWN {
        true => coordinators.tables().await?,
        false => Vec::new(),
    };
    let text = text::status(status, &tables, args.all, response.ballot);
    Ok(line(&text, Value::Null, &certificates)?)
}
