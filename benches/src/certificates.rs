//! Certificates for a store whose traffic is in TLS.

use std::path::Path;

use tempfile::{TempDir, tempdir_in};

use crate::BenchResult;
use crate::cluster::run;
use crate::directory::as_word;

/// An authority, and one certificate that serves both a Redis on loopback and an operator of a cluster.
/// The files are removed when this is dropped.
pub struct BenchCertificates {
    /// The folder for `ramkeep up --authority`.
    pub authority: String,
    /// The folder with `certificate.pem`, `key.pem` and `authority.pem`.
    pub holder: String,
    _files: TempDir,
}

impl BenchCertificates {
    pub fn create_in(parent: &Path) -> BenchResult<Self> {
        let files = tempdir_in(parent)?;
        let folder = as_word(files.path())?;
        let authority = format!("{folder}/authority");
        let holder = format!("{folder}/holder");
        run(&format!("cert init --authority {authority}"))?;
        run(&format!("cert resp bench --hosts 127.0.0.1 --authority {authority} --out {holder}"))?;
        Ok(Self { authority, holder, _files: files })
    }

    /// The flags of a Redis that serves and replicates in TLS, with the cipher that Ramkeep prefers.
    #[must_use]
    pub fn redis_flags(&self) -> String {
        let holder = &self.holder;
        format!(
            "--tls-cert-file {holder}/certificate.pem --tls-key-file {holder}/key.pem \
             --tls-ca-cert-file {holder}/authority.pem --tls-auth-clients no \
             --tls-replication yes --tls-ciphersuites TLS_AES_128_GCM_SHA256"
        )
    }
}
