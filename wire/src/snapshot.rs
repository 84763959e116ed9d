//! The messages between an operator who takes a snapshot and the masters.
