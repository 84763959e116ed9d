//! Makes a cluster's two certificate authorities and issues certificates. One authority is for
//! clients only: its key cannot certify any other role.
//!
//! No key is ever replaced: a renewal certifies the key that the directory has.

mod files;

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

use ramkeep_rpc::private::read_key;
use ramkeep_rpc::text;
use ramkeep_rpc::tls::issue::{Authority, PrivateKey, is_certificate_of, share_an_authority};
use ramkeep_rpc::tls::{AUTHORITY_FILE, CERTIFICATE_FILE, CLIENTS_FILE, KEY_FILE};
use ramkeep_wire::Role;

pub use self::files::StagedFiles;
use self::files::is_missing_or_empty;
use crate::failure::Failure;

/// The private key of the clients' authority.
pub const CLIENTS_KEY_FILE: &str = "clients-key.pem";

/// Makes the two authorities in a new directory.
pub fn make_authority(directory: &Path) -> Result<(), Failure> {
    if !is_missing_or_empty(directory)? {
        return Err(at(directory)(
            "the directory exists, and an authority is never replaced; give another --authority",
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
pub fn certify(
    by: &Path,
    role: Role,
    name: &str,
    days: u32,
    directory: &Path,
) -> Result<(), Failure> {
    let mut issuer = Issuer::read(by, role)?;
    if role == Role::Operator {
        // A front on this machine uses the operator's certificate as its server certificate.
        issuer.hosts = ["localhost", "127.0.0.1"].map(str::to_owned).into();
    }
    issuer.stage(name, days, directory)?.commit()
}

/// Issues certificates for one role from an authority's directory.
pub struct Issuer {
    role: Role,
    authority: Authority,
    /// The text of [`AUTHORITY_FILE`].
    members: String,
    /// The text of [`CLIENTS_FILE`]. Without that file, one authority signs for all roles.
    clients: Option<String>,
    /// The hosts that its certificates are for.
    pub hosts: Vec<String>,
}

impl Issuer {
    /// Reads the authority in the directory `by`.
    pub fn read(by: &Path, role: Role) -> Result<Self, Failure> {
        let failed = |file: &str, error: io::Error| {
            at(&by.join(file))(error).because("`ramkeep cert init` makes an authority")
        };
        let read = |file| text::read(&by.join(file));
        let members = read(AUTHORITY_FILE).map_err(|error| failed(AUTHORITY_FILE, error))?;
        let clients = if_exists(read(CLIENTS_FILE)).map_err(|error| failed(CLIENTS_FILE, error))?;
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
            hosts: Vec::new(),
        })
    }

    /// Prepares a new or renewed certificate of `name` for `directory`.
    pub fn stage(&self, name: &str, days: u32, directory: &Path) -> Result<StagedFiles, Failure> {
        let key = if is_missing_or_empty(directory)? {
            None
        } else {
            self.key_to_renew(name, directory)?
        };
        let key = key.map_or_else(PrivateKey::generate, Ok).map_err(Failure::new)?;
        let certificate = self.authority.certify(&key, self.role, name, &self.hosts, days);
        // In this order a process can use the directory after each file.
        let mut files = vec![(AUTHORITY_FILE, self.members.clone())];
        files.extend(self.clients.clone().map(|clients| (CLIENTS_FILE, clients)));
        files.push((KEY_FILE, key.pem().map_err(Failure::new)?));
        files.push((CERTIFICATE_FILE, certificate.map_err(Failure::new)?));
        StagedFiles::write(directory, &files)
    }

    /// Whether a peer needs Ed25519 for the certificate of `name` in `directory`.
    pub fn needs_ed25519(&self, name: &str, directory: &Path) -> Result<bool, Failure> {
        let own = self.key_to_renew(name, directory)?;
        Ok(self.authority.key().is_ed25519() || own.is_some_and(|key| key.is_ed25519()))
    }

    /// Reads the key from a non-empty directory, which must belong to this holder and cluster.
    fn key_to_renew(&self, name: &str, directory: &Path) -> Result<Option<PrivateKey>, Failure> {
        let read = |file| {
            let path = directory.join(file);
            let found = if_exists(text::read(&path)).map_err(at(&path));
            found.map(Option::unwrap_or_default)
        };
        let refuse =
            |why: &str| Err(at(directory)(why).because("give another --out, or remove it"));
        if !is_certificate_of(read(CERTIFICATE_FILE)?.as_bytes(), self.role, name) {
            let role = self.role;
            return refuse(&format!(
                "the directory exists, and holds no certificate of {role} {name} to renew"
            ));
        }
        if !share_an_authority(&read(AUTHORITY_FILE)?, &self.members) {
            return refuse("the directory exists, and belongs to another authority");
        }
        let path = directory.join(KEY_FILE);
        let key = if_exists(read_key(&path)).map_err(at(&path))?;
        let key = key.map(|pem| PrivateKey::from_pem(&pem));
        key.transpose().map_err(at(&path))
    }
}

/// Maps a "not found" error to `None`.
fn if_exists<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Makes the failure for an error of this file or directory.
fn at<E: Display>(path: &Path) -> impl Fn(E) -> Failure {
    move |error| Failure::new(error).within(path.display())
}
