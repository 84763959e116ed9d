//! `ramkeep cert`: makes a cluster's certificate authorities and issues certificates.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ramkeep_command_runtime::authority::{CLIENTS_KEY_FILE, Issuer, StagedFiles, make_authority};
use ramkeep_command_runtime::{Failure, Printer};
use ramkeep_rpc::tls::{KEY_FILE, RESERVED_DOMAIN};
use ramkeep_wire::Role;
use ramkeep_wire::limits::MAX_NAME;
use serde_json::json;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CertArgs {
    /// Make the authorities, once for a cluster: one for clients, one for all other roles. Keep their
    /// directory where you make certificates, and never copy it to a server
    Init(InitArgs),
    /// Make a certificate for a coordinator
    Coordinator(MakeArgs),
    /// Make a certificate for a server
    Server(MakeArgs),
    /// Make a certificate for a program that reads and writes
    Client(MakeArgs),
    /// Make a certificate for a person who runs the cluster
    Operator(MakeArgs),
    /// Make a certificate for a front for Redis clients. It gives the front an operator's rights
    Resp(FrontCertArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct FrontCertArgs {
    #[command(flatten)]
    make: MakeArgs,
    /// The names and IP addresses by which Redis clients reach the front
    #[arg(long, required = true, value_name = "NAMES", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
}

fn host(text: &str) -> Result<String, String> {
    let name = text.to_ascii_lowercase();
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_*".contains(&byte);
    let is_name = name.split('.').all(|label| !label.is_empty() && label.bytes().all(fits));
    // A wildcard could match the reserved names that identify a holder.
    let is_reserved = name.ends_with(RESERVED_DOMAIN) || name.ends_with("*.internal");
    match text.parse::<IpAddr>().is_ok() || (is_name && !is_reserved) {
        true => Ok(name),
        false => Err(format!(
            "expected an IP address, or a host's name without a port and outside {RESERVED_DOMAIN}"
        )),
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct InitArgs {
    /// Directory to make
    #[arg(long, value_name = "DIR", default_value = "authority")]
    authority: PathBuf,
}

/// Flags of the subcommands that issue a certificate.
#[derive(Clone, Debug, Args)]
pub(crate) struct MakeArgs {
    /// The names of the holders, one certificate each: letters, digits and dashes
    #[arg(required = true, value_parser = name)]
    names: Vec<String>,
    /// Directory of the authority
    #[arg(long, value_name = "DIR", default_value = "authority")]
    authority: PathBuf,
    /// Directory for --certificate on the machine where it is used. If it holds this name's
    /// certificate, that is renewed [default: NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Days until the certificate expires
    #[arg(long, default_value_t = 3_650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Parses the name of a certificate's holder.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let has_edge = text.starts_with('-') || text.ends_with('-');
    if text.is_empty() || text.len() > MAX_NAME || !text.bytes().all(fits) || has_edge {
        return Err(format!("a name has 1 to {MAX_NAME} letters, digits and dashes"));
    }
    Ok(text.to_ascii_lowercase())
}

pub(crate) fn run(args: &CertArgs, output: Printer) -> Result<(), Failure> {
    let hosts = match args {
        CertArgs::Resp(args) => args.hosts.clone(),
        _ => Vec::new(),
    };
    let (role, args) = match args {
        CertArgs::Init(args) => return args.run(output),
        CertArgs::Coordinator(args) => (Role::Coordinator, args),
        CertArgs::Server(args) => (Role::Server, args),
        CertArgs::Client(args) => (Role::Client, args),
        CertArgs::Operator(args) => (Role::Operator, args),
        CertArgs::Resp(args) => (Role::Operator, &args.make),
    };
    if args.out.is_some() && args.names.len() > 1 {
        return Err(Failure::usage(
            "--out holds one certificate: give one name, or leave out --out",
        ));
    }
    args.run(role, hosts, output)
}

impl InitArgs {
    fn run(&self, output: Printer) -> Result<(), Failure> {
        make_authority(&self.authority)?;
        let directory = self.authority.display();
        let text = format!(
            "the authority is in {directory}: whoever reads {directory}/{KEY_FILE} can be anybody in the cluster, \
             and with {directory}/{CLIENTS_KEY_FILE} any client"
        );
        Ok(output.line(text, &json!({ "authority": self.authority }))?)
    }
}

impl MakeArgs {
    /// Stages all certificates before it installs any.
    fn run(&self, role: Role, hosts: Vec<String>, output: Printer) -> Result<(), Failure> {
        let mut issuer = Issuer::read(&self.authority, role)?;
        let days = self.days;
        issuer.hosts = hosts;
        let directory = |name: &str| self.out.clone().unwrap_or_else(|| name.into());
        let mut seen = BTreeSet::new();
        let names: Vec<_> = self.names.iter().filter(|name| seen.insert(*name)).collect();
        let staged = names.iter().map(|name| issuer.stage(name, days, &directory(name)));
        let staged: Vec<_> = staged.collect::<Result<_, _>>()?;
        let renewed: Vec<_> = staged.iter().map(StagedFiles::replaces).collect();
        staged.into_iter().try_for_each(StagedFiles::commit)?;
        let role = role.to_string();
        for (name, renewed) in names.into_iter().zip(renewed) {
            let directory = directory(name);
            let text = format!(
                "{role} {name} proves itself with --certificate {}{}",
                directory.display(),
                if renewed { " (renewed)" } else { "" }
            );
            let json = json!({
                "role": role, "name": name, "certificate": directory, "days": days, "renewed": renewed,
            });
            output.line(text, &json)?;
            if !issuer.hosts.is_empty() && issuer.needs_ed25519(name, &directory)? {
                let why = format!(
                    "the key of {name} or of its authority is Ed25519, which some Redis clients \
                     lack; a new --out gets a P-256 key, and so does a new authority"
                );
                output.warn("ed25519", &why);
            }
        }
        Ok(())
    }
}
