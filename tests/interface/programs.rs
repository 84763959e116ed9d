//! Runs the programs of the latest release's manual, and records those of the next.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use ramkeep_client::Error;
use ramkeep_testkit::Cluster;

use crate::release::{program, prose, shop, snippets};
use crate::{RELEASE, is_recording, page, ramkeep};

/// The files of `tests/system/guide/` that have the Rust blocks of today's manual.
const GUIDE_FILES: [&str; 3] = ["program.rs", "shop.rs", "snippets.rs"];
const IS_CHILD: &str = "IS_CHILD_OF_THE_TEST";

#[test]
fn the_programs_of_the_release_run() -> Result<(), Error> {
    if std::env::var_os(IS_CHILD).is_some() {
        program::run()?;
        shop::run()?;
        snippets::run()?;
        return prose::run();
    }
    let _alone = crate::run_alone();
    let cluster = Cluster::start_blocking()?;
    // The tutorial's program makes one sale in a closed shop, and ends.
    cluster.blocking_client().create_table("shop")?.write("closed", "yes")?;
    let directory = tempfile::tempdir().unwrap();
    for arguments in [&["cert", "init"][..], &["cert", "client", "alice"]] {
        let made = ramkeep().args(arguments).current_dir(&directory).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }

    // The programs find their cluster in the environment. A test cannot safely set its own variables, so it
    // starts itself again with them.
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap(), "--nocapture"]);
    child.env_clear().env(IS_CHILD, "1");
    child.env("RAMKEEP_COORDINATORS", cluster.coordinators().join(","));
    let done = child.current_dir(&directory).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    let flights = cluster.blocking_client().open_table("flights")?;
    assert_eq!(flights.read("LH400")?.unwrap().value, "landed");
    Ok(())
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|one: char| !one.is_alphanumeric() && one != '_')
}

/// The names in a code span such as `Cluster::builder().memory(bytes)`, without the arguments. A command or a
/// variable has none.
fn rust_names(span: &str) -> impl Iterator<Item = &str> {
    let outside_arguments = span.split(['(', ')']).step_by(2);
    let paths = outside_arguments.filter(|path| !path.contains([' ', '=', '-', '"']));
    paths.flat_map(words).filter(|word| word.starts_with(char::is_alphabetic))
}

/// Copies today's programs into the record, and names what `prose.rs` must add to them.
#[test]
#[ignore = "records a release"]
fn record_the_programs() {
    assert!(is_recording(), "CONTRIBUTING.md has the command that records a release");
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/guide");
    let mut sources = fs::read_to_string(format!("{RELEASE}/prose.rs")).unwrap();
    for file in GUIDE_FILES {
        let source = fs::read_to_string(format!("{guide}/{file}")).unwrap();
        fs::write(format!("{RELEASE}/{file}"), &source).unwrap();
        sources += &source;
    }
    let used = BTreeSet::from_iter(words(&sources).chain(["f64", "i64"]));
    let text = page::read("client");
    let taught = BTreeSet::from_iter(page::spans(&text).flat_map(rust_names));
    let unused = &taught - &used;
    assert!(
        unused.is_empty(),
        "docs/client.md teaches {unused:?}, so use them in release/prose.rs"
    );
}
