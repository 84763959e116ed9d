//! Authentication: `AUTH` and `HELLO`.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

use foldhash::HashSet;
use ramkeep_rpc::{LogThrottle, clock};
use tokio::sync::Mutex;

use super::clients::checked_name;
use super::introspection::REDIS_VERSION;
use super::passwords::Passwords;
use super::session::RespSession;
use crate::commands::{Args, excerpt};
use crate::core::User;
use crate::data::{CommandResult, Stop};
use crate::protocol::numbers::integer;
use crate::protocol::{Protocol, Reply};

/// The user of `AUTH` without a name.
const DEFAULT_USER: &[u8] = b"default";

/// The passwords of a front.
#[derive(Debug, Default)]
pub(super) struct Logins {
    passwords: RefCell<Option<Arc<Passwords>>>,
    /// Digests of the verified logins, so that the slow hash runs once for each.
    verified: RefCell<HashSet<[u8; 32]>>,
    /// One slow hash runs at a time, so guesses take one core at most.
    hashing: Mutex<()>,
    refusals: LogThrottle,
}

impl Logins {
    pub(super) fn follow(&self, passwords: Passwords) {
        if self.passwords.borrow().as_deref() != Some(&passwords) {
            self.passwords.replace(Some(Arc::new(passwords)));
            self.verified.take();
        }
    }

    pub(super) fn warn(&self, from: SocketAddr, why: &str) {
        if self.refusals.count(clock::now()).is_some() {
            tracing::warn!(%from, why, "a client is refused");
        }
    }

    async fn verify(&self, passwords: Arc<Passwords>, name: &str, password: &[u8]) -> bool {
        let digest = passwords.digest(name, password);
        let is_verified = || self.verified.borrow().contains(&digest);
        if is_verified() {
            return true;
        }
        let _turn = self.hashing.lock().await;
        let name = name.to_owned();
        let password = password.to_vec();
        let hash = move || passwords.verify(&name, &password);
        // Another connection may have verified the same login while this one waited for its turn.
        let is_valid = is_verified() || tokio::task::spawn_blocking(hash).await.unwrap_or(false);
        self.verified.borrow_mut().extend(is_valid.then_some(digest));
        is_valid
    }
}

impl RespSession<'_> {
    pub(super) async fn auth(&mut self, args: Args<'_>) -> CommandResult<()> {
        match args.rest {
            [_] if self.user.is_some() && self.front.logins.passwords.borrow().is_none() => Err(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?"
                    .into(),
            ),
            [password] => self.log_in(DEFAULT_USER, password).await,
            [name, password] => self.log_in(name, password).await,
            _ => Err("syntax error".into()),
        }
    }

    async fn log_in(&mut self, name: &[u8], password: &[u8]) -> CommandResult<()> {
        let logins = &self.front.logins;
        let text = excerpt(name).to_ascii_lowercase();
        let passwords = logins.passwords.borrow().clone();
        let Some(passwords) = passwords else {
            // As Redis does when no password is set.
            return (self.user.is_some() && name == DEFAULT_USER)
                .ok_or_else(|| self.wrong_password());
        };
        if !logins.verify(passwords, &text, password).await
            || self.front.core.databases.is_blocked(&text)
        {
            return Err(self.wrong_password());
        }
        self.user = Some(User::Client(text.into()));
        Ok(())
    }

    fn wrong_password(&self) -> Stop {
        self.front.settings.report.lock().refused += 1;
        self.front.logins.warn(self.record.ends[0], "its name or its password is wrong");
        Stop::Error("WRONGPASS invalid username-password pair or user is disabled.".to_owned())
    }

    pub(super) async fn hello(&mut self, mut args: Args<'_>) -> CommandResult {
        let protocol = match args.word().map(|word| integer(word)) {
            Err(_) => self.protocol,
            Ok(Some(2)) => Protocol::Resp2,
            Ok(Some(3)) => Protocol::Resp3,
            Ok(Some(_)) => {
                return Err(Stop::Error("NOPROTO unsupported protocol version".to_owned()));
            }
            Ok(None) => return Err("Protocol version is not an integer or out of range".into()),
        };
        let mut login = None;
        let mut name = None;
        while let Some(option) = args.rest.first() {
            match args.option().as_deref() {
                Some("auth") if args.rest.len() >= 2 => login = Some((args.word()?, args.word()?)),
                Some("setname") if !args.rest.is_empty() => {
                    name = Some(checked_name(args.word()?)?);
                }
                _ => {
                    return Err(
                        format!("Syntax error in HELLO option '{}'", excerpt(option)).into()
                    );
                }
            }
        }
        if let Some((name, password)) = login {
            self.log_in(name, password).await?;
        }
        if self.user.is_none() {
            return Err(Stop::Error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> \
                 <pass> option can be used to authenticate the client and select the RESP protocol version at the same time"
                    .to_owned(),
            ));
        }
        self.protocol = protocol;
        if let Some(name) = name {
            self.record.names.borrow_mut().connection = name;
        }
        Ok(Reply::fields([
            ("server", "redis".into()),
            ("version", REDIS_VERSION.into()),
            ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", self.record.id.into()),
            ("mode", "standalone".into()),
            ("role", "master".into()),
            ("modules", Reply::Array(Vec::new())),
        ]))
    }
}
