//! `ramkeep table quota`: shows or sets the bytes of keys and values that a table may hold.

use std::str::FromStr;

use clap::Args;
use ramkeep_wire::coordinator::Request;
use serde_json::json;

use crate::access::access;
use crate::connect::ConnectArgs;
use crate::coordinators::CoordinatorClient;
use crate::failure::Failure;
use crate::output::Printer;
use crate::units::Size;

/// Arguments of `table quota`.
#[derive(Clone, Debug, Args)]
pub(crate) struct QuotaArgs {
    /// The table's name
    name: String,
    /// The new quota, as 64MiB, or none; only operators may set it
    size: Option<NewQuota>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, Debug)]
struct NewQuota(Option<u64>);

impl FromStr for NewQuota {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(Size(bytes)) => Ok(Self(Some(bytes))),
            Err(_) if text == "none" => Ok(Self(None)),
            Err(why) => Err(format!("{why}; `none` removes the quota")),
        }
    }
}

impl QuotaArgs {
    /// Sets the quota if one is given, and prints the quota.
    pub(crate) async fn run(&self, output: Printer) -> Result<(), Failure> {
        let name = &self.name;
        let table = self.connect.table(name).await?.id();
        let coordinators = CoordinatorClient::of(&self.connect)?;
        let bytes = match self.size {
            Some(NewQuota(bytes)) => {
                let request = Request::SetQuota { table, bytes };
                coordinators.ask(&request).await?;
                bytes
            }
            None => access(&coordinators).await?.quota(table),
        };
        let text = match bytes.map(Size) {
            Some(size) => {
                format!("table {name} may hold {size} of keys and values, split among its servers")
            }
            None => format!("table {name} has no quota"),
        };
        Ok(output.line(text, &json!({ "name": name, "quota_bytes": bytes }))?)
    }
}
