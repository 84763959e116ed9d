//! `ramkeep config show`: each setting, its value, and where the value comes from.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgMatches, Args, FromArgMatches, Subcommand};
use ramkeep_command_runtime::cluster::plan;
use ramkeep_command_runtime::{Columns, ConnectArgs, CoordinatorClient, Failure, Printer, connect};
use serde_json::json;

use super::CliCommand;
use crate::settings::{Layers, Setting, SettingSource, cluster};

/// Timeout for the cluster's settings. The command also works without a cluster.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The commands whose settings `config show` lists beside those of clients.
const SHOWN_COMMANDS: [&str; 3] = ["up", "coordinator", "server"];

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigArgs {
    /// Show each setting and its source: flag, variable, file, default or cluster
    Show(ShowArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ShowArgs {
    /// Show only what this command would get, as in `up --servers 3`; it is not run
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ShowArgs {
    /// Prints the settings of one command, or those of clients, of processes and of the cluster.
    pub(crate) async fn run(&self, layers: &Layers, output: Printer) -> Result<(), Failure> {
        if !self.command.is_empty() {
            // All words after the name of the shown command are its own, so this one has not seen the flag.
            let is_json = output.is_json() || self.command.iter().any(|word| word == "--json");
            return print(&layers.of_command(&self.command, check)?, "", Printer::new(is_json));
        }
        connect::parse(&self.connect.addresses())?;
        let mut settings = layers.own();
        // Every command that talks to a cluster has the flags of this one.
        settings.iter_mut().for_each(|setting| setting.command.clear());
        for (name, has_table) in layers.command_names() {
            let words = Vec::from_iter(name.iter().map(Into::into));
            let name = name.join(" ");
            // Values that are meant for other commands need not fit together in this one.
            let all = layers
                .of_command(&words, |all| if has_table { check(all) } else { Ok(()) })
                .map_err(|failure| failure.because(format_args!("`{name}` refuses this")))?;
            if SHOWN_COMMANDS.contains(&name.as_str()) {
                settings.extend(all.into_iter().filter(|setting| setting.command == name));
            }
        }
        let Some(kept) = self.of_cluster().await else {
            let note =
                "\nNo cluster answered, so its settings are missing; `ramkeep status` says why.";
            return print(&settings, note, output);
        };
        settings.extend(kept);
        print(&settings, "", output)
    }

    async fn of_cluster(&self) -> Option<[Setting; 6]> {
        let coordinators = CoordinatorClient::of(&self.connect).ok()?;
        let asked = tokio::time::timeout(STATUS_TIMEOUT, coordinators.status()).await;
        let status = asked.ok()?.ok()?;
        Some(cluster::flags(&status.settings).map(|(name, value)| Setting {
            command: String::new(),
            name: name.to_owned(),
            values: vec![value],
            source: SettingSource::Cluster,
        }))
    }
}

/// Runs the checks that a command applies to its flags before it opens a file or a port.
fn check(matches: &ArgMatches) -> Result<(), Failure> {
    let own = std::iter::successors(Some(matches), |above| Some(above.subcommand()?.1)).last();
    // In `up` and in drills, `--coordinators` is a number.
    if let Some(Ok(Some(addresses))) = own.map(|own| own.try_get_many::<String>("coordinators")) {
        connect::parse(&Vec::from_iter(addresses.cloned()))?;
    }
    match CliCommand::from_arg_matches(matches) {
        Ok(CliCommand::Up(args)) => plan::check(&args),
        Ok(CliCommand::Coordinator(args)) => args.check(),
        Ok(CliCommand::Server(args)) => args.check(),
        // The parser has checked all values. An error here is a missing argument.
        _ => Ok(()),
    }
}

fn print(settings: &[Setting], note: &str, output: Printer) -> Result<(), Failure> {
    let mut columns = Columns::new(["command", "setting", "value", "from"]);
    let mut objects = Vec::new();
    for setting in settings {
        let value = (!setting.values.is_empty()).then(|| setting.values.join(","));
        let source = setting.source.kind();
        let origin = setting.source.origin();
        objects.push(json!({
            "command": setting.command,
            "name": setting.name,
            "value": value,
            "source": source,
            "origin": origin,
        }));
        columns.row([
            setting.command.clone(),
            setting.name.clone(),
            value.unwrap_or_else(|| "-".to_owned()),
            format!("{source} {}", origin.unwrap_or_default()),
        ]);
    }
    let text = format!("{columns}{note}");
    Ok(output.line(text.trim_end(), &json!({ "settings": objects }))?)
}
