//! The names of the files in a location. `docs/format.md` describes them.
//!
//! # Invariants
//! 1. Each run of a command has an id of its own, which every path that it writes contains. So no
//!    file is ever written twice.
//! 2. A path that does not have one of these forms is not ours, and is left alone.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::Error;
use super::location::PARTIAL;

pub(super) const MANIFESTS: &str = "snapshots";
pub(super) const SEGMENTS: &str = "segments";
pub(super) const MARKERS: &str = "unfinished";

/// Maximum length of a snapshot's name.
const MAX_NAME: usize = 64;
/// The pattern of an id: `9` stands for a digit, and `f` for a hexadecimal one.
const ID_FORM: &str = "99999999T999999999Z-ffffffff";

/// Names a run of `create` or `prune`, and the snapshot that a `create` makes. Ids sort by the
/// start of their runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(String);

impl RunId {
    /// A new id, which sorts after `newest` even if this machine's clock is behind.
    pub(super) fn after(newest: Option<&Self>) -> Result<Self, Error> {
        let earliest = newest.and_then(Self::started);
        let earliest = earliest.map_or(SystemTime::UNIX_EPOCH, |at| at + Duration::from_millis(1));
        let time = ramkeep_time_text::format_rfc3339_millis(SystemTime::now().max(earliest));
        let random = getrandom::u32().map_err(|why| Error::io("draw", "a random id", why))?;
        let time = time.replace(['-', ':', '.'], "");
        Ok(Self(format!("{time}-{random:08x}")))
    }

    /// Splits the id off the front of a text.
    fn split(text: &str) -> Option<(Self, &str)> {
        let (id, rest) = text.split_at_checked(ID_FORM.len())?;
        let fits = |(form, byte): (u8, u8)| match form {
            b'9' => byte.is_ascii_digit(),
            b'f' => byte.is_ascii_hexdigit(),
            _ => byte == form,
        };
        ID_FORM.bytes().zip(id.bytes()).all(fits).then(|| (Self(id.to_owned()), rest))
    }

    fn started(&self) -> Option<SystemTime> {
        let id = &self.0;
        let date = [&id[..4], &id[4..6], &id[6..11]];
        let time = [&id[11..13], &id[13..15]];
        let text = format!("{}:{}.{}", date.join("-"), time.join(":"), &id[15..19]);
        ramkeep_time_text::parse_rfc3339(&text)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A snapshot, as the name of its manifest gives it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label {
    /// The run that made it.
    pub id: RunId,
    /// The name that the operator gave it.
    pub name: Option<String>,
}

impl Label {
    /// The path of the manifest.
    #[must_use]
    pub fn path(&self) -> String {
        match &self.name {
            Some(name) => format!("{MANIFESTS}/{}.{name}.json", self.id),
            None => format!("{MANIFESTS}/{}.json", self.id),
        }
    }

    pub(super) fn of_path(path: &str) -> Option<Self> {
        let (id, rest) = in_folder(path, MANIFESTS)?;
        let name = match rest.strip_suffix(".json")? {
            "" => None,
            name => Some(parse_name(name.strip_prefix('.')?).ok()?),
        };
        Some(Self { id, name })
    }

    /// Whether `wanted` is its id or its name.
    pub(super) fn is(&self, wanted: &str) -> bool {
        self.id.0 == wanted || self.name.as_deref() == Some(wanted)
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{} ({name})", self.id),
            None => self.id.fmt(f),
        }
    }
}

/// Checks the name of a snapshot.
///
/// # Errors
/// If the name is invalid. The message states the rules.
pub fn parse_name(name: &str) -> Result<String, String> {
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "-_.".contains(ch);
    let fits = (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_plain);
    match fits && !name.starts_with('-') && RunId::split(name).is_none() {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "a name has 1 to {MAX_NAME} letters, digits, `-`, `_` or `.`, and begins neither with \
             `-` nor with an id"
        )),
    }
}

/// The commands that change a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunKind {
    /// Makes a snapshot.
    Create,
    /// Removes snapshots.
    Prune,
}

impl RunKind {
    /// The path of the file that exists from the start of a run to its end.
    pub(super) fn marker(self, id: &RunId) -> String {
        format!("{MARKERS}/{id}.{self}")
    }

    pub(super) fn of_marker(path: &str) -> Option<(Self, RunId)> {
        match in_folder(path.trim_end_matches(PARTIAL), MARKERS)? {
            (id, ".create") => Some((Self::Create, id)),
            (id, ".prune") => Some((Self::Prune, id)),
            _ => None,
        }
    }
}

impl fmt::Display for RunKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Prune => "prune",
        })
    }
}

/// The folder of the segments that one run has copied.
pub(super) fn segment_folder(id: &RunId) -> String {
    format!("{SEGMENTS}/{id}")
}

pub(super) fn segment_path(id: &RunId, master: u64, segment: u64) -> String {
    format!("{}/{master}-{segment}", segment_folder(id))
}

/// The run that wrote a segment, or a part of a segment or manifest.
pub(super) fn writer_of(path: &str) -> Option<RunId> {
    let whole = path.trim_end_matches(PARTIAL);
    if let Some(label) = Label::of_path(whole) {
        return (whole != path).then_some(label.id);
    }
    let (id, rest) = in_folder(whole, SEGMENTS)?;
    let (master, segment) = rest.strip_prefix('/')?.split_once('-')?;
    (master.parse::<u64>().is_ok() && segment.parse::<u64>().is_ok()).then_some(id)
}

fn in_folder<'a>(path: &'a str, folder: &str) -> Option<(RunId, &'a str)> {
    RunId::split(path.strip_prefix(folder)?.strip_prefix('/')?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_id_sorts_last_whatever_the_clock_says() {
        let (future, _) = RunId::split("29991231T235959999Z-ffffffff").unwrap();
        let next = RunId::after(Some(&future)).unwrap();
        assert!(next.0.starts_with("30000101T000000000Z-"), "{next}");
    }

    #[test]
    fn only_our_own_paths_have_a_writer() {
        let id = RunId::after(None).unwrap();
        let name = Some("a.json".to_owned());
        let label = Label { id, name };
        assert_eq!(Label::of_path(&label.path()).as_ref(), Some(&label));
        for ours in [segment_path(&label.id, 1, 2), label.path() + "~"] {
            assert_eq!(writer_of(&ours).as_ref(), Some(&label.id));
        }
        let within = |rest: &str| format!("{}/{rest}", segment_folder(&label.id));
        for other in [label.path(), within("notes"), within("1-2/../../x")] {
            assert_eq!(writer_of(&other), None, "{other}");
        }
    }
}
