//! The ways in which a call on a link, or a wait for its answer, can fail.

use ramkeep_wire::envelope::Kind;
use ramkeep_wire::limits::MAX_PAYLOAD;

use super::sharing::SendError;
use crate::protocol::closed::Closed;

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The link is closed; the request may have been carried out.
    #[error(transparent)]
    Closed(#[from] Closed),
    /// No answer in time; the request may have been carried out.
    #[error("no answer before the deadline")]
    Deadline,
    /// Too many requests are in flight on this link; the request was not sent.
    #[error("too many requests are under way on this connection")]
    Busy,
    /// The request is over the limit; it was not sent.
    #[error("a request of {0} bytes is over the limit of {MAX_PAYLOAD}")]
    TooLong(usize),
    /// The answer is of another kind than the request asks for.
    #[error("the peer answered with an unexpected {0} message")]
    Unexpected(Kind),
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Closed(reason) => Self::Closed(reason),
            SendError::Full => Self::Busy,
        }
    }
}
