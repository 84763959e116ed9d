//! The data of transactions, and what each kind of transaction does with it.
//!
//! Accounts are in two tables. Each has a balance, and a list of the last attempts that wrote it. The
//! balances add up to 0. One *token* goes from key to key, so keys also come and go.

use ramkeep_client::Object;

use crate::check::serial::{AttemptHistory, AttemptNumber};
use crate::rng::Rng;

/// The keys below this are accounts, and the next [`TOKENS`] may have the token.
pub(crate) const ACCOUNTS: u64 = 6;
pub(crate) const TOKENS: u64 = 3;
/// The key that a whole crowd reads. The keys of its members follow, all in a table of their own.
pub(crate) const POPULAR: u64 = 100;
/// The first table is ordered, and has the even keys.
pub(crate) const TABLES: [&str; 2] = ["bank0", "bank1"];
/// The start of the keys that transactions also write to the tellers' journal. No check reads them.
pub(crate) const JOURNAL_PREFIX: &[u8] = b"journal-";
/// A transfer that would take an account below this gives up.
const OVERDRAFT: i64 = -40;
/// Attempts in a list.
const LISTED: usize = 12;

fn is_token(key: u64) -> bool {
    (ACCOUNTS..ACCOUNTS + TOKENS).contains(&key)
}

pub(crate) fn name(key: u64) -> Vec<u8> {
    format!("bank-{key}").into_bytes()
}

pub(crate) fn key_of(name: &[u8]) -> Option<u64> {
    str::from_utf8(name.strip_prefix(b"bank-")?).ok()?.parse().ok()
}

/// The value of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) balance: i64,
    /// The newest first.
    list: Vec<AttemptNumber>,
}

impl Account {
    pub(crate) fn writer(&self) -> AttemptNumber {
        self.list.first().copied().unwrap_or(0)
    }

    /// The value that an attempt writes over this one.
    pub(crate) fn changed(&self, by: AttemptNumber, more: i64) -> Vec<u8> {
        let list = Vec::from_iter(std::iter::once(&by).chain(&self.list).take(LISTED));
        let balance = self.balance + more;
        format!(r#"{{"kind":"any","balance":{balance},"list":{list:?}}}"#).into_bytes()
    }

    /// What was read of a key. Records a value that its attempt has not written.
    pub(crate) fn of(attempts: &mut AttemptHistory, key: u64, object: Option<&Object>) -> Self {
        let Some(value) = object.map(|object| &object.value[..]) else {
            return Self::default();
        };
        let text = String::from_utf8_lossy(value);
        let words = text.split(|character: char| !character.is_ascii_digit() && character != '-');
        let mut numbers = words.filter_map(|word| word.parse::<i64>().ok());
        let account = Self {
            balance: numbers.next().unwrap_or(0),
            list: numbers.map(|number| number as usize).collect(),
        };
        let writes = attempts.all.get(account.writer()).map(|attempt| &attempt.writes);
        if writes.is_some_and(|all| all.contains(&(key, value.to_vec()))) {
            return account;
        }
        attempts.violations.push(format!("nobody wrote {text} to key {key}"));
        Self::default()
    }
}

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Business {
    /// Moves an amount from one account to another, or gives up.
    Transfer(u64, u64, i64),
    /// Appends to the lists of these accounts.
    Append(Vec<u64>),
    /// Reads two accounts and changes the first. Two of these in opposite order are a write skew.
    Skew(u64, u64),
    /// Reads these keys and changes the first.
    Review(Vec<u64>),
    /// Gives the token to the next key.
    PassToken,
    /// Reads all keys.
    Audit,
}

impl Business {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        let first = rng.below(0..ACCOUNTS);
        let other = (first + rng.below(1..ACCOUNTS)) % ACCOUNTS;
        match rng.below(0..10) {
            0..=2 => Self::Transfer(first, other, rng.below(1..30) as i64),
            3 | 4 => {
                Self::Append((0..ACCOUNTS).filter(|key| *key == first || rng.percent(30)).collect())
            }
            5 | 6 => Self::Skew(first % 2, 1 - first % 2),
            7 => Self::PassToken,
            _ => Self::Audit,
        }
    }

    /// The keys that it reads, in order.
    pub(crate) fn keys(&self) -> Vec<u64> {
        match self {
            Self::Transfer(first, other, _) | Self::Skew(first, other) => vec![*first, *other],
            Self::Append(keys) | Self::Review(keys) => keys.clone(),
            Self::PassToken => (ACCOUNTS..ACCOUNTS + TOKENS).collect(),
            Self::Audit => (0..ACCOUNTS + TOKENS).collect(),
        }
    }

    /// What the attempt `by` writes or removes after these reads.
    pub(crate) fn changes(
        &self,
        by: AttemptNumber,
        read: &[(u64, Account)],
    ) -> Vec<(u64, Option<Vec<u8>>)> {
        let add = |(key, old): &(u64, Account), more| (*key, Some(old.changed(by, more)));
        match *self {
            Self::Transfer(.., amount) if read[0].1.balance - amount < OVERDRAFT => Vec::new(),
            Self::Transfer(.., amount) => vec![add(&read[0], -amount), add(&read[1], amount)],
            Self::Append(_) => read.iter().map(|entry| add(entry, 0)).collect(),
            Self::Skew(..) | Self::Review(_) => vec![add(&read[0], 0)],
            Self::PassToken => match read.iter().position(|(_, account)| account.writer() != 0) {
                Some(at) => vec![(read[at].0, None), add(&read[(at + 1) % read.len()], 0)],
                None => vec![add(&read[0], 0)],
            },
            Self::Audit => Vec::new(),
        }
    }
}

/// The reads for the graph. A miss of the token names no attempt, so the token is not among them.
pub(crate) fn dependencies(read: &[(u64, Account)]) -> Vec<(u64, AttemptNumber)> {
    let accounts = read.iter().filter(|(key, _)| !is_token(*key));
    accounts.map(|(key, account)| (*key, account.writer())).collect()
}

/// Checks all keys as they were at one instant after the stamp `invoked`.
pub(crate) fn audit(attempts: &mut AttemptHistory, invoked: u64, read: &[(u64, Account)]) {
    use crate::check::serial::RecordedOutcome::Committed;
    use crate::check::serial::is_fast;
    let total: i64 = read.iter().map(|(_, account)| account.balance).sum();
    let tokens =
        read.iter().filter(|(key, account)| is_token(*key) && account.writer() != 0).count();
    // A power failure may take back the fast commit that has made the first token.
    let was_made = (0..).zip(&attempts.all).any(|(number, attempt)| {
        matches!(attempt.outcome, Committed(stamp) if stamp < invoked)
            && !(attempts.has_power_failed && is_fast(number))
            && attempt.writes.iter().any(|(key, _)| is_token(*key))
    });
    if total != 0 || tokens > 1 || (was_made && tokens == 0) {
        attempts
            .violations
            .push(format!("an audit found the total {total} and {tokens} tokens: {read:?}"));
    }
}
