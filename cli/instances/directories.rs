//! The directories of the instances under `--data`.
//!
//! # Invariants
//! 1. No server starts while a directory with frames would be left unused. It may have the last copy of data.

use std::path::{Path, PathBuf};

use ramkeep_backup::layout::FRAME_FILE;
use ramkeep_backup::shell::superblock;
use ramkeep_command_runtime::Failure;
use ramkeep_wire::ClusterId;

const PREFIX: &str = "instance-";

pub(crate) fn of_instance(data: &Path, number: u16) -> PathBuf {
    data.join(format!("{PREFIX}{number}"))
}

/// Frames that have never joined a cluster, as after a failed first start, have no replicas.
pub(crate) fn has_frames(directory: &Path) -> bool {
    let is_new =
        || superblock(directory).is_some_and(|found| found.cluster == ClusterId::default());
    // A file that cannot be examined counts too.
    directory.is_dir() && directory.join(FRAME_FILE).try_exists().unwrap_or(true) && !is_new()
}

/// The numbers of the instances that have left frames.
fn used(data: &Path) -> Vec<u16> {
    let entries = std::fs::read_dir(data).into_iter().flatten().flatten();
    let numbers =
        entries.filter_map(|it| it.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok());
    numbers.filter(|number| has_frames(&of_instance(data, *number))).collect()
}

/// The directory of a lone server: that of the first instance, if there have been several.
pub(crate) fn of_lone_server(data: &Path) -> PathBuf {
    let first = of_instance(data, 1);
    if has_frames(&first) { first } else { data.to_owned() }
}

/// Refuses a `count` of instances that would leave frames unused, and says how to get there.
pub(crate) fn check(data: &Path, count: u16) -> Result<(), Failure> {
    let used = used(data);
    let first = of_instance(data, 1);
    let [shown, first] = [data.display(), first.display()];
    if has_frames(data) && used.contains(&1) {
        return Err(Failure::usage(format_args!(
            "both {shown} and {first} have frames: move the files of {shown} into a new folder \
             {PREFIX}N in it, with the next free number, and start with --instances N"
        )));
    } else if has_frames(data) && (count > 1 || !used.is_empty()) {
        return Err(Failure::usage(format_args!(
            "{shown} has the frames of a single server, which several instances would not use: while \
             it is stopped, move all files of {shown} into a new folder {first} of the same owner, and start again"
        )));
    }
    match used.into_iter().max().filter(|last| *last > count) {
        None => Ok(()),
        Some(last) => Err(Failure::usage(format_args!(
            "{shown} has the frames of {last} instances, not {count}: start with --instances {last}, \
             `ramkeep drain` each of its servers but the {count} with the lowest ports (`ramkeep status` \
             has their ids), stop, remove the folders after {PREFIX}{count}, and start again"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_count_hides_frames() {
        let data = tempfile::tempdir().unwrap();
        let data = data.path();
        let allowed = || [1, 2, 3].map(|count| check(data, count).is_ok());
        let put_frames = |directory: PathBuf| {
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join(FRAME_FILE), "").unwrap();
        };
        assert_eq!(allowed(), [true; 3]);
        put_frames(data.to_owned());
        assert_eq!((allowed(), of_lone_server(data)), ([true, false, false], data.to_owned()));
        put_frames(of_instance(data, 1));
        assert_eq!(allowed(), [false; 3]);
        std::fs::remove_file(data.join(FRAME_FILE)).unwrap();
        assert_eq!((allowed(), of_lone_server(data)), ([true; 3], of_instance(data, 1)));
        put_frames(of_instance(data, 2));
        assert_eq!(allowed(), [false, true, true]);
    }
}
