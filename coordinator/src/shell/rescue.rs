//! The file handling of a rescue: prepare first, write only after confirmation.
//!
//! # Invariants
//! 1. The survivor's directory changes last, after the new directories are complete. An interrupted
//!    rescue can be repeated with other new directories.

use std::path::{Path, PathBuf};

use ramkeep_wire::{PeerId, postcards};

use super::error::ShellError;
use super::files::{self, DirectoryContents, Files, FilesError};
use super::journal_thread::encode_each;
use super::{random, stored};
use crate::journal::JournalOwner;
use crate::rescue::{Rescue, RescueError, RescueMember, Survey, rescue};

/// Why a rescue can't be prepared.
#[derive(Debug, thiserror::Error)]
pub enum RescueFailure {
    /// A directory can't be used.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The survivor's data allows no rescue.
    #[error("{directory}: {error}")]
    Rescue { directory: PathBuf, error: RescueError },
    /// A new member's directory is not empty.
    #[error("{0} is not empty: name a directory that does not exist yet")]
    NotEmpty(PathBuf),
    /// A system call failed.
    #[error(transparent)]
    Shell(#[from] ShellError),
}

/// A coordinator that the new group gets beside the survivor.
#[derive(Clone, Debug)]
pub struct NewMember {
    pub peer: PeerId,
    pub address: String,
    /// The directory that is made for it; it may be moved to its machine before it is started.
    pub directory: PathBuf,
}

/// A rescue that is computed but not written. It holds the lock of the survivor's directory.
#[derive(Debug)]
pub struct Prepared {
    /// The new group and its state.
    pub rescue: Rescue,
    pub survivor: PeerId,
    files: Files,
    others: Vec<(JournalOwner, PathBuf)>,
}

/// The survivor's directory, which is locked, and what is known of its cluster.
#[derive(Debug)]
pub struct Survivor {
    /// Takes the servers' answers.
    pub survey: Survey,
    owner: JournalOwner,
    directory: PathBuf,
    files: Files,
}

impl Survivor {
    /// Locks and reads a survivor's directory.
    ///
    /// # Errors
    /// When the directory allows no rescue.
    pub fn open(directory: &Path) -> Result<Self, RescueFailure> {
        let failed = |error| RescueFailure::Rescue { directory: directory.to_owned(), error };
        let owner = files::owner(directory)?.ok_or(failed(RescueError::Nothing))?;
        let (files, recovered) = Files::open(directory, owner.peer, owner.incarnation)?;
        let stored = stored(&recovered).map_err(|error| failed(error.into()))?;
        let survey = Survey::new(owner, stored).map_err(failed)?;
        Ok(Self { survey, owner, directory: directory.to_owned(), files })
    }

    #[must_use]
    pub fn peer(&self) -> PeerId {
        self.owner.peer
    }

    /// Computes the rescue. Without an `address`, the survivor keeps its own.
    ///
    /// # Errors
    /// When the servers' answers allow no rescue, or a new member's directory is not empty.
    pub fn prepare(
        self,
        address: Option<String>,
        others: &[NewMember],
    ) -> Result<Prepared, RescueFailure> {
        let Self { survey, owner, directory, files } = self;
        let address = address.unwrap_or_else(|| survey.address_of(owner.peer));
        let mut seats = vec![RescueMember { owner, address }];
        let mut directories = Vec::new();
        for other in others {
            if !files::is_blank(&other.directory)? {
                return Err(RescueFailure::NotEmpty(other.directory.clone()));
            }
            // A blank directory may have a journal already, and then keeps its incarnation.
            let incarnation = match files::owner(&other.directory)? {
                Some(owner) => owner.incarnation,
                None => random().map_err(ShellError::from)?,
            };
            let owner = JournalOwner { peer: other.peer, incarnation };
            seats.push(RescueMember { owner, address: other.address.clone() });
            directories.push((owner, other.directory.clone()));
        }
        let rescue =
            rescue(&seats, &survey).map_err(|error| RescueFailure::Rescue { directory, error })?;
        Ok(Prepared { rescue, survivor: owner.peer, files, others: directories })
    }
}

impl Prepared {
    /// Writes the directories: from then on the new group is the cluster's.
    ///
    /// # Errors
    /// When a directory can't be written. A failure in another directory leaves the survivor's
    /// unchanged.
    pub fn carry_out(mut self) -> Result<(), FilesError> {
        let image = postcards::encode(&self.rescue.snapshot);
        let records = encode_each(&self.rescue.records);
        for (owner, directory) in &self.others {
            let (mut files, contents) = Files::open(directory, owner.peer, owner.incarnation)?;
            if files.incarnation() != owner.incarnation || contents != DirectoryContents::default()
            {
                let found = "one that was started during the rescue".into();
                return Err(FilesError::Foreign { path: directory.clone(), found });
            }
            files.save_image(&image, &records)?;
        }
        self.files.save_image(&image, &records)
    }
}
