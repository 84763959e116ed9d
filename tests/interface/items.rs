//! Every public item of the client and the testkit is named by a `frozen*.rs` or `added.rs`.
//!
//! The sources are read line by line, as rustfmt lays them out. The lint `unreachable_pub` makes
//! sure that what says `pub` is public.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const PROGRAMS: [&str; 7] = [
    include_str!("frozen.rs"),
    include_str!("frozen_0_1_1.rs"),
    include_str!("frozen_0_1_2.rs"),
    include_str!("frozen_0_1_3.rs"),
    include_str!("frozen_0_1_4.rs"),
    include_str!("frozen_0_1_5.rs"),
    include_str!("added.rs"),
];

/// Only the client's hidden module `internal` exports the items of these, and it promises nothing.
const HIDDEN: [&str; 7] = [
    "client/src/encoded.rs",
    "client/src/internal.rs",
    "client/src/range",
    "client/src/api/internal.rs",
    "client/src/transaction",
    "client/src/usage.rs",
    "client/src/waiting",
];

/// Variants that the reference hides, and a trait that no program can name.
const HIDDEN_ITEMS: [&str; 5] = [
    "AnyOperation::Internal",
    "AnyOperation::InterruptibleWait",
    "AnyOperation::DatedRead",
    "AnyOperation::Peek",
    "BoundNumber",
];

fn is_in_word(one: char) -> bool {
    one.is_alphanumeric() || one == '_'
}

fn first_word(text: &str) -> &str {
    text.split(|one| !is_in_word(one)).next().unwrap()
}

/// The public items of a source file. Methods and variants are written as `Type::name`.
fn items_of(source: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut owner = "";
    let mut is_enum = false;
    let source = source.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    for list in source.split("\npub use ").skip(1) {
        let paths = list.split(';').next().unwrap().split(',');
        let names = paths
            .filter_map(|path| path.split(|one| !is_in_word(one)).rfind(|word| !word.is_empty()));
        items.extend(names.map(str::to_owned));
    }
    let mut is_in_macro = false;
    for line in source.lines() {
        let inner = line.trim_start();
        let is_top = !line.starts_with(' ');
        let words = inner.split(' ');
        let skipped = ["async", "const", "static", "fn", "block_on", "identity"];
        let mut words = words.filter(|word| !skipped.contains(word));
        match (words.next(), words.next()) {
            (Some("}"), None) => {
                is_enum = is_enum && !is_top;
                is_in_macro = false;
            }
            (Some("blocking!" | "on_table!"), _) => is_in_macro = true,
            _ if line.starts_with("impl") => {
                let name = line.split_once("> ").filter(|_| line.starts_with("impl<"));
                owner = first_word(name.map_or(&line["impl ".len()..], |(_, name)| name));
            }
            (Some("pub"), Some("use" | "mod")) => {}
            (Some("pub"), Some(kind @ ("struct" | "enum" | "trait" | "type"))) => {
                owner = first_word(words.next().unwrap());
                is_enum = kind == "enum";
                items.push(owner.to_owned());
            }
            (Some("pub"), Some(name)) if name.starts_with('$') => {}
            // A constant, a free function, or a field.
            (Some("pub"), Some(name)) if is_top || !inner.contains("fn ") => {
                items.push(first_word(name).to_owned());
            }
            (Some("pub"), Some(name)) => items.push(format!("{owner}::{}", first_word(name))),
            (Some(name), _) if is_in_macro && inner.contains("fn ") => {
                items.push(format!("{owner}::{}", first_word(name)));
            }
            (Some(name), _)
                if is_enum
                    && name.starts_with(char::is_uppercase)
                    && !line.starts_with("     ") =>
            {
                items.push(format!("{owner}::{}", first_word(name)));
            }
            _ => {}
        }
    }
    items
}

fn items_below(directory: &Path) -> BTreeSet<String> {
    let paths = fs::read_dir(directory).unwrap().map(|one| one.unwrap().path());
    let paths = paths.filter(|path| !HIDDEN.iter().any(|hidden| path.ends_with(hidden)));
    let items = paths.flat_map(|path| match path.is_dir() {
        true => Vec::from_iter(items_below(&path)),
        false => items_of(&fs::read_to_string(path).unwrap()),
    });
    items.collect()
}

fn is_named(item: &str) -> bool {
    let lines = PROGRAMS.iter().flat_map(|program| program.lines());
    let mut code = lines.filter(|line| !line.trim_start().starts_with("//"));
    code.any(|line| {
        line.match_indices(item).any(|(at, _)| {
            !line[..at].ends_with(is_in_word) && !line[at + item.len()..].starts_with(is_in_word)
        })
    })
}

#[test]
fn every_public_item_is_in_a_program() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut items = items_below(&root.join("client/src"));
    items.extend(items_below(&root.join("testkit/src")));
    for one_of_each_kind in [
        "Transport",
        "MAX_PENDING",
        "is_counter",
        "Table::read",
        "BlockingTable::multi_put",
        "ClientSession::wake",
        "Error::Timeout",
        "Cluster::start",
    ] {
        assert!(items.contains(one_of_each_kind), "{items:?}");
    }
    items.retain(|item| !is_named(item) && !HIDDEN_ITEMS.contains(&item.as_str()));
    assert!(
        items.is_empty(),
        "use these in tests/interface/added.rs, written like this: {items:?}"
    );
}
