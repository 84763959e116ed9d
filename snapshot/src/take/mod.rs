//! Takes a snapshot from the masters. Pure.
