//! Compares the names that the binary shows with those in `names.txt`.
//!
//! # Invariants
//! 1. A listed name that the binary lacks always fails.
//! 2. Only the last section of the list is ever written, and it only grows.

use std::collections::BTreeSet;
use std::fs;

use parking_lot::Mutex;

const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interface/names.txt");
const LAST_SECTION: &str = "\n# Added since\n";
/// If this variable is set, new names are added to the list.
const ADD: &str = "ADD_NAMES";

/// Lines of the list.
pub(crate) type Names = BTreeSet<String>;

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

/// Checks `found` against the lines of the list that `is_meant` selects.
pub(crate) fn check(found: &Names, is_meant: impl Fn(&str) -> bool) {
    static WRITER: Mutex<()> = Mutex::new(());
    let _alone = WRITER.lock();
    let text = fs::read_to_string(LIST).unwrap();
    let listed: Names = text.lines().filter(|line| is_meant(line)).map(str::to_owned).collect();
    assert!(found.iter().all(|line| is_meant(line)), "{found:?}");

    let gone = lacking(&listed, found).join("\n");
    assert!(gone.is_empty(), "scripts rely on these, so bring them back:\n{gone}");
    let new = lacking(found, &listed);
    if new.is_empty() {
        return;
    }
    assert!(
        std::env::var_os(ADD).is_some(),
        "names.txt lacks these lines; `{ADD}=1 cargo test --workspace --test interface` adds them:\n{}",
        new.join("\n")
    );
    let (frozen, added) = text.split_once(LAST_SECTION).unwrap();
    let added: BTreeSet<&str> = added.lines().chain(new.iter().map(String::as_str)).collect();
    let added = Vec::from_iter(added).join("\n");
    fs::write(LIST, format!("{frozen}{LAST_SECTION}{added}\n")).unwrap();
}

#[test]
fn a_field_may_be_null_for_once_but_not_change_its_type() {
    let names = |kind: &str| Names::from([format!("json get .version {kind}")]);
    assert!(lacking(&names("null"), &names("integer")).is_empty());
    assert_eq!(lacking(&names("null"), &Names::new()).len(), 1);
    assert_eq!(lacking(&names("integer"), &names("null")).len(), 1);
    assert_eq!(lacking(&names("integer"), &names("string")).len(), 1);
}

/// A script that sets a variable, or a top-level key, for one command must not change another.
#[test]
fn a_released_command_reads_no_further_variable_of_that_release() {
    let text = fs::read_to_string(LIST).unwrap();
    let (frozen, added) = text.split_once(LAST_SECTION).unwrap();
    let flags = |section: &str| -> Vec<(String, String)> {
        let flags = section.lines().filter_map(|line| {
            let (command, rest) = line.strip_prefix("flag ")?.split_once("--")?;
            let variable = rest.split(' ').find(|word| word.starts_with("RAMKEEP_"))?;
            Some((command.to_owned(), variable.to_owned()))
        });
        flags.collect()
    };
    let released = flags(frozen);
    assert!(released.len() > 100);
    for (command, variable) in flags(added) {
        let is_released = released.iter().any(|one| one.0 == command);
        let is_taken = released.iter().any(|one| one.1 == variable);
        assert!(
            !(is_released && is_taken),
            "{command}would obey {variable}: give its flag a variable of its own with `env`"
        );
    }
}
