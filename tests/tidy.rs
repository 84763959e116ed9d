//! Taste that a machine can check: purity of the cores, sizes of files, nothing left half done.

// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Folders of crates with a pure core, as far as there are such crates.
const CORES: [&str; 10] = [
    "wire",
    "paxos",
    "master",
    "backup",
    "coordinator",
    "client",
    "coordinator-client",
    "server",
    "snapshot",
    "resp",
];
/// The folder of `rpc` in which the same holds.
const PURE_FOLDER: &str = "base/rpc/src/protocol/";
/// Names that a core must not use: clocks, sockets, files, threads, randomness, random maps.
const IMPURE: [&str; 12] = [
    "std::time::Instant",
    "time::{Duration, Instant",
    "Instant::now",
    "SystemTime",
    "std::net",
    "std::fs",
    "std::thread",
    "tokio",
    "getrandom",
    "RandomState",
    "std::collections::HashMap",
    "std::collections::HashSet",
];
/// The top folders with crates, from the lowest layer to the highest.
const LAYERS: [&[&str]; 6] = [
    &["base"],
    &["master", "backup", "coordinator", "client"],
    &["services"],
    &["testkit"],
    &["tools"],
    &["benches", "checks"],
];
/// The modules of the master, from the lowest layer to the highest. `master/src/lib.rs` explains them.
const MASTER_LAYERS: [&[&str]; 7] = [
    &["mutants", "locks"],
    &["index", "lease", "share"],
    &["log"],
    &["state"],
    &["store"],
    &["replication", "recovery", "moves", "standby"],
    &["core"],
];
/// The one crate with `unsafe` in it.
const UNSAFE_CRATE: &str = "base/memory/";
/// The crates that programs may use. `tests/interface/` runs programs that do.
const PROMISED_CRATES: [&str; 2] = ["client", "testkit"];
/// Files longer than this usually hold two ideas.
const MAX_LINES: usize = 800;
/// A longer function does not fit on a screen.
const MAX_FUNCTION_LINES: usize = 70;

struct Source {
    /// From the repository's root, with `/`.
    path: String,
    text: String,
}

fn sources() -> &'static [Source] {
    static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(read_sources);
    &SOURCES
}

/// The name of every function and scenario.
fn test_names() -> BTreeSet<&'static str> {
    let name = |line: &'static str| {
        declared(line, &["fn"])
            .or_else(|| line.trim().strip_prefix("name: \"")?.strip_suffix("\","))
    };
    sources().iter().flat_map(|source| source.text.lines()).filter_map(name).collect()
}

fn read_sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    let mut pending: Vec<PathBuf> = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).unwrap().map(Result::unwrap) {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() {
                if !name.starts_with('.') && name != "target" && name != "node_modules" {
                    pending.push(path);
                }
            } else if name.ends_with(".rs") {
                let relative = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                found.push(Source { path: relative, text: fs::read_to_string(&path).unwrap() });
            }
        }
    }
    assert!(found.len() > 50, "the sources were not found");
    found
}

/// Fails with all findings at once.
fn assert_none(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n{}", findings.join("\n"));
}

/// What is compiled into the program, without the tests at the file's end and without comments.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line))
        .take_while(|(_, line)| *line != "#[cfg(test)]")
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
}

fn is_core(path: &str) -> bool {
    if path.starts_with(PURE_FOLDER) {
        return true;
    }
    let path = path.strip_prefix("base/").or(path.strip_prefix("services/")).unwrap_or(path);
    let Some((folder, rest)) = path.split_once('/') else {
        return false;
    };
    let Some(inside) = rest.strip_prefix("src/") else {
        return false;
    };
    let shells: &[&str] = if folder == "client" { &["api/", "runtime/"] } else { &["shell/"] };
    let shell = shells.iter().any(|shell| inside.starts_with(shell));
    let tests = inside.ends_with("tests.rs") || inside.contains("tests/");
    CORES.contains(&folder) && !shell && !tests
}

#[test]
fn cores_name_no_clock_socket_file_thread_or_random_source() {
    let mut findings = Vec::new();
    for source in sources().iter().filter(|source| is_core(&source.path)) {
        for (number, line) in code(&source.text) {
            for name in IMPURE.iter().filter(|name| line.contains(**name)) {
                findings.push(format!("{}:{number}: {name}", source.path));
            }
        }
    }
    assert_none("only shells touch the world", &findings);
}

#[test]
fn every_crate_but_one_forbids_unsafe() {
    let mut findings = Vec::new();
    for source in sources() {
        let root = source.path.ends_with("src/lib.rs") || source.path.ends_with("/main.rs");
        let tests = source.path.starts_with("tests/") || source.path.contains("/tests/");
        let allowed = source.path.starts_with(UNSAFE_CRATE);
        if root && !tests && !allowed && !source.text.contains("#![forbid(unsafe_code)]") {
            findings.push(source.path.clone());
        }
    }
    assert_none("a crate root opens with #![forbid(unsafe_code)]", &findings);
}

#[test]
fn every_crate_is_promised_or_says_that_it_is_internal() {
    let mut findings = Vec::new();
    for source in sources() {
        let Some(folder) = source.path.strip_suffix("/src/lib.rs") else {
            continue;
        };
        let manifest = fs::read_to_string(format!("{folder}/Cargo.toml")).unwrap();
        let says_so = [
            manifest.contains(" (internal to Ramkeep)\"\n"),
            source.text.contains("//! This crate is internal to Ramkeep"),
        ];
        if says_so != [!PROMISED_CRATES.contains(&folder); 2] {
            findings.push(folder.to_owned());
        }
    }
    assert_none("an internal crate says so in its description and its docs", &findings);
}

fn manifest(folder: &str) -> toml::Table {
    fs::read_to_string(format!("{folder}/Cargo.toml")).unwrap().parse().unwrap()
}

#[test]
fn every_dependency_between_top_folders_points_down() {
    let top = |folder: &str| folder.split('/').next().unwrap().to_owned();
    let layer = |folder: &str| LAYERS.iter().position(|layer| layer.contains(&&*top(folder)));
    let workspace = manifest(".");
    let folder_of =
        |name: &String| workspace["workspace"]["dependencies"].get(name)?.get("path")?.as_str();
    let mut upward = Vec::new();
    for source in sources() {
        let Some(user) = source.path.strip_suffix("/src/lib.rs") else {
            continue;
        };
        let manifest = manifest(user);
        for kind in ["dependencies", "dev-dependencies"] {
            let targets =
                manifest.get("target").into_iter().flat_map(|all| all.as_table().unwrap().values());
            let lists = targets.filter_map(|target| target.get(kind)).chain(manifest.get(kind));
            let names = lists.flat_map(|all| all.as_table().unwrap().keys());
            for used in names.filter_map(folder_of) {
                if top(used) != top(user) && layer(used).unwrap() >= layer(user).unwrap() {
                    upward.push(format!("{kind} of {user}: {used}"));
                }
            }
        }
    }
    // The client's examples start a cluster as an application's tests do.
    assert_eq!(upward, ["dev-dependencies of client: testkit"]);
}

/// The paths in some code, with the braces of imports expanded.
fn paths_in(code: &str) -> Vec<String> {
    let is_separator = |c: char| !c.is_alphanumeric() && !"_:".contains(c);
    let mut prefixes = vec![String::new()];
    let mut paths = Vec::new();
    for piece in code.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let path = format!("{}{word}", prefixes.last().unwrap());
        if piece.ends_with("::{") {
            prefixes.push(path);
        } else if !word.is_empty() {
            paths.push(path);
        }
        if piece.ends_with('}') && prefixes.len() > 1 {
            prefixes.pop();
        }
    }
    paths
}

/// The pairs of a child of the master's module `parent`, and another item of `parent` that it names.
fn dependencies_in_master(parent: &[&str]) -> BTreeSet<(String, String)> {
    let mut pairs = BTreeSet::new();
    for source in sources().iter().filter(|source| !source.path.contains("tests")) {
        let Some(file) = source.path.strip_prefix("master/src/") else { continue };
        let module =
            Vec::from_iter(file.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
        let lines = source.text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let text = Vec::from_iter(lines.take_while(|line| *line != "mod tests {")).join("\n");
        for path in paths_in(&text).iter().filter(|path| path.contains("::")) {
            let mut target = module.clone();
            for name in path.split("::") {
                match name {
                    "crate" => target.clear(),
                    "super" => _ = target.pop(),
                    _ => target.push(name),
                }
            }
            if let Some([user, ..]) = module.strip_prefix(parent)
                && let Some([used, ..]) = target.strip_prefix(parent)
                && user != used
            {
                pairs.insert(((*user).to_owned(), (*used).to_owned()));
            }
        }
    }
    pairs
}

/// A re-export is a dependency too, so no module can pass on an item of a higher layer.
#[test]
fn every_dependency_in_the_master_points_down() {
    assert_eq!(
        paths_in("use super::{a::{B, C}, d};"),
        ["use", "super::a::B", "super::a::C", "super::d"]
    );
    let layer = |name: &str| MASTER_LAYERS.iter().position(|layer| layer.contains(&name));
    let mut upward = dependencies_in_master(&[]);
    assert!(upward.len() > 20, "the dependencies were not found");
    upward.retain(|(user, used)| layer(used).is_none() || layer(used) >= layer(user));
    assert_eq!(upward, BTreeSet::new(), "a module names only those of lower layers");
}

#[test]
fn the_features_of_the_master_form_no_circle() {
    for folder in ["state", "store"] {
        let mut pairs = dependencies_in_master(&[folder]);
        assert!(!pairs.is_empty(), "the dependencies in {folder} were not found");
        for (user, used) in &pairs {
            let path = Path::new("master/src").join(folder).join(used);
            let is_module = path.is_dir() || path.with_extension("rs").exists();
            assert!(is_module, "{folder}::{user} must name the module of {used}, not a re-export");
        }
        // The store keeps the progress of these two tasks, each behind a lock of its own. Their
        // fields and methods are private, so the engine can only hold them.
        pairs
            .retain(|(user, used)| user != "engine" || !["cleaner", "absorber"].contains(&&**used));
        // A module that depends on nothing is in no circle. Without it, others depend on nothing.
        for _ in 0..pairs.len() {
            let users = BTreeSet::from_iter(pairs.iter().map(|(user, _)| user.clone()));
            pairs.retain(|(_, used)| users.contains(used));
        }
        assert_eq!(pairs, BTreeSet::new(), "these dependencies in {folder} lead into a circle");
    }
}

#[test]
fn no_assertion_stands_in_a_crate_whose_profile_turns_it_off() {
    let root = manifest(".");
    let packages = root["profile"]["dev"]["package"].as_table().unwrap().iter();
    let without = packages.filter(|(_, settings)| settings.get("debug-assertions").is_some());
    let members = &root["workspace"]["dependencies"];
    let folders = Vec::from_iter(without.flat_map(|(name, _)| match name.as_str() {
        "ramkeep" => vec!["cli", "tests"],
        _ => Vec::from_iter(members.get(name).and_then(|member| member.get("path")?.as_str())),
    }));
    let mark = ["debug", "_assert"].concat();
    let is_idle = |source: &&Source| {
        folders.iter().any(|folder| Path::new(&source.path).starts_with(folder))
            && source.text.contains(&mark)
    };
    let findings =
        Vec::from_iter(sources().iter().filter(is_idle).map(|source| source.path.clone()));
    assert_none("Cargo.toml turns these assertions off", &findings);
}

#[test]
fn nothing_is_left_half_done() {
    let marks = [["todo", "!("].concat(), ["unimplemented", "!("].concat(), ["FIX", "ME"].concat()];
    let mut findings = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark)) {
                findings.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none("no unfinished places", &findings);
}

#[test]
fn no_match_over_entry_types_would_skip_a_new_one() {
    let kinds = ["Object", "Tombstone", "Completion", "SafeVersion", "Digest", "Active"];
    let mut findings = BTreeSet::new();
    for source in sources().iter().filter(|one| !one.path.contains("tests")) {
        let is_definition = source.path.starts_with("base/wire/src/entry/");
        let name = if is_definition { "Self" } else { "Entry" };
        let lines: Vec<(usize, &str)> = code(&source.text).collect();
        for (at, (_, line)) in lines.iter().enumerate() {
            let (indent, arm) = line.split_at(line.len() - line.trim_start().len());
            let is_of = |kind: &&str| arm.starts_with(&format!("{name}::{kind}("));
            if !arm.starts_with(name) || !kinds.iter().any(is_of) {
                continue;
            }
            let inside = |(number, line): &(usize, &str)| {
                Some((*number, line.strip_prefix(indent)?.starts_with("_ =>")))
            };
            let catch_alls = lines[at..].iter().map_while(inside).filter(|(_, is)| *is);
            findings.extend(catch_alls.map(|(number, _)| format!("{}:{number}", source.path)));
        }
    }
    let findings: Vec<String> = findings.into_iter().collect();
    assert_none("a match names every type of entry", &findings);
}

#[test]
fn no_file_is_longer_than_one_idea_needs() {
    let findings: Vec<String> = sources()
        .iter()
        .map(|source| (&source.path, source.text.lines().count()))
        .filter(|(_, lines)| *lines > MAX_LINES)
        .map(|(path, lines)| format!("{path}: {lines} lines"))
        .collect();
    assert_none("files have at most 800 lines", &findings);
}

#[test]
fn a_module_with_a_folder_is_the_folders_mod_rs() {
    let all = sources();
    let beside = |source: &&Source| {
        let folder = source.path.trim_end_matches(".rs").to_owned() + "/";
        source.path.contains("/src/") && all.iter().any(|other| other.path.starts_with(&folder))
    };
    let findings: Vec<String> = all.iter().filter(beside).map(|s| s.path.clone()).collect();
    assert_none("one convention for modules: folder/mod.rs", &findings);
}

#[test]
fn every_file_says_what_it_is() {
    let findings: Vec<String> = sources()
        .iter()
        .filter(|source| !source.text.starts_with("//!") && !source.path.ends_with("build.rs"))
        .map(|source| source.path.clone())
        .collect();
    assert_none("a file opens with //!", &findings);
}

#[test]
fn no_source_names_a_place_on_somebodys_machine() {
    let places = ["/home", "/root", "/Users", "/work"].map(|place| format!("{place}/"));
    let mut findings = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            if places.iter().any(|place| line.contains(place)) {
                findings.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none("no local paths", &findings);
}

/// The names that a text cites, as in "rule `a-b`" and "rules `a-b`, `c-d` and `e-f`". A citation may span comment lines.
fn cited_rules(text: &str) -> Vec<&str> {
    let mut cited = Vec::new();
    let mut is_in_list = false;
    for word in text.split_whitespace().filter(|word| !word.starts_with("//") && *word != "and") {
        match word.strip_prefix('`').and_then(|rest| rest.split_once('`')) {
            Some((name, after)) if is_in_list && name.contains('-') => {
                cited.push(name);
                is_in_list = after.is_empty() || after == ",";
            }
            _ => {
                is_in_list =
                    matches!(word.trim_start_matches('('), "rule" | "rules" | "Rule" | "Rules");
            }
        }
    }
    cited
}

/// The names in one list of a section of `safety.toml` or `security.toml`.
fn listed_names<'a>(section: &'a toml::Value, list: &str) -> Vec<&'a str> {
    section[list].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect()
}

#[test]
fn every_cited_safety_rule_has_its_story_and_what_holds_it() {
    let rules = include_str!("../docs/safety.md");
    let is_there = |name: &str| rules.contains(&format!("\n### {name}\n"));
    let all = sources();
    let sources = all.iter().filter(|source| source.path != "tests/tidy.rs");
    let cited =
        Vec::from_iter(sources.flat_map(|source| {
            cited_rules(&source.text).into_iter().map(|rule| (&source.path, rule))
        }));
    assert!(cited.len() >= 300, "{} citations were found", cited.len());
    let unknown = cited.into_iter().filter(|(_, rule)| !is_there(rule));
    let mut findings =
        Vec::from_iter(unknown.map(|(path, rule)| format!("{path}: no rule {rule}")));
    let names = test_names();
    let rules: Vec<&str> = rules.split("\n### ").skip(1).collect();
    let faults: toml::Table = include_str!("faults.toml").parse().unwrap();
    let broken = faults.values().filter_map(|fault| fault.get("rules")?.as_array());
    let broken = Vec::from_iter(broken.flatten().cloned());
    let mut held_by: toml::Table = include_str!("safety.toml").parse().unwrap();
    for rule in &rules {
        let (title, _) = rule.split_once('\n').unwrap();
        let Some(section) = held_by.remove(title) else {
            findings.push(format!("rule {title}: expected a section in tests/safety.toml"));
            continue;
        };
        let tests = listed_names(&section, "tests");
        let has_fault = broken.contains(&title.into());
        if tests.is_empty() || !has_fault || !rule.contains("*Story:*") {
            findings.push(format!("rule {title}: expected a story, a test and a planted fault"));
        }
        for name in tests.into_iter().filter(|name| !names.contains(name)) {
            findings.push(format!("rule {title}: there is no {name}"));
        }
    }
    findings.extend(held_by.keys().map(|title| format!("the page has no rule {title}")));
    assert!(rules.len() >= 33, "{} rules were found", rules.len());
    assert_none("docs/safety.md and the sources name each other", &findings);
}

#[test]
fn every_planted_fault_is_listed_with_what_catches_it() {
    let list: toml::Table = include_str!("faults.toml").parse().unwrap();
    let files = sources().iter().filter(|source| source.path.ends_with("/src/mutants.rs"));
    let lines = files.flat_map(|source| source.text.lines());
    let declared = lines.filter_map(|line| line.trim().strip_suffix("\",")?.split_once(" = \""));
    let mut unknown = BTreeSet::from_iter(list.keys().map(String::as_str));
    let mut findings = Vec::new();
    for (constant, name) in declared {
        unknown.remove(name);
        let field = |key: &str| list.get(name)?.get(key);
        let is_caught = match field("test").and_then(toml::Value::as_str) {
            Some(path) => sources()
                .iter()
                .any(|source| source.path.starts_with(path) && source.text.contains(constant)),
            None => ["scenarios", "seed", "check"].into_iter().any(|key| field(key).is_some()),
        };
        if !is_caught {
            findings.push(format!("nothing catches {name}"));
        }
    }
    findings.extend(unknown.iter().map(|name| format!("no crate has {name}")));
    assert_none("tests/faults.toml lists each planted fault", &findings);
}

#[test]
fn every_test_that_the_page_on_security_names_is_there() {
    let page = include_str!("../docs/security.md");
    let sections: toml::Table = include_str!("security.toml").parse().unwrap();
    let mut tests: Vec<&str> = Vec::new();
    for (heading, section) in &sections {
        assert!(page.contains(&format!("\n## {heading}\n")), "the page has no section {heading}");
        tests.extend(listed_names(section, "tests"));
    }
    let names = test_names();
    let missing = tests.iter().filter(|name| !names.contains(*name));
    let missing: Vec<String> = missing.map(|name| (*name).to_owned()).collect();
    assert!(tests.len() > 30, "{} tests were found", tests.len());
    assert_none("tests/security.toml names tests that exist", &missing);
}

/// Every Markdown file in these folders, with its text.
fn pages(folders: &[&str]) -> Vec<(PathBuf, String)> {
    let entries = folders.iter().flat_map(|f| fs::read_dir(f).unwrap());
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
        .collect()
}

const PAGE_FOLDERS: [&str; 3] = [".", "docs", "docs/design"];

#[test]
fn design_pages_end_with_their_limits() {
    let mut findings = Vec::new();
    for (path, text) in pages(&["docs/design"]) {
        let headings: Vec<&str> = text.lines().filter_map(|l| l.strip_prefix("## ")).collect();
        if !path.ends_with("README.md") && headings.last() != Some(&"Limits") {
            findings.push(path.display().to_string());
        }
    }
    assert_none("a design page ends with its limits", &findings);
}

/// The anchor that a forge gives to a heading.
fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    let is_kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
    words.replace(' ', "-").chars().filter(is_kept).collect()
}

#[test]
fn every_link_of_a_page_leads_to_a_file_or_heading() {
    let mut findings = Vec::new();
    for (path, text) in pages(&PAGE_FOLDERS) {
        let links = text.split("](").skip(1);
        for link in links.filter_map(|rest| Some(rest.split_once(')')?.0)) {
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => path.clone(),
                _ => path.with_file_name(file),
            };
            let has_heading = |page: String| {
                let mut headings = page.lines().filter(|line| line.starts_with('#'));
                headings.any(|heading| anchor(heading) == wanted)
            };
            let is_there = match wanted {
                "" => target.exists(),
                _ => fs::read_to_string(target).is_ok_and(has_heading),
            };
            if !is_there && !link.contains("://") {
                findings.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert_none("links lead somewhere", &findings);
}

#[test]
fn every_page_that_a_source_file_names_exists() {
    let mut findings = Vec::new();
    for source in sources() {
        let rests = source.text.split("docs/").skip(1);
        let names = rests.filter_map(|rest| Some(rest.split_once(".md")?.0));
        let is_name = |name: &&str| name.chars().all(|c| c.is_alphanumeric() || "-/".contains(c));
        for page in names.filter(is_name).map(|name| format!("docs/{name}.md")) {
            if !Path::new(&page).exists() {
                findings.push(format!("{}: {page}", source.path));
            }
        }
    }
    assert_none("sources name pages that exist", &findings);
}

#[test]
fn every_source_file_that_a_page_names_exists() {
    let all = sources();
    let mut findings = Vec::new();
    for (path, text) in pages(&PAGE_FOLDERS) {
        let names = text.split('`');
        for name in names.filter(|name| name.ends_with(".rs") && !name.contains(' ')) {
            if !all.iter().any(|s| Path::new(&s.path).ends_with(name)) {
                findings.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert_none("pages name files that exist", &findings);
}

#[test]
fn no_function_is_too_long_to_see_whole() {
    let mut findings = Vec::new();
    for source in sources() {
        let lines: Vec<&str> = source.text.lines().collect();
        for (start, line) in lines.iter().enumerate() {
            if declared(line, &["fn"]).is_none() || line.ends_with([';', '}']) {
                continue;
            }
            // rustfmt ends a function at the indentation at which it begins.
            let indent = &line[..line.len() - line.trim_start().len()];
            let is_end = |line: &&str| {
                let rest = line.strip_prefix(indent).unwrap_or_default();
                !rest.starts_with(' ') && rest.ends_with([';', '}'])
            };
            if !lines[start..].iter().take(MAX_FUNCTION_LINES).any(is_end) {
                findings.push(format!("{}:{}", source.path, start + 1));
            }
        }
    }
    assert_none("functions have at most 70 lines", &findings);
}

/// What follows a tuple of plain names, such as `(one, mut other)`, at the start of the text.
fn after_tuple_of_names(text: &str) -> Option<&str> {
    let (names, rest) = text.strip_prefix('(')?.split_once(')')?;
    let is_plain = names.chars().all(|c| c.is_lowercase() || c.is_numeric() || "_, ".contains(c));
    (is_plain && names.contains(',')).then_some(rest)
}

/// Whether a line binds a tuple of values to a tuple of names, or has such names as a parameter.
fn packs_into_a_tuple(line: &str) -> bool {
    let line = line.trim_start();
    if let Some(rest) = line.strip_prefix("let ").and_then(after_tuple_of_names) {
        return rest.starts_with(" = (") && !rest.contains("..");
    }
    let is_parameter = |text| after_tuple_of_names(text).is_some_and(|rest| rest.starts_with(": "));
    match declared(line, &["fn"]) {
        Some(_) => line.match_indices('(').any(|(at, _)| is_parameter(&line[at..])),
        None => is_parameter(line),
    }
}

#[test]
fn no_tuple_packs_bindings_or_parameters() {
    assert!(packs_into_a_tuple("let (one, mut other) = (1, 2);"));
    assert!(packs_into_a_tuple("pub fn add(&self, (one, other): (u8, u8)) {"));
    assert!(!packs_into_a_tuple("let (even, odd) = (0..9).partition(is_even);"));
    let mut findings = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            if packs_into_a_tuple(line) {
                findings.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none("each binding and each parameter stands by itself", &findings);
}

#[test]
fn at_most_one_type_in_ten_shares_its_name() {
    let all = sources();
    let names: Vec<&str> = all
        .iter()
        .filter(|source| !source.path.contains("tests"))
        .flat_map(|source| code(&source.text))
        .filter_map(|(_, line)| declared(line, &["struct", "enum", "trait"]))
        .collect();
    let is_shared = |name: &&&str| names.iter().filter(|other| other == name).count() > 1;
    let shared: Vec<&&str> = names.iter().filter(is_shared).collect();
    assert!(shared.len() * 10 < names.len(), "{shared:?}");
}

/// The name that a line declares with one of these keywords.
fn declared<'a>(line: &'a str, keywords: &[&str]) -> Option<&'a str> {
    let is_qualifier =
        |word: &&str| word.starts_with("pub") || ["const", "async", "unsafe"].contains(word);
    let mut words = line.split_whitespace().skip_while(is_qualifier);
    words.next().filter(|word| keywords.contains(word))?;
    words.next()?.split(['<', '(', ';', ':']).next()
}

#[test]
fn each_planted_fault_is_a_line_of_its_own() {
    let is_checked = |source: &&Source| {
        source.path.contains("/src/") && !source.path.starts_with("base/planted")
    };
    let mut findings = Vec::new();
    for source in sources().iter().filter(is_checked) {
        for (number, line) in code(&source.text) {
            let is_inside = line.contains("hook!(") && !line.trim().starts_with("planted::hook!(");
            if is_inside || line.contains("is_planted()") {
                findings.push(format!("{}:{number}", source.path));
            }
        }
    }
    assert_none("use planted::hook! on a line of its own", &findings);
}
