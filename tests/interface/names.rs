//! Compares the names that the binary shows with those of the latest release.
//!
//! `release/names.txt` has one name a line. Further lines give the short form and the values of a flag or an
//! argument.
//!
//! ```text
//! command PATH                        argument PATH POSITION
//! flag PATH --NAME [VALUE] VARIABLE   key KEY_OF_THE_SETTINGS_FILE
//! exit CODE ERROR                     json COMMAND FIELD TYPE
//! metric NAME TYPE                    metric NAME label LABEL
//! ```

use std::collections::BTreeSet;
use std::fs;

use parking_lot::Mutex;

use crate::{RELEASE, is_recording};

/// Lines of the list.
pub(crate) type Names = BTreeSet<String>;

/// The names of the latest release.
pub(crate) fn released() -> Names {
    include_str!("release/names.txt").lines().map(str::to_owned).collect()
}

/// Whether one of `names` describes the JSON field that `line` shows as `null`.
fn has_null_field(names: &Names, line: &str) -> bool {
    let field = line.strip_suffix("null").filter(|field| field.ends_with(' '));
    field.is_some_and(|field| names.iter().any(|name| name.starts_with(field)))
}

/// The names that `others` lacks. A field that is `null` may have any type there.
fn lacking(names: &Names, others: &Names) -> Vec<String> {
    let lacking = names.difference(others);
    lacking.filter(|line| !has_null_field(others, line)).cloned().collect()
}

/// Checks that `found` has each released name that `is_meant` selects.
pub(crate) fn check(found: &Names, is_meant: impl Fn(&str) -> bool) {
    assert!(found.iter().all(|line| is_meant(line)), "{found:?}");
    let promised = released().into_iter().filter(|line| is_meant(line)).collect();
    let gone = lacking(&promised, found).join("\n");
    assert!(
        gone.is_empty(),
        "the latest release has these names. Bring them back, or list their removal in CHANGELOG.md and \
         delete their lines from release/names.txt:\n{gone}"
    );
    if is_recording() {
        record(found);
    }
}

/// Adds the new names to the list.
fn record(found: &Names) {
    static WRITER: Mutex<()> = Mutex::new(());
    let _alone = WRITER.lock();
    let path = format!("{RELEASE}/names.txt");
    let mut all: Names = fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    all.extend(lacking(found, &all));
    fs::write(path, Vec::from_iter(all).join("\n") + "\n").unwrap();
}

#[test]
fn a_field_may_be_null_for_once_but_not_change_its_type() {
    let names = |kind: &str| Names::from([format!("json get .version {kind}")]);
    assert!(lacking(&names("null"), &names("integer")).is_empty());
    assert_eq!(lacking(&names("null"), &Names::new()).len(), 1);
    assert_eq!(lacking(&names("integer"), &names("null")).len(), 1);
    assert_eq!(lacking(&names("integer"), &names("string")).len(), 1);
}
