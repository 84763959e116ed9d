//! `ramkeep snapshot` with real processes.

mod clusters;
mod creating;
mod damage;
mod fronts;
mod gate;
mod replacing;
mod restoring;
mod rights;
mod s3;
mod successors;
mod support;
mod versions;
