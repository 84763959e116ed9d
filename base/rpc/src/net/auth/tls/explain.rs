//! Readable messages for a certificate that TLS refused, for both sides of the connection.

use std::time::{Duration, SystemTime};

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription as Alert, CertificateError as Refused, Error};

use super::expiry::date;
use super::names::MEMBER;

const WRONG_ROLE: &str = "has a name that its authority may not give: a client's name comes from \
                          clients.pem, and all other names from authority.pem";
const UNKNOWN_AUTHORITY: &str = "comes from an authority that is not trusted";

/// The cause of a failed handshake.
pub(crate) fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(why) => format!("the peer's certificate {}", refused(why)),
        // A process warns of its own expired certificate, so without that the peer's clock is wrong.
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the peer's clock is wrong, or this process's certificate has expired".to_owned()
        }
        Error::AlertReceived(alert) => match explain_alert(*alert) {
            Some(why) => format!("the peer says that this process's certificate {why}"),
            None => error.to_string(),
        },
        _ => error.to_string(),
    }
}

/// Describes a certificate error. The text completes a sentence that begins "the certificate".
pub(super) fn refused(why: &Refused) -> String {
    let at = |time: &UnixTime| date(SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    match why {
        Refused::ExpiredContext { not_after, .. } => {
            format!("expired at {}: renew it", at(not_after))
        }
        Refused::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}: check the clock", at(not_before))
        }
        Refused::NotValidForName | Refused::NotValidForNameContext { .. } => {
            format!("has the wrong name: that of a server or coordinator includes {MEMBER}")
        }
        Refused::ApplicationVerificationFailure => WRONG_ROLE.to_owned(),
        Refused::UnknownIssuer => format!("{UNKNOWN_AUTHORITY} (UnknownIssuer)"),
        other => format!("is invalid: {other}"),
    }
}

fn explain_alert(alert: Alert) -> Option<String> {
    Some(match alert {
        Alert::BadCertificate => format!("is malformed, or lacks the name {MEMBER}"),
        Alert::AccessDenied => WRONG_ROLE.to_owned(),
        Alert::UnknownCA => format!("{UNKNOWN_AUTHORITY} (UnknownCA)"),
        _ => return None,
    })
}
