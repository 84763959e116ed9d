//! `ramkeep clients`, `slow` and `hot`: what the masters know of their clients.

mod clients;
mod hot;
mod slow;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use ramkeep_command_runtime::connect::link_to_server;
use ramkeep_command_runtime::output::escaped;
use ramkeep_command_runtime::survey::listeners;
use ramkeep_command_runtime::{ConnectArgs, CoordinatorClient, Failure, FailureKind, Printer};
use ramkeep_rpc::{Address, CallError, Caller, Closed, Identity};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::inspect::{ClientName, InspectRequest, InspectResponse};
use ramkeep_wire::{Party, ServerId, TableId, postcards};
use tokio::time::timeout;

pub(crate) use self::clients::clients;
pub(crate) use self::hot::HotArgs;
pub(crate) use self::slow::slow;

/// Timeout for connecting to a server, and for each request.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Flags of `clients` and `slow`.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// Show at most this many rows
    #[arg(long, default_value_t = 20, value_name = "COUNT")]
    rows: usize,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Connections to the live servers.
struct Servers {
    coordinators: CoordinatorClient,
    callers: Vec<(ServerId, Result<Caller, Failure>)>,
}

impl Servers {
    /// Connects to all live servers. Warns of recoveries, whose keys and clients no server reports.
    async fn connect(args: &ConnectArgs, output: Printer) -> Result<Self, Failure> {
        let coordinators = CoordinatorClient::of(args)?;
        let status = coordinators.status().await?;
        let identity = args.credentials.identity()?;
        let mut states = status.servers.iter().map(|server| server.entry.state);
        if !states.any(|state| state == ServerState::Up) {
            return Err(
                FailureKind::Unavailable.with_message("no server is up: see `ramkeep doctor`")
            );
        }
        for server in status.recoveries.iter().map(|recovery| recovery.master) {
            let text =
                format!("server {server} is left out: it has crashed, and is being recovered");
            output.warn("server_left_out", &text);
        }
        identity.join(status.cluster);
        let identity = &identity;
        let servers = listeners(&status).into_iter().filter_map(|(party, address)| {
            let server = party.as_server()?;
            Some(async move { (server, caller(server, &address, identity).await) })
        });
        let callers = join_all(servers).await;
        Ok(Self { coordinators, callers })
    }

    /// Queries all servers concurrently. A server that fails causes a warning and is not queried
    /// again. Fails if all servers fail.
    async fn query(
        &mut self,
        output: Printer,
        request: impl Fn(ServerId) -> InspectRequest,
    ) -> Result<Vec<(ServerId, InspectResponse)>, Failure> {
        let queried = self.callers.drain(..).map(|(server, caller)| {
            let request = request(server);
            async move { (server, async { call(caller?, request).await }.await) }
        });
        let mut answers = Vec::new();
        let mut failures = Vec::new();
        for (server, outcome) in join_all(queried).await {
            match outcome {
                Ok((caller, answer)) => {
                    self.callers.push((server, Ok(caller)));
                    answers.push((server, answer));
                }
                Err(failure) => failures.push((server, failure)),
            }
        }
        if answers.is_empty() && !failures.is_empty() {
            return Err(failures.swap_remove(0).1);
        }
        for (server, failure) in failures {
            output.warn("server_left_out", &format!("server {server} is left out: {failure}"));
        }
        Ok(answers)
    }

    async fn table_names(&self) -> Result<TableNames, Failure> {
        let tables = self.coordinators.tables().await?.into_iter();
        Ok(TableNames(tables.map(|table| (table.table, table.name)).collect()))
    }
}

async fn caller(server: ServerId, address: &str, identity: &Identity) -> Result<Caller, Failure> {
    let failed =
        |why: String| FailureKind::Unavailable.with_message(format_args!("{address}: {why}"));
    let parsed = address.parse::<Address>().map_err(|why| failed(why.to_string()))?;
    let link = link_to_server(&parsed, identity, Party::server(server));
    let link = match timeout(SERVER_TIMEOUT, link).await {
        Ok(link) => link.map_err(|why| failed(why.to_string()))?,
        Err(_) => return Err(failed("it does not answer".to_owned())),
    };
    Ok(Caller::new(link))
}

async fn call(
    caller: Caller,
    request: InspectRequest,
) -> Result<(Caller, InspectResponse), Failure> {
    let payload = postcards::encode(&request);
    let answer =
        caller.call(Kind::InspectRequest, &payload, SERVER_TIMEOUT).await.map_err(call_failed)?;
    Ok((caller, postcards::decode(&answer).map_err(Failure::new)?))
}

fn call_failed(error: CallError) -> Failure {
    match error {
        CallError::Closed(Closed::Refused(Refusal::Role(_))) => FailureKind::Denied
            .with_message("a client may not see other clients: use an operator's certificate"),
        error => FailureKind::Unavailable.with_message(error),
    }
}

fn unexpected(server: ServerId) -> Failure {
    Failure::new(format_args!("the answer of server {server} does not fit the request"))
}

struct TableNames(BTreeMap<TableId, String>);

impl TableNames {
    /// The table's name, or `None` if the table was dropped or never existed.
    fn of(&self, table: TableId) -> Option<&str> {
        self.0.get(&table).map(String::as_str)
    }

    fn text(&self, table: TableId) -> String {
        self.of(table).map_or_else(|| "-".to_owned(), |name| escaped(name.as_bytes()))
    }
}

/// The cells of a client: its address and its name.
fn client_cells(client: &ClientName) -> [String; 2] {
    let name = client.certified.as_deref().unwrap_or("-");
    [client.address.as_str(), name].map(|text| escaped(text.as_bytes()))
}

/// Whole seconds, as in `1h 5m 3s`.
fn age(micros: u64) -> String {
    ramkeep_time_text::format_duration(Duration::from_secs(micros / 1_000_000))
}
