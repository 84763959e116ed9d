//! Typed values. They are stored as JSON, so indexes and the command line understand them.

mod json;
mod json_encoder;
mod merge;
mod streams;
mod table;
mod transaction;

pub use self::streams::{TypedEntries, TypedWatch};
pub use self::table::{TypedObject, TypedTable};
pub use self::transaction::TypedTransaction;
