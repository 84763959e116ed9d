//! Accounts that are fields of large Redis hashes, and change through a front.

use std::collections::BTreeMap;

use ramkeep_cluster::ChildProcess;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use ramkeep_resp::client::RedisClient;
use ramkeep_resp::protocol::Reply;
use serde_json::Value;
use tokio::net::TcpStream;

use super::journal::{BankPlan, JournalEntry};
use crate::harness::binary::DrillBinary;
use crate::harness::workload::ClusterAccess;

pub(super) const HASHES: u64 = 16;
/// Fields per hash. A hash of this size is a tree of objects that spans all masters.
const FIELDS: u64 = 3_000;
/// The number of accounts and tallies. They are dealt to the hashes in turn.
pub(crate) const ALL_FIELDS: u64 = HASHES * FIELDS;
/// Part of the error of a command that meets a damaged collection.
const DAMAGED: &str = "the collection is damaged";

/// A connection to the hashes.
pub(crate) struct HashAccounts(RedisClient);

/// The contents of all hashes.
pub(crate) struct HashContents {
    pub(crate) balances: Vec<Option<i64>>,
    /// The hashes that cannot be read, or have other fields than they were given.
    pub(crate) damaged: u64,
}

fn key(hash: u64) -> String {
    format!("accounts{hash}")
}

fn field(account: u64) -> String {
    format!("account{}", account / HASHES)
}

fn accounts_of(hash: u64) -> impl Iterator<Item = u64> {
    (hash..ALL_FIELDS).step_by(HASHES as usize)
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

    pub(crate) async fn fill(front: &ChildProcess, plan: BankPlan) -> Result<(), Failure> {
        let mut connection = Self::connect(&front.address()).await?;
        for hash in 0..HASHES {
            let mut command = vec!["HSET".to_owned(), key(hash)];
            for account in accounts_of(hash) {
                command.extend([field(account), plan.opening_balance(account).to_string()]);
            }
            first_integer(&connection.call(&[command]).await?)?;
        }
        Ok(())
    }

    pub(crate) async fn contents(front: &ChildProcess) -> Result<HashContents, Failure> {
        let mut connection = Self::connect(&front.address()).await?;
        let mut contents = HashContents { balances: vec![None; ALL_FIELDS as usize], damaged: 0 };
        for hash in 0..HASHES {
            let command = vec!["HGETALL".to_owned(), key(hash)];
            let words = match connection.call(&[command]).await?.remove(0) {
                Reply::Array(words) => words,
                Reply::Error(why) if why.contains(DAMAGED) => Vec::new(),
                other => return Err(unexpected(&other)),
            };
            let found = BTreeMap::from_iter(words.chunks(2).filter_map(balance_of_field));
            let mut is_whole = words.len() as u64 == 2 * FIELDS;
            for account in accounts_of(hash) {
                let balance = found.get(field(account).as_bytes()).copied();
                is_whole &= balance.is_some();
                contents.balances[account as usize] = balance;
            }
            contents.damaged += u64::from(!is_whole);
        }
        Ok(contents)
    }

    /// Returns the new value of the tally. Accounts may be overdrawn.
    pub(super) async fn commit(&mut self, entry: JournalEntry) -> Result<i64, Failure> {
        let mut commands = Vec::from_iter(entry.changes().map(|(account, amount)| {
            vec!["HINCRBY".to_owned(), key(account % HASHES), field(account), amount.to_string()]
        }));
        if commands.len() > 1 {
            commands.insert(0, vec!["MULTI".to_owned()]);
            commands.push(vec!["EXEC".to_owned()]);
        }
        let tally = first_integer(&self.call(&commands).await?)?;
        tally.ok_or_else(|| Failure::new("the front answers an increment without a sum"))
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
fn first_integer(replies: &[Reply]) -> Result<Option<i64>, Failure> {
    replies.iter().try_fold(None, |first, reply| match reply {
        Reply::Status(_) => Ok(first),
        Reply::Integer(integer) => Ok(first.or(Some(*integer))),
        Reply::Array(inner) => Ok(first.or(first_integer(inner)?)),
        other => Err(unexpected(other)),
    })
}
