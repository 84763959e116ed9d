//! Accounts that are fields of large Redis hashes, and change through a front.

use std::collections::BTreeMap;

use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use ramkeep_resp::client::RedisClient;
use ramkeep_resp::protocol::Reply;
use serde_json::Value;
use tokio::net::TcpStream;

use super::journal::OPENING_BALANCE;
use crate::drills::power::accounts::AccountWriter;
use crate::harness::binary::DrillBinary;
use crate::harness::front::DrillFront;
use crate::harness::workload::ClusterAccess;

const HASHES: u64 = 16;
/// Fields per hash. A hash of this size is a tree of objects that spans all masters.
const FIELDS: u64 = 3_000;
/// Part of the error of a command that meets a damaged collection.
const DAMAGED: &str = "the collection is damaged";

/// A connection to the hashes.
pub(crate) struct HashAccounts(RedisClient);

/// The contents of all hashes.
#[derive(Default)]
pub(crate) struct HashContents {
    pub(crate) balances: Vec<Option<i64>>,
    /// The hashes that cannot be read, or have other fields than they were given.
    pub(crate) damaged: u64,
}

fn key(hash: u64) -> String {
    format!("accounts{hash}")
}

fn field(number: u64) -> String {
    format!("account{number}")
}

impl HashAccounts {
    pub(crate) async fn connect(address: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(RedisClient::new(stream)))
    }

    async fn call(&mut self, commands: &[Vec<String>]) -> Result<Vec<Reply>, Failure> {
        let replies = self.0.pipeline(commands, WAIT_TIMEOUT).await;
        replies.map_err(|error| Failure::new(format_args!("the front does not answer: {error}")))
    }

    pub(crate) async fn fill(front: &DrillFront) -> Result<(), Failure> {
        let mut connection = Self::connect(front.address()).await?;
        for hash in 0..HASHES {
            let mut command = vec!["HSET".to_owned(), key(hash)];
            command.extend(
                (0..FIELDS).flat_map(|number| [field(number), OPENING_BALANCE.to_string()]),
            );
            succeeded(&connection.call(&[command]).await?)?;
        }
        Ok(())
    }

    pub(crate) async fn contents(front: &DrillFront) -> Result<HashContents, Failure> {
        let mut connection = Self::connect(front.address()).await?;
        let mut contents = HashContents::default();
        for hash in 0..HASHES {
            let command = vec!["HGETALL".to_owned(), key(hash)];
            let words = match connection.call(&[command]).await?.remove(0) {
                Reply::Array(words) => words,
                Reply::Error(why) if why.contains(DAMAGED) => Vec::new(),
                other => return Err(unexpected(&other)),
            };
            let found = BTreeMap::from_iter(words.chunks(2).filter_map(balance_of_field));
            let balances = (0..FIELDS).map(|number| found.get(field(number).as_bytes()).copied());
            let balances = Vec::from_iter(balances);
            let is_whole = words.len() == 2 * balances.len() && !balances.contains(&None);
            contents.damaged += u64::from(!is_whole);
            contents.balances.extend(balances);
        }
        Ok(contents)
    }
}

/// The damaged collections that `ramkeep resp check` finds. It also reads what no command shows.
pub(crate) async fn found_by_check(access: &ClusterAccess) -> Result<u64, Failure> {
    let mut command = DrillBinary::OWN.command(access, &["resp", "check"])?;
    let output = command.output().await?;
    // The command prints its summary even if it fails because of damage.
    let printed = String::from_utf8_lossy(&output.stdout);
    let summary = printed.lines().last().unwrap_or_default();
    let summary: Value = serde_json::from_str(summary).unwrap_or_default();
    summary["damaged"].as_u64().ok_or_else(|| {
        let said = String::from_utf8_lossy(&output.stderr);
        Failure::new(format_args!("`resp check` failed: {}", said.trim_end()))
    })
}

fn balance_of_field(pair: &[Reply]) -> Option<(&[u8], i64)> {
    let [Reply::Bulk(field), Reply::Bulk(value)] = pair else {
        return None;
    };
    Some((field, str::from_utf8(value).ok()?.parse().ok()?))
}

fn unexpected(reply: &Reply) -> Failure {
    match reply {
        Reply::Error(why) => Failure::new(format_args!("the front answers: {why}")),
        _ => Failure::new("a reply of the front has the wrong type"),
    }
}

/// Fails if a reply is an error, or says that a `MULTI` has not run.
fn succeeded(replies: &[Reply]) -> Result<(), Failure> {
    replies.iter().try_for_each(|reply| match reply {
        Reply::Status(_) | Reply::Integer(_) => Ok(()),
        Reply::Array(inner) => succeeded(inner),
        other => Err(unexpected(other)),
    })
}

impl AccountWriter for HashAccounts {
    const ACCOUNTS: u64 = HASHES * FIELDS;
    const TRANSFER_ONE_IN: u64 = 2;

    async fn add(&mut self, changes: &[(u64, i64)]) -> Result<(), Failure> {
        let increment = |(account, amount): &(u64, i64)| {
            let key = key(account / FIELDS);
            let field = field(account % FIELDS);
            vec!["HINCRBY".to_owned(), key, field, amount.to_string()]
        };
        let mut commands = Vec::from_iter(changes.iter().map(increment));
        if commands.len() > 1 {
            commands.insert(0, vec!["MULTI".to_owned()]);
            commands.push(vec!["EXEC".to_owned()]);
        }
        succeeded(&self.call(&commands).await?)
    }
}
