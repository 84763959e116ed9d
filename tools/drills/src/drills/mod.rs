//! The drills: one module for each subcommand of `ramkeep drill`.

pub(crate) mod all;
pub(crate) mod bank;
pub(crate) mod churn;
pub(crate) mod clients;
pub(crate) mod cold;
pub(crate) mod coordinator;
pub(crate) mod corrupt;
pub(crate) mod crash;
pub(crate) mod cut;
pub(crate) mod disk;
pub(crate) mod expiry;
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod observe;
pub(crate) mod outage;
pub(crate) mod pause;
pub(crate) mod power;
pub(crate) mod rejoin;
pub(crate) mod rolling;
pub(crate) mod scale;
pub(crate) mod upgrade;
