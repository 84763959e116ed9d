//! The core in virtual time: one coordinator alone, a group, and recovery with servers that answer.

mod attempts;
mod budgets;
mod claims;
mod cuts;
mod damage;
mod group;
mod later_versions;
mod losses;
mod lost_disks;
mod newcomers;
mod opening;
mod orders;
mod partial;
mod planning;
mod recovery;
mod rescue;
mod room;
mod stepping;
mod too_new;
#[allow(unreachable_pub, reason = "a module of a test")]
mod world;
