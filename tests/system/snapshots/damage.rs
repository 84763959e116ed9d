//! Damaged and missing files are named, and never used.

use std::fs;

use super::support::{Place, client, cluster, fill, table_names};

/// Each way to damage a file; `None` removes it.
fn damaged(bytes: &[u8]) -> Vec<Option<Vec<u8>>> {
    let flipped = |at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 1;
        bytes
    };
    let last = bytes.len() - 1;
    let longer = [bytes, &[0]].concat();
    let all = [flipped(0), flipped(last), bytes[..last].to_vec(), longer, Vec::new()];
    all.into_iter().map(Some).chain([None]).collect()
}

#[test]
#[ignore = "long"]
fn verify_names_each_file_that_is_damaged_or_missing() {
    let source = cluster(2, 0);
    let place = Place::new();
    let table = client(&source).create_spread_table("t").unwrap();
    for round in 0..2 {
        for key in 0..30 {
            table.write([key], [round]).unwrap();
        }
        place.run_on(&source, "create").json();
    }
    drop(source);
    let files = place.files("");
    assert_eq!(place.run("verify").json()["files"], files.len());
    for file in files {
        let bytes = fs::read(&file).unwrap();
        for damage in damaged(&bytes) {
            match &damage {
                Some(other) => fs::write(&file, other).unwrap(),
                None => fs::remove_file(&file).unwrap(),
            }
            let done = place.run("verify");
            assert_eq!(done.code(), 5, "{file:?} {done:?}");
            for said in [done.stdout(), done.stderr()] {
                assert!(said.contains(file.to_str().unwrap()), "{file:?} {done:?}");
            }
        }
        fs::write(&file, bytes).unwrap();
    }
    place.run("verify").json();
}

#[test]
fn a_damaged_file_is_not_restored_or_shared() {
    let source = cluster(1, 0);
    let place = Place::new();
    fill(&source, "t", 80);
    place.run_on(&source, "create --name old").json();
    let file = place.last_large_segment();
    fs::write(&file, damaged(&fs::read(&file).unwrap())[1].as_ref().unwrap()).unwrap();
    let done = place.run_on(&source, "restore --replace");
    done.assert_failed(5, "does not match its hash; the cluster is unchanged");
    assert_eq!(table_names(&client(&source)), ["t"]);

    let done = place.run_on(&source, "create --name new");
    assert!(done.code() == 0 && done.stderr().contains("is damaged in 1 file"), "{done:?}");
    place.run("verify --snapshot new").json();
    assert_eq!(place.run("verify --snapshot old").code(), 5);

    let newest = place.last_large_segment();
    let flipped = damaged(&fs::read(&newest).unwrap())[1].clone();
    fs::write(newest, flipped.unwrap()).unwrap();
    assert_eq!(place.run("prune --keep 1").json()["kept"], 2);

    fs::write(place.last_large_segment(), "short").unwrap();
    assert_eq!(place.listed().0, ["complete", "damaged"]);
    assert_eq!(place.run("prune --keep 1").json()["kept"], 2);
    place.run_on(&source, "create --trust-lengths --name third").json();
    place.run("verify --snapshot third").json();
}

#[test]
fn an_unreadable_manifest_is_not_passed_over() {
    let source = cluster(1, 0);
    let place = Place::new();
    fill(&source, "t", 1);
    for line in ["create", "create --name last"] {
        place.run_on(&source, line).json();
    }
    let files = place.files("");
    let manifest = place.files("snapshots").pop().unwrap();
    let later = "{\"format\":2}\n";
    let later = format!("{{\"blake3\":\"{}\"}}\n{later}", blake3::hash(later.as_bytes()));
    for (text, state, words) in [
        (&later[..], "too_new", "is too new: it has format 2"),
        (&later[1..], "damaged", "does not match its hash"),
    ] {
        fs::write(&manifest, text).unwrap();
        assert_eq!(place.listed().0, ["complete", state]);
        place.run_on(&source, "restore --replace").assert_failed(5, words);
        for done in ["verify", "prune --keep 1"].map(|line| place.run(line)) {
            assert!(done.code() != 0 && done.stderr().contains(words), "{done:?}");
        }
        assert_eq!(place.files(""), files);
    }
    place.run("prune --snapshot last").json();
    place.run("verify").json();
}
