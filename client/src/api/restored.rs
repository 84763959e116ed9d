//! The deadline of a restored object, as a time of the wall clock.

use std::time::SystemTime;

use crate::operations::RestoredObject;

impl RestoredObject<'_> {
    /// The same object, which expires when the wall clock of its server shows `deadline`.
    #[must_use]
    pub fn expiring_at(self, deadline: SystemTime) -> Self {
        let since_1970 = deadline.duration_since(SystemTime::UNIX_EPOCH);
        Self { deadline: Some(since_1970.unwrap_or_default()), ..self }
    }
}
