//! The expiry dates of certificates, and warnings about them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::names::principal_of;
use super::x509::CertificateFields;
use crate::protocol::principal::PeerPrincipal;

pub(super) const DAY: Duration = Duration::from_hours(24);
/// How long before its expiry a certificate causes warnings.
const WARNING_DAYS: u32 = 30;
/// The prefix of `holder` for the certificate of an authority.
const AUTHORITY: &str = "an authority in";

/// A certificate's holder, and the last second in which the certificate is valid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateExpiry {
    /// A role and a name, as in `server s1`, or `an authority in clients.pem`.
    pub holder: String,
    /// The expiry time, by the wall clock.
    pub at: SystemTime,
}

impl CertificateExpiry {
    /// The expiry of a leaf certificate. `None` if the certificate names no role.
    pub(super) fn of_holder(certificate: &CertificateDer<'_>) -> Option<Self> {
        let PeerPrincipal::Certified { role, name } = principal_of(certificate)? else {
            return None;
        };
        Self::of(certificate, format!("{role} {name}").to_lowercase())
    }

    pub(super) fn of_authority(certificate: &CertificateDer<'_>, file: &str) -> Option<Self> {
        Self::of(certificate, format!("{AUTHORITY} {file}"))
    }

    /// Whether the holder is an authority, which is named by its file.
    #[must_use]
    pub fn is_of_authority(&self) -> bool {
        self.holder.starts_with(AUTHORITY)
    }

    fn of(certificate: &CertificateDer<'_>, holder: String) -> Option<Self> {
        let at = CertificateFields::read(certificate).ok()?.end;
        Some(Self { holder, at })
    }

    /// The warning, from 30 days before the expiry on.
    #[must_use]
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let holder = &self.holder;
        let at = date(self.at);
        match self.at.duration_since(now) {
            Err(_) => Some(format!("the certificate of {holder} expired at {at}: renew it")),
            Ok(left) if left <= DAY * WARNING_DAYS => Some(format!(
                "the certificate of {holder} expires within {WARNING_DAYS} days, at {at}: renew it"
            )),
            Ok(_) => None,
        }
    }

    /// Logs the warning, if there is one. A process repeats a warning once a day.
    pub(super) fn log(&self) {
        static LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
        let Some(warning) = self.warning(SystemTime::now()) else {
            return;
        };
        let mut logged = LOGGED.lock();
        logged.retain(|_, at| at.elapsed() < DAY);
        if !logged.contains_key(&warning) {
            logged.insert(warning.clone(), Instant::now());
            drop(logged);
            tracing::warn!("{warning}");
        }
    }
}

/// Formats a time as in RFC 3339.
pub(super) fn date(time: SystemTime) -> impl Display {
    ramkeep_time_text::format_rfc3339_seconds(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_30_days_before_the_expiry_and_stays_after_it() {
        let holder = "server s1".to_owned();
        let at = SystemTime::UNIX_EPOCH + DAY * 40;
        let expiry = CertificateExpiry { holder, at };
        let second = Duration::from_secs(1);
        assert_eq!(expiry.warning(at - DAY * 30 - second), None);
        assert!(expiry.warning(at - DAY * 30).unwrap().contains("expires"));
        let after = expiry.warning(at + second).unwrap();
        assert!(after.contains("server s1 expired at 1970-02-10T00:00:00Z"));
    }
}
