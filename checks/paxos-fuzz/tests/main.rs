//! The integration tests of the simulator of Paxos.

mod seeds;
