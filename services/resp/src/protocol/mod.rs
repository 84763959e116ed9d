//! RESP2, RESP3 and inline commands.

pub mod numbers;
mod reply;
mod request;
mod token;

pub use reply::{Protocol, Reply, write_bulk, write_header};
pub use request::{Request, RequestParser, split_words, write_request};
pub use token::ReplyToken;

/// The default port of Redis clients.
pub const REDIS_PORT: u16 = 6379;
