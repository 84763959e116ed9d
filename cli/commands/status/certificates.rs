//! The certificates that `status` can see: its own, its authorities', and those that coordinators
//! and servers report, or show in a TLS handshake.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use ramkeep_command_runtime::connect::link_to_server;
use ramkeep_command_runtime::output::printable;
use ramkeep_command_runtime::{CredentialArgs, Failure};
use ramkeep_monitor::Process;
use ramkeep_rpc::Address;
use ramkeep_rpc::tls::CertificateExpiry;
use ramkeep_wire::Party;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout for the handshake in which a process presents its certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The last second of the year 9999, the latest date that a certificate can hold.
const MAX_EXPIRY: u64 = 253_402_300_799;

/// Certificate expiries, sorted by holder and then by time.
#[derive(Default)]
pub(crate) struct Certificates(BTreeSet<CertificateExpiry>);

impl Certificates {
    /// Connects to each listener over TLS, also where plaintext would do.
    pub(crate) async fn collect(
        credentials: &CredentialArgs,
        listeners: impl IntoIterator<Item = Address>,
    ) -> Result<Self, Failure> {
        if credentials.certificate.is_none() {
            return Ok(Self::default());
        }
        let mut encrypting = credentials.clone();
        encrypting.encrypt = true;
        let identity = encrypting.identity()?;
        let mut handshakes = JoinSet::new();
        for address in listeners {
            let identity = identity.clone();
            // The certificate is seen even if the handshake fails afterwards.
            handshakes.spawn(async move {
                let link = link_to_server(&address, &identity, Party::NONE);
                drop(timeout(HANDSHAKE_TIMEOUT, link).await);
            });
        }
        handshakes.join_all().await;
        let own = identity.own_expiries().into_iter();
        Ok(Self(own.chain(identity.seen_expiries()).collect()))
    }

    /// Adds the certificates that processes report. An authority is named with the first process
    /// that has it.
    pub(crate) fn and_reported(mut self, processes: &[Process]) -> Self {
        // A second set, because a renamed authority would not match the next report of it.
        let mut known = self.0.clone();
        for process in processes {
            let reported = process.report.iter().flat_map(|report| &report.certificates);
            for (holder, end) in reported {
                // The number comes from a peer, and a later date could not be added or formatted.
                let at = SystemTime::UNIX_EPOCH + Duration::from_secs(MAX_EXPIRY.min(*end));
                let holder = printable(holder).to_string();
                let mut expiry = CertificateExpiry { holder, at };
                if known.insert(expiry.clone()) {
                    if expiry.is_of_authority() {
                        expiry.holder += &format!(" of {process}");
                    }
                    self.0.insert(expiry);
                }
            }
        }
        self
    }

    /// A warning for each certificate that expires soon or has expired.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.0.iter().filter_map(|expiry| expiry.warning(SystemTime::now())).collect()
    }

    pub(super) fn json(&self) -> Value {
        let now = SystemTime::now();
        let object = |expiry: &CertificateExpiry| {
            json!({
                "holder": expiry.holder,
                "expires": ramkeep_time_text::format_rfc3339_seconds(expiry.at),
                "expired": expiry.at < now,
                "warning": expiry.warning(now),
            })
        };
        self.0.iter().map(object).collect()
    }

    /// Each holder with its expiry in seconds since 1970.
    pub(super) fn unix_times(&self) -> Vec<(&str, u64)> {
        let times = self.0.iter().map(|expiry| {
            let since = expiry.at.duration_since(SystemTime::UNIX_EPOCH);
            (expiry.holder.as_str(), since.unwrap_or_default().as_secs())
        });
        times.collect()
    }
}
