//! Typed values. They are stored as JSON, so indexes and the command line understand them.

mod json;
mod json_encoder;
