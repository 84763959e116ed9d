//! The interface of the systems whose memory is filled.

/// A system that the benchmark fills.
pub(crate) trait Filled {
    /// Writes an object; false if there is no memory for it.
    fn put(&mut self, number: u64, len: usize) -> bool;
    /// Removes an object whose value has this length.
    fn remove(&mut self, number: u64, len: usize);
    /// Live keys and values as a share of the memory limit.
    fn payload(&mut self) -> f64;
    /// Live keys and values as a share of the memory in use.
    fn share(&mut self) -> f64;
}
