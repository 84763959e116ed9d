//! Verifies client certificates against the clients' authority, and all others against the
//! cluster's. So the clients' authority cannot sign for another role.

use std::error::Error;
use std::sync::Arc;

use ramkeep_wire::Role;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};

use super::names::proved_by;
use crate::proved::Proved;

/// A root store of these authorities.
pub(super) fn authorities(
    certificates: Vec<CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate)?;
    }
    Ok(Arc::new(roots))
}

/// Verifies the certificate of a connecting peer.
#[derive(Debug)]
pub(super) struct Believed {
    members: Arc<dyn ClientCertVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Believed {
    pub(super) fn new(
        members: &Arc<RootCertStore>,
        clients: &Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, Box<dyn Error>> {
        let by = |roots: &Arc<RootCertStore>| {
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()
        };
        Ok(Self {
            members: by(members)?,
            clients: by(clients)?,
        })
    }
}

impl ClientCertVerifier for Believed {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A peer has only one certificate, so it needs no hint.
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let by = match proved_by(certificate) {
            Some(Proved::Certified {
                role: Role::Client, ..
            }) => &self.clients,
            _ => &self.members,
        };
        by.verify_client_cert(certificate, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let by = &self.members;
        by.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let by = &self.members;
        by.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.members.supported_verify_schemes()
    }
}
