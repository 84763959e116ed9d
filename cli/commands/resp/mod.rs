//! `ramkeep resp`: the front for Redis clients, its passwords, the copy of a Redis, and the check of
//! collections.

mod check;
mod copy;
mod format;
mod front;
mod password;

use clap::{Args, Subcommand};
use ramkeep_command_runtime::runtime::block_on;
use ramkeep_command_runtime::{ConnectArgs, Failure, Printer};
use tokio::task::LocalSet;

use self::check::CheckArgs;
use self::copy::CopyArgs;
pub(super) use self::format::warn_of_front_format;
use self::front::FrontArgs;
use self::password::PasswordArgs;

pub(super) use ramkeep_resp::protocol::REDIS_PORT;

/// `resp`: run a front, or prepare for one.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct RespArgs {
    #[command(subcommand)]
    action: Option<RespSubcommand>,
    #[command(flatten)]
    front: FrontArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug, Subcommand)]
enum RespSubcommand {
    /// Find damaged hashes, lists, sets and sorted sets, as after an accepted loss
    ///
    /// The command reports what each collection has lost, and changes nothing without --repair. Fronts may go
    /// on running. Exits with 5 if a collection is damaged and not repaired.
    Check(CheckArgs),
    /// Copy the keys of a running Redis or Valkey into the cluster
    ///
    /// The command only reads from the source. Each key is copied as it is when its turn comes, so stop the
    /// writers first. Exits with 5 if a key could not be copied; the others are copied even so.
    Copy(CopyArgs),
    /// Set a user's password, which is read from standard input, in the file of --passwords
    Password(PasswordArgs),
}

impl RespArgs {
    /// Whether the command runs a front.
    pub(crate) fn serves(&self) -> bool {
        self.action.is_none()
    }

    pub(crate) fn run(&self, output: Printer) -> Result<(), Failure> {
        match &self.action {
            None => block_on(LocalSet::new().run_until(self.front.run(&self.connect, output))),
            Some(RespSubcommand::Check(args)) => block_on(args.run(output)),
            Some(RespSubcommand::Copy(args)) => block_on(args.run(output)),
            Some(RespSubcommand::Password(args)) => args.run(output),
        }
    }
}
