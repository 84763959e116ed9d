//! `ramkeep cert`: makes a cluster's two certificate authorities and issues certificates. One
//! authority is for clients only: its key cannot certify any other role.
//!
//! No key is ever replaced: a renewal certifies the key that the directory has.

mod files;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ramkeep_rpc::private::read_key;
use ramkeep_rpc::tls::issue::{Authority, PrivateKey, is_certificate_of, share_an_authority};
use ramkeep_rpc::tls::{AUTHORITY_FILE, CERTIFICATE_FILE, CLIENTS_FILE, KEY_FILE};
use ramkeep_wire::Role;
use ramkeep_wire::limits::MAX_NAME;
use serde_json::json;

use self::files::{StagedFiles, is_vacant};
use crate::failure::Failure;
use crate::output::Printer;

/// The private key of the clients' authority.
const CLIENTS_KEY_FILE: &str = "clients-key.pem";

/// What to make.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CertArgs {
    /// Make the authorities, once for a cluster: one for clients, one for all others. Their
    /// directory stays where certificates are made, and is copied to no server
    Init(InitArgs),
    /// Make a certificate for a coordinator
    Coordinator(MakeArgs),
    /// Make a certificate for a server
    Server(MakeArgs),
    /// Make a certificate for a program that reads and writes
    Client(MakeArgs),
    /// Make a certificate for a person who runs the cluster
    Operator(MakeArgs),
}

/// Flags of `cert init`.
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
        return Err(format!(
            "a name has 1 to {MAX_NAME} letters, digits and dashes"
        ));
    }
    Ok(text.to_ascii_lowercase())
}

/// Makes what is asked for.
pub(crate) fn run(args: &CertArgs, output: Printer) -> Result<(), Failure> {
    let (role, args) = match args {
        CertArgs::Init(args) => return args.run(output),
        CertArgs::Coordinator(args) => (Role::Coordinator, args),
        CertArgs::Server(args) => (Role::Server, args),
        CertArgs::Client(args) => (Role::Client, args),
        CertArgs::Operator(args) => (Role::Operator, args),
    };
    if args.out.is_some() && args.names.len() > 1 {
        return Err(Failure::usage(
            "--out holds one certificate: give one name, or leave out --out",
        ));
    }
    args.run(role, output)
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
    /// Prepares all certificates before it puts any in place.
    fn run(&self, role: Role, output: Printer) -> Result<(), Failure> {
        let (issuer, days) = (Issuing::read(&self.authority, role)?, self.days);
        let directory = |name: &str| self.out.clone().unwrap_or_else(|| name.into());
        let mut seen = BTreeSet::new();
        let names: Vec<_> = self
            .names
            .iter()
            .filter(|name| seen.insert(*name))
            .collect();
        let staged = names
            .iter()
            .map(|name| issuer.stage(name, days, &directory(name)));
        let staged: Vec<_> = staged.collect::<Result<_, _>>()?;
        let renewed: Vec<_> = staged.iter().map(StagedFiles::replaces).collect();
        staged.into_iter().try_for_each(StagedFiles::commit)?;
        let role = format!("{role:?}").to_lowercase();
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
        }
        Ok(())
    }
}

/// Makes the two authorities in a new directory.
pub(crate) fn make_authority(directory: &Path) -> Result<(), Failure> {
    if !is_vacant(directory)? {
        return Err(at(directory)(
            "it exists, and an authority is never replaced; give another --authority",
        ));
    }
    let mut files = Vec::new();
    for (key_file, file) in [(KEY_FILE, AUTHORITY_FILE), (CLIENTS_KEY_FILE, CLIENTS_FILE)] {
        let key = PrivateKey::generate().map_err(Failure::new)?;
        files.push((key_file, key.pem().map_err(Failure::new)?));
        files.push((file, key.authority_pem().map_err(Failure::new)?));
    }
    StagedFiles::write(directory, &files)?.commit()
}

/// Makes or renews the certificate of `name` in `directory`, signed by the authority in `by`.
pub(crate) fn certify(
    by: &Path,
    role: Role,
    name: &str,
    days: u32,
    directory: &Path,
) -> Result<(), Failure> {
    let issuer = Issuing::read(by, role)?;
    issuer.stage(name, days, directory)?.commit()
}

/// What an authority's directory gives to the holders of one role.
struct Issuing {
    role: Role,
    authority: Authority,
    /// The text of [`AUTHORITY_FILE`].
    members: String,
    /// The text of [`CLIENTS_FILE`]. Without that file, one authority signs for all roles.
    clients: Option<String>,
}

impl Issuing {
    fn read(by: &Path, role: Role) -> Result<Self, Failure> {
        let failed = |file: &str, error: io::Error| {
            at(&by.join(file))(error).because("`ramkeep cert init` makes an authority")
        };
        let read = |file| std::fs::read_to_string(by.join(file));
        let members = read(AUTHORITY_FILE).map_err(|error| failed(AUTHORITY_FILE, error))?;
        let clients = if_there(read(CLIENTS_FILE)).map_err(|error| failed(CLIENTS_FILE, error))?;
        let (key_file, file, certificates) = match (role, &clients) {
            (Role::Client, Some(clients)) => (CLIENTS_KEY_FILE, CLIENTS_FILE, clients),
            _ => (KEY_FILE, AUTHORITY_FILE, &members),
        };
        let key = read_key(&by.join(key_file)).map_err(|error| failed(key_file, error))?;
        let key = PrivateKey::from_pem(&key).map_err(at(&by.join(key_file)))?;
        Ok(Self {
            authority: Authority::new(key, certificates).map_err(at(&by.join(file)))?,
            role,
            members,
            clients,
        })
    }

    fn stage(&self, name: &str, days: u32, directory: &Path) -> Result<StagedFiles, Failure> {
        let key = match is_vacant(directory)? {
            true => None,
            false => self.key_to_renew(name, directory)?,
        };
        let key = key
            .map_or_else(PrivateKey::generate, Ok)
            .map_err(Failure::new)?;
        let certificate = self.authority.certify(&key, self.role, name, days);
        // In this order a process can use the directory after each file.
        let mut files = vec![(AUTHORITY_FILE, self.members.clone())];
        files.extend(self.clients.clone().map(|clients| (CLIENTS_FILE, clients)));
        files.push((KEY_FILE, key.pem().map_err(Failure::new)?));
        files.push((CERTIFICATE_FILE, certificate.map_err(Failure::new)?));
        StagedFiles::write(directory, &files)
    }

    /// The key in a directory that is not empty. That must be this holder's, in this cluster.
    fn key_to_renew(&self, name: &str, directory: &Path) -> Result<Option<PrivateKey>, Failure> {
        let read = |file| {
            let path = directory.join(file);
            let text = if_there(std::fs::read_to_string(&path)).map_err(at(&path));
            text.map(Option::unwrap_or_default)
        };
        let refuse =
            |why: &str| Err(at(directory)(why).because("give another --out, or remove it"));
        if !is_certificate_of(read(CERTIFICATE_FILE)?.as_bytes(), self.role, name) {
            let role = format!("{:?}", self.role).to_lowercase();
            return refuse(&format!(
                "it exists, and holds no certificate of {role} {name} to renew"
            ));
        }
        if !share_an_authority(&read(AUTHORITY_FILE)?, &self.members) {
            return refuse("it exists, and belongs to another authority");
        }
        let path = directory.join(KEY_FILE);
        let key = if_there(read_key(&path)).map_err(at(&path))?;
        let key = key.map(|pem| PrivateKey::from_pem(&pem));
        key.transpose().map_err(at(&path))
    }
}

/// `None` for a file that does not exist.
fn if_there<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Makes the failure for an error of this file or directory.
fn at<E: Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::new(error).within(path.display())
}
