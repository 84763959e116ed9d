//! What a program calls: [`Client`], [`Table`] and [`Transaction`], with their typed and blocking forms.
//!
//! A method here builds an operation, passes it to [`crate::runtime`], and converts the outcome.

pub mod blocking;
mod builder;
mod client;
mod environment;
pub(crate) mod internal;
mod restored;
mod table;
mod transaction;
#[cfg(feature = "serde")]
mod typed;

pub use builder::Builder;
pub use client::{Client, TableInfo};
pub use table::{
    Bounds, Election, Group, GroupWatch, IndexBounds, IndexInfo, KeyWatch, Leader, LeaderWatch,
    LockGuard, Membership, PrefixWatch, Range, Scan, Table,
};
pub use transaction::Transaction;
#[cfg(feature = "serde")]
pub use typed::{TypedEntries, TypedObject, TypedTable, TypedTransaction, TypedWatch};
