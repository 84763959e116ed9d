//! `ramkeep grant`, `revoke` and `user`: the rights of clients on tables, and blocked names.

use clap::{Args, Subcommand};
use ramkeep_command_runtime::survey::access;
use ramkeep_command_runtime::{Columns, ConnectArgs, CoordinatorClient, Failure, Printer};
use ramkeep_wire::TableId;
use ramkeep_wire::access::{Access, AccessChange, Holder, Rights, Scope};
use ramkeep_wire::coordinator::Request;
use serde_json::{Value, json};

use super::cert;

/// Arguments of `grant` and `revoke`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ChangeArgs {
    /// read, write, admin or all; several as read,write
    rights: Rights,
    #[command(flatten)]
    who: GranteeArgs,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The clients whose rights change.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
struct GranteeArgs {
    /// The client whose certificate has this name
    #[arg(long, value_name = "NAME", value_parser = cert::name)]
    user: Option<String>,
    /// All clients
    #[arg(long)]
    everyone: bool,
}

/// The tables that the rights apply to.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
struct ScopeArgs {
    /// On this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// On all tables, including future ones
    #[arg(long)]
    all_tables: bool,
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct UserArgs {
    #[command(subcommand)]
    blocking: Option<Blocking>,
    /// Show only the rights of this client
    #[arg(value_parser = cert::name)]
    name: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Subcommand)]
enum Blocking {
    /// Refuse all certificates with this name, also on open connections
    ///
    /// An operator cannot block their own name, so one operator is always left. Processes of the
    /// servers' own user may always do everything, and `ramkeep cert operator` makes another
    /// operator.
    Block(BlockArgs),
    /// Accept certificates with this name again
    Unblock(BlockArgs),
}

/// Arguments of `user block` and `unblock`.
#[derive(Clone, Debug, Args)]
struct BlockArgs {
    /// The name in the certificates, of a client or operator
    #[arg(value_parser = cert::name)]
    name: String,
    /// The name belongs to a server: the server counts as dead, and its replicas as lost
    #[arg(long)]
    server: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl BlockArgs {
    async fn run(&self, blocked: bool, output: Printer) -> Result<(), Failure> {
        let holder = if self.server { Holder::Server } else { Holder::User };
        let who = holder(self.name.clone());
        let (text, json) = match blocked {
            true => (
                format!("{who} is blocked: every certificate with that name is refused"),
                json!({ "blocked": holder_json(&who) }),
            ),
            false => (format!("{who} is not blocked"), json!({ "unblocked": holder_json(&who) })),
        };
        let request = Request::Block { who, blocked };
        let coordinators = CoordinatorClient::of(&self.connect)?;
        coordinators.ask(&request).await?;
        Ok(output.line(text, &json)?)
    }
}

impl ChangeArgs {
    /// Grants or revokes the rights, and prints the resulting rights.
    pub(crate) async fn run(&self, granted: bool, output: Printer) -> Result<(), Failure> {
        let who = self.who.user.as_deref();
        let table_name = self.scope.table.as_deref();

        let client = self.connect.client().await?;
        let connect = &self.connect;
        let table = match table_name {
            Some(name) => Some(connect.explain(name, client.open_table(name).await).await?.id()),
            None => None,
        };
        let user = who.map(str::to_owned);
        let change = AccessChange { scope: Scope { user, table }, rights: self.rights, granted };
        let rights = client.change_access(change).await;
        let rights = connect.explain(table_name.unwrap_or_default(), rights).await?;
        let others = match who {
            Some(_) => Vec::new(),
            None => {
                others_with_rights(&access(&CoordinatorClient::of(&self.connect)?).await?, table)
            }
        };
        let mut text = format!(
            "{} may now do this with {}: {rights}",
            who.map_or("every client".to_owned(), |user| format!("client {user}")),
            table_name.map_or("all tables".to_owned(), |table| format!("table {table}")),
        );
        if !others.is_empty() {
            text +=
                &format!("\nthese clients also have rights of their own: {}", others.join(", "));
        }
        Ok(output.line(text, &rights_json(who, table_name, rights))?)
    }
}

impl UserArgs {
    /// Shows the rights, or blocks or unblocks a name.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        match &self.blocking {
            None => self.show(output).await,
            Some(Blocking::Block(named)) => named.run(true, output).await,
            Some(Blocking::Unblock(named)) => named.run(false, output).await,
        }
    }

    async fn show(&self, output: Printer) -> Result<(), Failure> {
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let tables = coordinators.tables().await?;
        let access = access(&coordinators).await?;
        let is_selected =
            |who: &&Holder| self.name.as_deref().is_none_or(|name| name == who.name());
        let blocked: Vec<_> = access.blocked().iter().filter(is_selected).cloned().collect();
        let access = match &self.name {
            Some(user) => access.of(user),
            None => access,
        };
        let name = |id: TableId| {
            let found = tables.iter().find(|table| table.table == id);
            found.map_or_else(|| id.to_string(), |table| table.name.clone())
        };
        let mut columns = Columns::new(["client", "table", "may"]);
        let mut json = Vec::new();
        for (scope, rights) in access.iter() {
            let table = scope.table.map(name);
            json.push(rights_json(scope.user.as_deref(), table.as_deref(), rights));
            columns.row([
                scope.user.clone().unwrap_or_else(|| "(everyone)".to_owned()),
                table.unwrap_or_else(|| "(all tables)".to_owned()),
                rights.to_string(),
            ]);
        }
        let mut text = match &self.name {
            _ if !json.is_empty() => columns.to_string(),
            Some(name) => format!("{name} was given no right; operators may do everything\n"),
            None => "no client has a right; operators may do everything\n".to_owned(),
        };
        text.extend(blocked.iter().map(|who| format!("{who} is blocked\n")));
        let blocked: Vec<_> = blocked.iter().map(holder_json).collect();
        let json = json!({ "rights": json, "blocked": blocked });
        Ok(output.line(text.trim_end(), &json)?)
    }
}

/// The clients that were granted rights by name on `table` (`None`: on any table).
fn others_with_rights(access: &Access, table: Option<TableId>) -> Vec<String> {
    let is_there = |scope: &Scope| table.is_none() || scope.table.is_none() || scope.table == table;
    let named = access.iter().filter(|(scope, _)| is_there(scope));
    let mut named: Vec<_> = named.filter_map(|(scope, _)| scope.user.clone()).collect();
    named.dedup();
    named
}

fn holder_json(who: &Holder) -> Value {
    match who {
        Holder::User(name) => json!({ "user": name }),
        Holder::Server(name) => json!({ "server": name }),
    }
}

fn rights_json(user: Option<&str>, table: Option<&str>, rights: Rights) -> Value {
    json!({ "client": user, "table": table, "may": rights.to_string() })
}
