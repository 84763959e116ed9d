//! Counts the RAM of a group of processes and of their files, each page once.
//!
//! A page that several processes map counts for each in proportion (PSS). The files of a data
//! directory count by their pages in RAM, mapped or not, so their mappings are left out.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use crate::BenchResult;
use crate::directory::is_in_memory;

/// The pause between two counts. A server that still packs its log gives memory back in this time.
const PAUSE: Duration = Duration::from_secs(3);
/// Counts after which the memory must be steady.
const MAX_COUNTS: usize = 60;
/// Two counts that differ by fewer bytes are equal.
const NOISE: u64 = 1 << 20;

/// Bytes of RAM.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// Mapped pages and page tables.
    pub processes: u64,
    /// Frames and journals.
    pub files: u64,
}

impl Footprint {
    /// Counts until the result is steady.
    pub fn settled(pids: &[u32]) -> BenchResult<Self> {
        let mut last = Self::count(pids)?;
        for _ in 0..MAX_COUNTS {
            sleep(PAUSE);
            let next = Self::count(pids)?;
            if next.total().abs_diff(last.total()) < NOISE {
                return Ok(next);
            }
            last = next;
        }
        Err("the memory of the idle processes keeps changing".into())
    }

    /// Processes and files together.
    #[must_use]
    pub fn total(self) -> u64 {
        self.processes + self.files
    }

    /// Counts once.
    pub fn count(pids: &[u32]) -> BenchResult<Self> {
        let mut sum = Self::default();
        for pid in pids {
            let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}"));
            let command = read("cmdline")?;
            let data = command.split('\0').skip_while(|word| *word != "--data").nth(1);
            let status = read("status")?;
            let page_tables = status.lines().find_map(|line| bytes(line, "VmPTE:"));
            sum.processes += mapped(&read("smaps")?, data) + page_tables.unwrap_or(0);
            sum.files += data.map_or(Ok(0), |data| resident(Path::new(data)))?;
        }
        Ok(sum)
    }
}

/// A process's share of the pages that it maps, without the files in `data`.
fn mapped(smaps: &str, data: Option<&str>) -> u64 {
    let mut sum = 0;
    let mut is_data = false;
    for line in smaps.lines() {
        let is_field = line.split(' ').next().is_some_and(|word| word.ends_with(':'));
        if !is_field {
            is_data = data.is_some_and(|data| line.contains(data));
        } else if !is_data {
            sum += bytes(line, "Pss:").unwrap_or(0);
        }
    }
    sum
}

/// The size in a line such as `Pss: 12 kB`, if the line has this name.
fn bytes(line: &str, name: &str) -> Option<u64> {
    let kib = line.strip_circumfix(name, "kB")?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}

/// The bytes in RAM of all files in a directory. On a disk, `fincore` of util-linux counts them.
fn resident(directory: &Path) -> BenchResult<u64> {
    let files = fs::read_dir(directory)?.map(|file| Ok(file?.path()));
    let files = files.collect::<BenchResult<Vec<_>>>()?;
    if is_in_memory(directory)? {
        return files.iter().map(|file| Ok(file.metadata()?.blocks() * 512)).sum();
    }
    let flags = ["--bytes", "--noheadings", "--raw", "--output=RES"];
    let counted = Command::new("fincore").args(flags).args(files).output();
    let counted = counted.map_err(|error| format!("cannot run fincore: {error}"))?;
    String::from_utf8(counted.stdout)?.lines().map(|bytes| Ok(bytes.parse::<u64>()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_of_the_data_directory_are_left_out() {
        let smaps = "\
1000-2000 rw-p 00000000 00:00 0
Rss:        8 kB
Pss:        4 kB
Pss_Dirty:  4 kB
2000-9000 rw-s 00000000 00:1a 7    /dev/shm/cluster/server-1/frames
Pss:      100 kB
9000-a000 rw-s 00000000 00:01 9    /memfd:ring (deleted)
Pss:        2 kB
";
        assert_eq!(mapped(smaps, Some("/dev/shm/cluster/server-1")), 6 << 10);
        assert_eq!(mapped(smaps, None), 106 << 10);
    }
}
