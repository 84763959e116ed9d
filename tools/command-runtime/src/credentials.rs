//! The keys and certificates with which processes authenticate.

use std::path::PathBuf;

use clap::Args;
use ramkeep_client::Builder;
use ramkeep_rpc::tls::CredentialsError;
use ramkeep_rpc::{Identity, Transport};

use crate::failure::{Failure, FailureKind};

/// Flags of everything that connects or is connected to.
#[derive(Clone, Debug, Default, Args)]
pub struct CredentialArgs {
    /// File with the key that the cluster's processes and clients share
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Directory with a certificate, made by `ramkeep cert`. Without a key or a certificate, only
    /// processes of the same user on the same machine can connect
    #[arg(long, value_name = "DIR", conflicts_with = "key_file")]
    pub certificate: Option<PathBuf>,
    /// Also encrypt connections to processes of the same user on the same machine
    #[arg(long)]
    pub encrypt: bool,
    /// Turn off authentication and encryption: anybody who reaches the cluster may do everything.
    /// Only for trusted networks. Set it on all processes and clients, or on none
    #[arg(long)]
    pub insecure: bool,
    /// The fastest transport to use with processes of this user on this machine: tcp, unix, shm
    #[arg(long, default_value_t)]
    pub transport: Transport,
}

impl CredentialArgs {
    /// Whether only processes of this user on this machine can connect.
    pub fn are_none(&self) -> bool {
        self.key_file.is_none() && self.certificate.is_none() && !self.insecure
    }

    /// Sets these credentials on a client builder.
    pub fn apply_to(&self, mut builder: Builder) -> Builder {
        if let Some(file) = &self.key_file {
            builder = builder.key_file(file);
        }
        if let Some(directory) = &self.certificate {
            builder = builder.certificate(directory);
        }
        builder.encrypt_everywhere(self.encrypt).insecure(self.insecure).transport(self.transport)
    }

    /// The identity of a server or coordinator, which warns in its log before its certificate
    /// expires.
    pub fn watched_identity(&self) -> Result<Identity, Failure> {
        let identity = self.identity()?;
        let watched = identity.watch_certificate();
        watched.map_err(|error| Failure::new(error).within("cannot start a thread"))?;
        Ok(identity)
    }

    /// Reads the identity of this process from the key or certificate.
    pub fn identity(&self) -> Result<Identity, Failure> {
        Identity::from_files(
            self.key_file.as_deref(),
            self.certificate.as_deref(),
            self.encrypt,
            self.insecure,
        )
        .map(|identity| identity.with_transport(self.transport))
        .map_err(|error| match error {
            CredentialsError::Insecure => Failure::usage(error),
            _ => FailureKind::Credentials
                .with_message(format_args!("cannot use the key or certificate: {error}")),
        })
    }
}
