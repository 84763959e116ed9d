//! The cluster version, and the snapshot format, which depends on it.
//!
//! # Invariants
//! 1. The version never falls.
//! 2. No live server is older than the cluster version (SAFETY 40).
//! 3. A snapshot at version 12 is the state in postcard, which begins with 0 or 1. Later ones begin
//!    with their version, so a build can tell that it is too old before it reads on. The named
//!    domains, the moves and the indexes follow the state, if there are any. The tables that wait
//!    to replace others come next, then the adoptions, the state of version 15, the lineage, the
//!    diverged servers, and those on probation or retired, each only if it or a later part has contents.

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Refused;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::postcards::{self, Malformed};
use ramkeep_wire::{ListVersion, ProtocolVersion};
use serde::de::DeserializeOwned;

use super::{Moves, State};
use crate::command::{Applied, CommandOutcome};
use crate::mutants;

impl State {
    /// The newest version whose commands, formats and operations the cluster may use.
    #[must_use]
    pub fn cluster_version(&self) -> ProtocolVersion {
        self.version
    }

    /// Encodes the state for a snapshot.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        if self.version == ProtocolVersion::V12 || mutants::SNAPSHOT_WITHOUT_VERSION.is_planted() {
            return postcards::encode(self);
        }
        let later = (&self.domains, &self.moves, &self.indexes);
        let of_15 = (&self.degraded, self.moves.search);
        let of_14 = (&self.tables.successors, &self.adoptions);
        let of_commits = (&self.together, &self.recoveries.partly_recovered);
        let up_to_lineage = (self.version, self, later, of_14, of_15, of_commits, &self.lineage);
        if self.standing != Default::default() {
            return postcards::encode(&(up_to_lineage, &self.diverged, &self.standing));
        }
        if !self.diverged.is_empty() {
            return postcards::encode(&(up_to_lineage, &self.diverged));
        }
        if !self.lineage.ended.is_empty() {
            return postcards::encode(&up_to_lineage);
        }
        if !self.together.is_empty() || !self.recoveries.partly_recovered.is_empty() {
            return postcards::encode(&(self.version, self, later, of_14, of_15, of_commits));
        }
        if of_15 != (&Default::default(), None) {
            return postcards::encode(&(self.version, self, later, of_14, of_15));
        }
        if !self.adoptions.is_empty() {
            let successors = &self.tables.successors;
            return postcards::encode(&(self.version, self, later, successors, &self.adoptions));
        }
        if !self.tables.successors.is_empty() {
            return postcards::encode(&(self.version, self, later, &self.tables.successors));
        }
        match later == (&BTreeMap::new(), &Moves::default(), &Indexes::default()) {
            true => postcards::encode(&(self.version, self)),
            false => postcards::encode(&(self.version, self, later)),
        }
    }

    /// Reads a snapshot's state as a build that speaks nothing after `newest`.
    ///
    /// # Errors
    /// If a newer build wrote it.
    pub fn from_bytes(bytes: &[u8], newest: ProtocolVersion) -> Result<Self, Malformed> {
        if newest == ProtocolVersion::V12 || matches!(bytes, [0 | 1, ..]) {
            return postcards::decode(bytes);
        }
        let (version, rest) = postcards::decode_front(bytes)?;
        if version > newest {
            return Err(Malformed(format!("it is of cluster version {version}")));
        }
        let (mut state, rest) = postcards::decode_front::<Self>(rest)?;
        let ((domains, moves, indexes), rest) = decode_part(rest)?;
        let (successors, rest) = decode_part(rest)?;
        let (adoptions, rest) = decode_part(rest)?;
        let ((degraded, search), rest) = decode_part(rest)?;
        let ((together, partly_recovered), rest) = decode_part(rest)?;
        let (lineage, rest) = decode_part(rest)?;
        let (diverged, rest) = decode_part(rest)?;
        let (standing, rest) = decode_part(rest)?;
        postcards::decode::<()>(rest)?;
        state.diverged = diverged;
        state.standing = standing;
        state.tables.successors = successors;
        state.moves = moves;
        state.moves.search = search;
        state.recoveries.partly_recovered = partly_recovered;
        Ok(Self { version, domains, indexes, adoptions, degraded, together, lineage, ..state })
    }

    pub(super) fn raise_version(
        &mut self,
        version: ProtocolVersion,
        list: ListVersion,
    ) -> CommandOutcome {
        let has_changed = list != self.list_version && !mutants::RAISE_IGNORES_LIST.is_planted();
        if version > self.version && has_changed {
            return Err(Refused::NotUpgraded("the server list has changed".into()));
        }
        if version > self.version {
            self.version = version;
            // The list has domains from version 13 on.
            self.list_changed();
        }
        Ok(Applied::Done)
    }

    /// Refuses a server that was checked against a version that is no longer the cluster's.
    pub(super) fn check_admitted_at(&self, version: ProtocolVersion) -> Result<(), Refused> {
        if version < self.version && !mutants::ENLIST_ACROSS_RAISE.is_planted() {
            return Err(Refused::NotUpgraded("the cluster version has risen".into()));
        }
        Ok(())
    }
}

/// Decodes a part that is left out if it and all later parts are empty.
fn decode_part<T: Default + DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), Malformed> {
    match bytes {
        [] => Ok((T::default(), bytes)),
        _ => postcards::decode_front(bytes),
    }
}
