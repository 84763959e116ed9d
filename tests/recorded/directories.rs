//! The directories of a killed cluster open whole. `expected.json` has what the release's own
//! binary showed before the kill; `history.rs` tells how the cluster came to have it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use ramkeep_backup::layout::{
    CERTIFICATE_SLOT, CertificateSlot, FRAME_FILE, SLOT_LEN, SUPERBLOCK_LEN, SUPERBLOCK_SLOT,
    Superblock,
};
use ramkeep_backup::shell::{boot_id, geometry};
use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::{BootId, SegmentKind};
use serde_json::{Map, Value, json};

use crate::archive::Archive;
use crate::releases;
use crate::testbed::{SERVERS, TODAY, Testbed};

pub(crate) const DIRECTORIES: &str = "directories.gz";
/// In that archive: the journal of the first coordinator, up to its snapshot.
pub(crate) const EARLIER_JOURNAL: &str = "journal-before-snapshot";
const EXPECTED: &str = "expected.json";
/// The checksum and the length stand for a key or value that is longer.
const MAX_SHOWN: usize = 512;

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// All that a cluster holds.
pub(crate) fn observe(testbed: &Testbed) -> Value {
    let mut tables = Map::new();
    for table in list(&testbed.json("table list")["tables"]) {
        let name = table["name"].as_str().unwrap();
        let quota = &testbed.json(&format!("table quota {name}"))["quota_bytes"];
        let table = json!({ "id": table["id"], "quota": quota, "objects": objects(testbed, name) });
        tables.insert(name.to_owned(), table);
    }
    let users = testbed.json("user");
    let status = testbed.json("status");
    json!({
        "cluster": status["cluster"],
        "settings": status["settings"],
        "rights": users["rights"],
        "blocked": users["blocked"],
        "tables": tables,
    })
}

/// The objects of a table. A deadline is the earliest and the latest time that the scan allows.
pub(crate) fn objects(testbed: &Testbed, table: &str) -> Vec<Value> {
    let before = now_ms();
    let mut objects = testbed.lines(&["scan", table], &[]);
    let after = now_ms();
    for object in objects.iter_mut().map(|object| object.as_object_mut().unwrap()) {
        if let Some(ttl) = object.remove("ttl_ms").and_then(|ttl| ttl.as_u64()) {
            let deadline = json!([before + ttl - 1, after + ttl + 1]);
            object.insert("deadline_ms".to_owned(), deadline);
        }
        for field in object.values_mut() {
            if let Some(text) = field.as_str().filter(|text| text.len() > MAX_SHOWN) {
                *field = json!({ "len": text.len(), "crc32c": crc32c(text.as_bytes()) });
            }
        }
    }
    objects.sort_by_key(|object| format!("{} {}", object["key"], object["key_base64"]));
    objects
}

pub(crate) fn write_expected(expected: &Value, release: &Path) {
    fs::write(release.join(EXPECTED), format!("{expected:#}\n")).unwrap();
}

/// Dates the frames to a boot, and leaves their checkpoints alone. Returns the kinds of their
/// replicas.
pub(crate) fn date_to_boot(directory: &Path, boot: BootId) -> Vec<SegmentKind> {
    let geometry = geometry(directory).unwrap();
    let path = directory.join(FRAME_FILE);
    let file = File::options().read(true).write(true).open(path).unwrap();
    let read = |at: usize, len| {
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, at as u64).unwrap();
        bytes
    };
    for at in [0, SUPERBLOCK_SLOT] {
        let bytes = read(at, SUPERBLOCK_LEN);
        let slot = Superblock::read(&bytes).unwrap();
        assert_eq!(slot.to_bytes()[..], bytes);
        let dated = Superblock { boot, ..slot }.to_bytes();
        file.write_all_at(&dated, at as u64).unwrap();
    }
    let frames = (0..geometry.frames()).map(|index| geometry.frame_at(index));
    let mut kinds = Vec::new();
    for at in frames.flat_map(|frame| [frame, frame + CERTIFICATE_SLOT]) {
        let bytes = read(at, SLOT_LEN);
        // The others are empty, or were torn by the kill.
        if let Ok(slot) = CertificateSlot::read(&bytes, geometry.segment_size()) {
            assert_eq!(slot.to_bytes()[..], bytes);
            let dated = CertificateSlot { boot, ..slot }.to_bytes();
            file.write_all_at(&dated, at as u64).unwrap();
            kinds.push(slot.kind);
        }
    }
    kinds
}

/// Whether `found` has all fields of `expected`. A later release may show more.
pub(crate) fn shows(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().all(|(name, field)| shows(&found[name], field))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| shows(a, b))
        }
        _ => found == expected,
    }
}

fn assert_same_objects(name: &str, found: &[Value], expected: &[Value]) {
    for (found, expected) in found.iter().zip(expected) {
        for field in "key key_base64 value value_base64 version counter".split(' ') {
            assert_eq!(found[field], expected[field], "{field} of {expected}");
        }
        let [a, b] = [found, expected].map(|it| [0, 1].map(|at| it["deadline_ms"][at].as_u64()));
        assert!(a[0] <= b[1] && b[0] <= a[1], "{found} is not {expected}");
    }
    assert_eq!(found.len(), expected.len(), "objects of {name}");
}

fn assert_holds(testbed: &Testbed, expected: &Value) {
    let found = observe(testbed);
    for what in ["cluster", "settings", "rights", "blocked"] {
        let found = &found[what];
        let expected = &expected[what];
        assert!(shows(found, expected), "{what}: {found} is not {expected}");
    }
    let [found, expected] = [&found, expected].map(|all| all["tables"].as_object().unwrap());
    assert!(found.keys().eq(expected.keys()), "{:?}", found.keys());
    for ((name, found), expected) in found.iter().zip(expected.values()) {
        assert_eq!(found["id"], expected["id"], "{name}");
        assert_eq!(found["quota"], expected["quota"], "{name}");
        assert_same_objects(name, list(&found["objects"]), list(&expected["objects"]));
    }
}

/// What was removed stays away, and neither its version nor its table's id is used again.
fn assert_goes_on(testbed: &Testbed, expected: &Value) {
    for gone in list(&expected["gone"]) {
        let [table, key] = ["table", "key"].map(|field| gone[field].as_str().unwrap());
        let version = &testbed.json(&format!("put {table} {key} anew --if-absent"))["version"];
        assert!(version.as_u64() > gone["version"].as_u64(), "{gone}");
    }
    let tables = expected["tables"].as_object().unwrap().values();
    let last = tables.map(|table| table["id"].as_u64()).max().unwrap();
    for name in list(&expected["dropped"]).iter().filter_map(Value::as_str) {
        assert!(testbed.json(&format!("table create {name}"))["id"].as_u64() > last);
        assert!(objects(testbed, name).is_empty(), "{name}");
    }
    assert_eq!(testbed.json("incr both counter 1")["value"], 43);
    let over = testbed.run(&["put", "first", "large", "-"], &[0; 65 << 10]);
    let refusal = String::from_utf8_lossy(&over.stderr);
    assert!(refusal.contains("quota"), "{refusal}");
}

#[test]
#[ignore = "long"]
fn the_directories_of_every_release_open_whole() {
    for release in releases() {
        let expected = serde_json::from_slice(&fs::read(release.join(EXPECTED)).unwrap()).unwrap();
        let mut testbed = Testbed::new(TODAY, "");
        Archive::read(&release.join(DIRECTORIES)).unpack(testbed.root());
        // A head from another boot is no evidence (rule `distrust-frames-after-reboot`).
        let boot = boot_id().unwrap();
        let kinds = SERVERS.map(|name| date_to_boot(&testbed.root().join(name), boot));
        assert!(kinds.concat().contains(&SegmentKind::Survivor));
        testbed.up("--memory 64MiB");
        testbed.await_servers(SERVERS.len());
        assert_holds(&testbed, &expected);
        let status = testbed.json("status");
        for what in ["damaged_replicas", "losses"] {
            assert_eq!(status[what], json!([]), "{what}");
        }
        assert_goes_on(&testbed, &expected);
    }
}
