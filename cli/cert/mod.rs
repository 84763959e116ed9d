//! `ramkeep cert`: makes a cluster's two certificate authorities and issues certificates. One
//! authority is for clients only: its key cannot certify any other role.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use ramkeep_rpc::private::read_key;
use ramkeep_rpc::tls::{AUTHORITY_FILE, CERTIFICATE_FILE, CLIENTS_FILE, KEY_FILE, names};
use ramkeep_wire::Role;
use ramkeep_wire::limits::MAX_NAME;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519,
};
use serde_json::json;

use crate::failure::Failure;
use crate::output::Printer;

/// The private key of the clients' authority.
const CLIENTS_KEY_FILE: &str = "clients-key.pem";
const DAY: Duration = Duration::from_hours(24);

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
    /// Directory to make, for --certificate on the machine where it is used [default: NAME]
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
    for name in &args.names {
        args.issue(role, name, output)?;
    }
    Ok(())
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
    fn issue(&self, role: Role, name: &str, output: Printer) -> Result<(), Failure> {
        let days = self.days;
        let directory = self.out.clone().unwrap_or_else(|| name.into());
        certify(&self.authority, role, name, days, &directory)?;
        let role = format!("{role:?}").to_lowercase();
        let text = format!(
            "{role} {name} proves itself with --certificate {}",
            directory.display()
        );
        let json = json!({ "role": role, "name": name, "certificate": directory, "days": days });
        Ok(output.line(text, &json)?)
    }
}

/// Makes the two authorities in a new directory.
pub(crate) fn make_authority(directory: &Path) -> Result<(), Failure> {
    let mut files = Vec::new();
    for (key_file, file) in [(KEY_FILE, AUTHORITY_FILE), (CLIENTS_KEY_FILE, CLIENTS_FILE)] {
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(Failure::new)?;
        let certificate = authority(&key).self_signed(&key).map_err(Failure::new)?;
        files.push((key_file, key.serialize_pem()));
        files.push((file, certificate.pem()));
    }
    write(directory, &files)
}

/// Makes a new directory with a key and a certificate for `name`, signed by the authority in `by`.
pub(crate) fn certify(
    by: &Path,
    role: Role,
    name: &str,
    days: u32,
    directory: &Path,
) -> Result<(), Failure> {
    let failed = |file: &str, error| {
        let path = by.join(file);
        let path = path.display();
        Failure::new(format_args!(
            "{path}: {error}; `ramkeep cert init` makes an authority"
        ))
    };
    let read = |file| std::fs::read_to_string(by.join(file)).map_err(|error| failed(file, error));
    let key_file = match role {
        Role::Client => CLIENTS_KEY_FILE,
        _ => KEY_FILE,
    };
    let issuer_key = read_key(&by.join(key_file)).map_err(|error| failed(key_file, error))?;
    let issuer_key = KeyPair::from_pem(&String::from_utf8_lossy(&issuer_key));
    let issuer_key = issuer_key.map_err(Failure::new)?;
    let issuer = Issuer::new(authority(&issuer_key), issuer_key);
    let key = KeyPair::generate_for(&PKCS_ED25519).map_err(Failure::new)?;
    let mut params = CertificateParams::new(names(role, name)).map_err(Failure::new)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    // Valid since yesterday, because the clocks of machines differ.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    let certificate = params.signed_by(&key, &issuer).map_err(Failure::new)?;
    let files = [
        (KEY_FILE, key.serialize_pem()),
        (CERTIFICATE_FILE, certificate.pem()),
        (AUTHORITY_FILE, read(AUTHORITY_FILE)?),
        (CLIENTS_FILE, read(CLIENTS_FILE)?),
    ];
    write(directory, &files)
}

/// The parameters of the authority with this key. Its name is derived from the key.
fn authority(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let tail = key.public_key_raw().iter().rev().take(8);
    let tail: String = tail.map(|byte| format!("{byte:02x}")).collect();
    (params.distinguished_name).push(DnType::CommonName, format!("Ramkeep authority {tail}"));
    params
}

/// Makes a directory with these files, readable by its owner only. Never overwrites anything.
fn write(directory: &Path, files: &[(&str, String)]) -> Result<(), Failure> {
    let failed = |path: &Path, error| Failure::new(format_args!("{}: {error}", path.display()));
    let made = DirBuilder::new().mode(0o700).create(directory);
    made.map_err(|error| failed(directory, error))?;
    for (name, text) in files {
        let path = directory.join(name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(|error| failed(&path, error))?;
    }
    Ok(())
}
