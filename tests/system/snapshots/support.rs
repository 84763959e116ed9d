//! Small clusters, sample data, and places for their snapshots.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{NewValue, RestoredObject, Version};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, CommandOutput, ramkeep, run};

/// The highest version in [`fill_sample`]. Its object is removed.
pub(crate) const REMOVED_VERSION: u64 = 7_000_000;

pub(crate) fn cluster(servers: u8, replicas: u8) -> Cluster {
    let [servers, replicas] = [servers, replicas].map(|number| number.to_string());
    let flags = ["--servers", &servers, "--replicas", &replicas];
    Cluster::start(&[&flags[..], &["--coordinators", "1"]].concat())
}

pub(crate) fn client(cluster: &Cluster) -> BlockingClient {
    BlockingClient::connect(&cluster.addresses).unwrap()
}

/// Writes this many values of 64 KiB.
pub(crate) fn fill(cluster: &Cluster, table: &str, values: usize) -> BlockingTable {
    let table = client(cluster).create_table(table).unwrap();
    let item = |number: usize| (number.to_string(), vec![number as u8; 64 << 10]);
    let written = table.multi_write(&Vec::from_iter((0..values).map(item)));
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    table
}

/// One of each kind of table, object and right.
pub(crate) fn fill_sample(cluster: &Cluster) {
    let client = client(cluster);
    client.create_table("dropped").unwrap().write("k", "v").unwrap();
    client.drop_table("dropped").unwrap();
    client.create_table("empty").unwrap();
    for odd in ["../a/b, \"c\" *", &"é".repeat(127), &("é".repeat(127) + "x")] {
        client.create_table(odd).unwrap().write([0, 255, 10], odd).unwrap();
    }
    let table = client.create_spread_table("main").unwrap();
    for number in 0..20 {
        table.write(format!("key {number}"), "first").unwrap();
        table.write(format!("key {}", number / 2), [number]).unwrap();
    }
    table.remove("key 3").unwrap();
    table.write("nothing", "").unwrap();
    table.increment("counter", -5).unwrap();
    table.write("eight bytes", "12345678").unwrap();
    let far = UNIX_EPOCH + Duration::from_secs(4_200_000_000);
    let object = |value, version| RestoredObject::new(value, Version(version));
    let restored = table.multi_restore(&[
        ("expiring", object(NewValue::Bytes(b"v"), 900).expiring_at(far)),
        ("expiring counter", object(NewValue::Counter(7), 901).expiring_at(far)),
        ("removed", object(NewValue::Bytes(b"v"), REMOVED_VERSION)),
    ]);
    assert!(restored.iter().all(Result::is_ok), "{restored:?}");
    table.remove("removed").unwrap();
    for line in [
        // The table is above this quota.
        "table quota main 10",
        "revoke write,admin --everyone --all-tables",
        "grant admin --user alice --all-tables",
        "grant write --user bob --table main",
        "grant write --everyone --table empty",
        "user block eve",
        "user block sven --server",
    ] {
        cluster.json(&Vec::from_iter(line.split(' ')));
    }
}

/// The lines of [`objects`] or of a [`dump`], without the objects' versions.
pub(crate) fn without_versions<'a>(lines: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let strip = |line: &str| match line.rsplit_once(", version ") {
        Some((object, rest)) => format!("{object},{}", rest.split_once(',').unwrap().1),
        None => line.to_owned(),
    };
    lines.into_iter().map(strip).collect()
}

/// The objects of a table in sorted lines, with deadlines to the minute.
pub(crate) fn objects(client: &BlockingClient, table: &str) -> Vec<String> {
    let scan = client.open_table(table).unwrap().scan().map(Result::unwrap);
    let mut lines = Vec::from_iter(scan.map(|(key, object)| {
        let deadline = object.ttl.map(|ttl| SystemTime::now() + ttl);
        let minute =
            deadline.map(|at| (at.duration_since(UNIX_EPOCH).unwrap().as_secs() + 30) / 60);
        let value = match object.value.len() {
            0..300 => object.value.escape_ascii().to_string(),
            _ => blake3::hash(&object.value).to_string(),
        };
        let key = key.escape_ascii();
        let version = object.version.0;
        let is_counter = object.is_counter;
        format!("{key} = {value}, version {version}, counter {is_counter}, until {minute:?}")
    }));
    lines.sort();
    lines
}

pub(crate) fn table_names(client: &BlockingClient) -> Vec<String> {
    let mut names = Vec::from_iter(client.tables().unwrap().into_iter().map(|table| table.name));
    names.sort();
    names
}

/// All that a snapshot of the cluster must keep.
pub(crate) fn dump(cluster: &Cluster) -> String {
    let client = client(cluster);
    let mut text = String::new();
    for name in table_names(&client) {
        let quota = &cluster.json(&["table", "quota", &name])["quota_bytes"];
        writeln!(text, "table {name}, quota {quota}").unwrap();
        text.extend(objects(&client, &name).iter().flat_map(|line| ["  ", line, "\n"]));
    }
    let user = cluster.json(&["user"]);
    let all = ["rights", "blocked"].map(|field| user[field].as_array().unwrap());
    let mut lines = Vec::from_iter(all.into_iter().flatten().map(|line| format!("{line}\n")));
    lines.sort();
    text + &lines.concat()
}

/// A directory for snapshots, which does not exist at first.
pub(crate) struct Place {
    _parent: TempDir,
    pub(crate) path: PathBuf,
}

impl Place {
    pub(crate) fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        Self { path: parent.path().join("my snapshots/a"), _parent: parent }
    }

    /// The arguments of `snapshot` for a line such as `create --name n`.
    pub(crate) fn arguments<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        let mut words = Vec::from_iter(line.split(' '));
        words.insert(1, self.path.to_str().unwrap());
        [&["snapshot"], &words[..], &["--json"]].concat()
    }

    /// Runs a command that needs no cluster.
    pub(crate) fn run(&self, line: &str) -> CommandOutput {
        run(&self.arguments(line))
    }

    pub(crate) fn run_on(&self, cluster: &Cluster, line: &str) -> CommandOutput {
        cluster.run(&self.arguments(line))
    }

    pub(crate) fn start_on(&self, cluster: &Cluster, line: &str) -> Running {
        let mut command = ramkeep();
        command.env("RAMKEEP_COORDINATORS", &cluster.coordinators);
        Running::start(command.args(self.arguments(line)))
    }

    /// The files in a folder and below it, sorted.
    pub(crate) fn files(&self, folder: &str) -> Vec<PathBuf> {
        files_below(&self.path.join(folder))
    }

    /// The states of the snapshots, and the number of unfinished commands.
    pub(crate) fn listed(&self) -> (Vec<Value>, usize) {
        let list = self.run("list").json();
        let snapshots = list["snapshots"].as_array().unwrap().iter();
        let states = snapshots.map(|snapshot| snapshot["state"].clone()).collect();
        (states, list["unfinished"].as_array().unwrap().len())
    }

    /// A segment of at least a megabyte: the one that a restore reads last.
    pub(crate) fn last_large_segment(&self) -> PathBuf {
        let mut files = self.files("segments").into_iter();
        files.rfind(|file| file.metadata().unwrap().len() > 1 << 20).unwrap()
    }
}

pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()).flat_map(|path| {
        match path.is_dir() {
            true => files_below(&path),
            false => vec![path],
        }
    }));
    files.sort();
    files
}

/// A command in the background, killed with its test.
pub(crate) struct Running(Option<Child>);

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped());
        Self(Some(command.stderr(Stdio::piped()).spawn().unwrap()))
    }

    pub(crate) fn pid(&self) -> i32 {
        self.0.as_ref().unwrap().id().try_into().unwrap()
    }

    pub(crate) fn wait(mut self) -> CommandOutput {
        CommandOutput(self.0.take().unwrap().wait_with_output().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            drop(child.kill());
            drop(child.wait());
        }
    }
}
