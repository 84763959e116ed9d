//! Files as people, Windows and spreadsheets save them: the right objects, or a message.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use flate2::Compression;
use flate2::write::GzEncoder;
use ramkeep_client::Error;
use ramkeep_client::blocking::BlockingClient;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{Cluster, CommandOutput, SharedCluster, await_that, ramkeep, spawn};
use crate::support::single_server;

/// Loads each file into a table of its own.
struct Loader {
    cluster: Arc<Cluster>,
    client: BlockingClient,
    directory: TempDir,
    last_table: Cell<u32>,
}

impl Loader {
    fn start() -> Self {
        static CLUSTER: SharedCluster = SharedCluster::new();
        let cluster = CLUSTER.get_or_start(single_server);
        let client = BlockingClient::connect(&cluster.addresses).unwrap();
        Self { cluster, client, directory: tempfile::tempdir().unwrap(), last_table: Cell::new(0) }
    }

    /// `line` is the file's name and the flags. Returns the command's end and what it has stored.
    fn load(&self, line: &str, file: &[u8]) -> (CommandOutput, BTreeMap<String, String>) {
        static TABLES: AtomicU32 = AtomicU32::new(0);
        self.last_table.set(TABLES.fetch_add(1, Relaxed));
        let table = self.last_table.get().to_string();
        let mut words = line.split(' ');
        let path = self.directory.path().join(words.next().unwrap());
        std::fs::write(&path, file).unwrap();
        let command = ["load", path.to_str().unwrap(), "-t", &table].into_iter();
        let done = self.cluster.run(&command.chain(words).collect::<Vec<_>>());
        let scan = match self.client.open_table(&table) {
            Err(Error::UnknownTable(_)) => return (done, BTreeMap::new()),
            table => table.unwrap().scan(),
        };
        let text = |bytes: &[u8]| str::from_utf8(bytes).unwrap().to_owned();
        let objects =
            scan.map(Result::unwrap).map(|(key, object)| (text(&key), text(&object.value)));
        (done, objects.collect())
    }

    /// The file gives exactly these objects, and a warning with these words or none at all.
    #[track_caller]
    fn gives(&self, line: &str, file: impl AsRef<[u8]>, objects: &[(&str, &str)], warning: &str) {
        let (done, stored) = self.load(line, file.as_ref());
        assert_eq!(done.code(), 0, "{done:?}");
        let stored: Vec<_> = stored.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert_eq!(stored, objects, "{done:?}");
        assert_eq!(done.stderr().is_empty(), warning.is_empty(), "{done:?}");
        assert!(done.stderr().contains(warning), "{done:?}");
    }

    /// Checks the load of a file with the columns `id` and `name`, where the ids count from 1.
    #[track_caller]
    fn names(&self, line: &str, file: impl AsRef<[u8]>, names: &[&str], warning: &str) {
        let row = |(id, name): (u32, _)| {
            let id = id.to_string();
            (json!({ "id": id, "name": name }).to_string(), id)
        };
        let rows: Vec<_> = (1..).zip(names).map(row).collect();
        let objects: Vec<_> = rows.iter().map(|(value, id)| (&**id, &**value)).collect();
        self.gives(line, file, &objects, warning);
    }

    /// The load fails with these words, after this many rows.
    #[track_caller]
    fn refuses(&self, line: &str, file: impl AsRef<[u8]>, words: &str, rows: usize) {
        let (done, stored) = self.load(line, file.as_ref());
        assert_eq!(done.code(), 5, "{done:?}");
        assert!(done.stderr().contains(words), "{done:?}");
        assert_eq!(stored.len(), rows, "{done:?}");
    }
}

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(bytes.as_ref()).unwrap();
    packer.finish().unwrap()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_json_array_loads_as_its_elements_in_any_layout() {
    let load = Loader::start();
    let one = r#"{"id":7,"a":[1.10,{}]}"#;
    let two = r#"{"id":8,"a":" ]\\\", "}"#;
    for file in [
        format!("[{one},{two}]"),
        format!("[\n {one},\n {two}\n]\n"),
        format!("\u{feff}\r\n[ {{\r\n\t\"id\": 7,\r\n\t\"a\": [ 1.10, {{ }} ]\r\n}}\r\n, {two} ]"),
        format!("{{\n \"id\": 7, \"a\": [1.10, {{}}]\n}}\n{two}"),
    ] {
        load.gives("a.json", &file, &[("1", one), ("2", two)], "");
        load.gives("a.JSON --key ID", &file, &[("7", one), ("8", two)], "");
    }
    let large = "123456789012345678901234567890";
    let plain = [("1", large), ("2", "\"a b\""), ("3", "null"), ("4", "[]")];
    load.gives("a --format json", format!("[{large},\"a b\" ,null,[]]"), &plain, "");
    load.gives("a.json", " [ ] ", &[], "");
    load.gives("a.txt", "[\n]", &[("1", "["), ("2", "]")], "--format json");
    load.gives("a.jsonl", "[{}]", &[("1", "[{}]")], "--format json");
    load.gives("a.json", r#"{"a":[{}]}"#, &[("1", r#"{"a":[{}]}"#)], "one row");
}

#[test]
fn json_lines_and_exports_keep_their_keys_in_a_file_named_json() {
    let load = Loader::start();
    let lines = [("1", "{\"a\": 1} "), ("3", "{}")];
    load.gives("a.json", "{\"a\": 1} \n\n{}\n", &lines, "");
    load.gives("a.json", "[1, 2]\n[3]\n", &[("1", "[1, 2]"), ("2", "[3]")], "");
    let python = [("1", "{\"a\": NaN}"), ("2", "{}")];
    load.gives("a.json", "{\"a\": NaN}\n{}\n", &python, "line 1: not JSON");
    let pages = [("1", "[{}]"), ("2", "[{}, {}]")];
    load.gives("a.json", "[{}]\n[{}, {}]\n", &pages, "stored as one row");
    let export = r#"{"key":"k","value":"v","version":3}"#;
    load.gives("a.json", export, &[("k", "v")], "");
    load.gives("a.json", format!("[{export}]"), &[("k", "v")], "");
}

#[test]
fn an_export_that_was_edited_is_not_silently_stored_as_lines() {
    let load = Loader::start();
    for line in [
        r#"{"key":"k","value":"v","version":1.0}"#,
        r#"{"key":"k","value":"v","version":1,"note":""}"#,
        r#"{"key":"k","version":1}"#,
    ] {
        load.gives("a.jsonl", line, &[("1", line)], "resemble an export");
        load.gives("a", line, &[("1", line)], "resemble an export");
        load.gives("a --key :line", line, &[("1", line)], "");
        load.gives("a.jsonl --key key", line, &[("k", line)], "");
    }
}

#[test]
fn a_last_row_of_totals_is_stored_with_a_warning() {
    let load = Loader::start();
    let rows = [("Total", r#"{"a":"Total","n":"5"}"#), ("x", r#"{"a":"x","n":"5"}"#)];
    load.gives("a.csv", "a,n\nx,5\nTotal,5\n,\n", &rows, "line 3: the last row");
    load.gives("a.csv", "a,n\nTotal,5\nx,5\n", &rows, "");
}

#[test]
fn rows_that_omit_their_last_columns_are_stored_and_counted() {
    let load = Loader::start();
    let rows = [
        ("1", r#"{"a":"1","b":"2","c":""}"#),
        ("3", r#"{"a":"3","b":"","c":""}"#),
        ("4", r#"{"a":"4","b":"5","c":""}"#),
    ];
    let file = "a,b,c\n1,2\n3\n\n4,5,";
    let warning = "2 rows have fewer fields than the heading, first on line 2";
    load.gives("a.csv", file, &rows, warning);
    load.gives("a.tsv", file.replace(',', "\t").replace('\n', "\r\n"), &rows, warning);
    let (done, _) = load.load("a.csv --json", file.as_bytes());
    assert_eq!(done.json()["short_rows"], 2);
    assert!(done.stderr().contains(r#""warning":"short_rows""#), "{done:?}");
    // The row that shows what quotes mean follows a short one.
    let quoted = "id\tname\n1\t\"a\"\n2\n3\t\"b\" c\n";
    load.names("a.tsv", quoted, &["\"a\"", "", "\"b\" c"], "1 row has fewer");
}

#[test]
fn a_short_row_is_refused_if_it_may_be_cut_off_or_have_another_delimiter() {
    let load = Loader::start();
    let cut = "line 3: the heading has 3 fields, but this row has 2; the file ends here";
    load.refuses("a.csv", "a,b,c\n1,2,3\n4,5", cut, 1);
    load.refuses("a.csv", "a,b,c\n1,2\n4,5", cut, 1);
    load.refuses("a.csv", "a,b\n1;2\n", "it has ';', but the delimiter is ','", 0);
    load.gives("a.csv --delimiter ,", "a,b\n1;2\n", &[("1;2", r#"{"a":"1;2","b":""}"#)], "1 row");
    load.refuses("a.csv --key b", "a,b\n1\n", "line 2: the key has 0 bytes", 0);
}

#[test]
fn broken_json_names_its_line() {
    let load = Loader::start();
    for (file, words, rows) in [
        ("[\n{},\n{}", "line 3: not JSON (the file ends", 2),
        ("[\r\n{},\r\n]", "line 3: not JSON (a comma follows", 1),
        ("[1 2]", "expected `,` or `]`", 1),
        ("[{},\n{\n\"a\": 1 2}]", "line 3: not JSON", 1),
        ("[\n1]\n[2]", "line 3: not JSON (text follows", 1),
        ("[,1]", "line 1: not JSON", 0),
        ("// note\n[]", "--skip-lines", 0),
    ] {
        load.refuses("a.json", file, words, rows);
    }
    load.gives("a.json --skip-lines 1", "// note\n[5]", &[("1", "5")], "");
    load.refuses("a.json --key a", r#"[{"a":1},{}]"#, "value 2: no field", 1);
    load.refuses("a.jsonl", "[\n{}\n]", "--format json", 0);
}

#[test]
#[ignore = "long"]
fn rows_are_stored_while_a_packed_array_still_arrives() {
    let load = Loader::start();
    let mut command = ramkeep();
    command.args("load - -t t --format json --json --coordinators".split(' '));
    command.arg(&load.cluster.coordinators);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = spawn(piped);
    let mut input = child.stdin.take().unwrap();
    // One line, and longer than a line may be.
    let elements = format!("\"{}\",", "x".repeat(100_000)).repeat(100);
    input.write_all(&gzip(format!("[{elements}"))).unwrap();
    let is_stored = || load.cluster.run(&["get", "t", "1"]).code() == 0;
    await_that("the first element is stored", is_stored);
    input.write_all(&gzip("0]")).unwrap();
    drop(input);
    assert_eq!(CommandOutput(child.wait_with_output().unwrap()).json()["stored"], 101);
}

#[test]
fn the_quotes_of_a_tsv_are_text() {
    let load = Loader::start();
    let file = "id\tname\n1\t\"Open\n2\tb\n3\tshut\"\n4\td\n";
    let four = ["\"Open", "b", "shut\"", "d"];
    load.names("a.tsv", file, &four, "line 2: the quotes are ambiguous");
    load.names("a --format tsv --quotes text", file, &four, "");
    load.names("a.tsv", "id\tname\n1\t\"big\" one\n", &["\"big\" one"], "");
    load.names("a.tsv", "id\tname\n1\t\"a\"\n2\t\"b\n", &["\"a\"", "\"b"], "");
    load.names("a.tsv", "id\tname\n1\t5\" nail\n2\t b\n", &["5\" nail", " b"], "");
    let comma = [("1", r#"{"a, b":"c","id":"1"}"#)];
    load.gives("a.tsv", "id\ta, b\n1\tc\n", &comma, "");
    load.gives("a.tsv", "a, b\nc\n", &[("c", r#"{"a, b":"c"}"#)], "");
    load.names("a.tsv", "id,name\n1,a\n", &["a"], "--delimiter tab");
}

#[test]
fn a_tsv_that_a_spreadsheet_quoted_loads_without_its_quotes() {
    let load = Loader::start();
    for (field, name, warning) in [
        ("\"5\"\" nail\"", "5\" nail", ""),
        ("\"two\nlines\"", "two\nlines", ""),
        ("\"a\ttab\"", "a\ttab", ""),
        ("\"a, b\"", "a, b", "--quotes text"),
    ] {
        let file = format!("id\tname\r\n1\t{field}\r\n2\tb\r\n");
        load.names("a.tsv", file, &[name, "b"], warning);
    }
    load.names("a.tsv", "\"id\"\t\"name\"\n1\t\"a\"\n", &["a"], "");
    let short = "id\tname\n1\t\"a\n2\n3\tb\"\n";
    load.names("a.tsv", short, &["a\n2\n3\tb"], "line 2: quotes join");
    let joined = "id\tname\n1\t\"a\n2\tb\"\n";
    load.names("a.tsv --quotes csv", joined, &["a\n2\tb"], "");
    load.names("a.tsv --format csv", joined, &["a\n2\tb"], "line 2: quotes join");
}

#[test]
fn quotes_far_down_a_tsv_swallow_no_row_silently() {
    let load = Loader::start();
    let rows: String = (2..14).map(|id| format!("{id}\t{}\n", "x".repeat(100_000))).collect();
    let start = format!("id\tname\n1\t\"5\"\" nail\"\n{rows}");
    let (done, _) = load.load("a.tsv", format!("{start}14\t\"a\n15\tb\"\n").as_bytes());
    assert!(done.stderr().contains("line 15: quotes join"), "{done:?}");
    load.refuses("a.tsv", format!("{start}14\t\"a\" b\n"), "--quotes text", 13);
}

#[test]
fn spaces_after_commas_are_dropped_or_named() {
    let load = Loader::start();
    load.names("a.csv", "id, name\n1, \"hose\"\n2, b\n", &["hose", "b"], "");
    load.names("a.csv", "id , \"name\"\n1  , \" a, b\" \n", &[" a, b"], "");
    load.names("a.csv", "id,name\n1,\" a\"\n2,b \n", &[" a", "b "], "");
    load.names("a.csv", "id,name\n1, a\n", &[" a"], "--spaces trim");
    load.names("a.csv --spaces keep", "id,name\n1, a\n", &[" a"], "");
    load.names("a.csv --spaces trim", "id ,name \n1, \"a,b\"\n", &["a,b"], "");
    load.gives("a.csv", "id \n1\n", &[("1", r#"{"id ":"1"}"#)], "--spaces trim");
    load.refuses("a.csv", "id,name\n1, \"a,b\"\n", "--spaces trim", 0);
}

#[test]
fn a_key_finds_its_column_in_any_case_unless_two_match() {
    let load = Loader::start();
    let row = r#"{"ID":"1","name":"a"}"#;
    load.gives("a.csv --key id", "ID,name\n1,a\n", &[("1", row)], "");
    load.gives("a.csv --key NAME,id", "ID,name\n1,a\n", &[("a,1", row)], "");
    let file = "ID,id\n1,2\n";
    let row = r#"{"ID":"1","id":"2"}"#;
    load.gives("a.csv --key id", file, &[("2", row)], "");
    load.refuses("a.csv --key Id", file, "\"ID\" or \"id\"", 0);
}

#[test]
fn a_title_above_the_heading_names_the_flag_that_skips_it() {
    let load = Loader::start();
    for (name, delimiter) in [("a.csv", ","), ("a.csv", ";"), ("a.tsv", "\t")] {
        for title in ["Stock\n", "Stock,\n,\n", "Stock\n\n", "# one\n# two\n"] {
            let file = format!("{title}id,name\n1,a\n2,b\n").replace(',', delimiter);
            let flag = format!("--skip-lines {}", title.lines().count());
            load.refuses(name, &file, &flag, 0);
            load.names(&format!("{name} {flag}"), &file, &["a", "b"], "");
        }
    }
    load.refuses("a.csv --skip-lines 1", "Stock\nid,name\n1,a\n2,b,c\n", "line 4:", 1);
    load.refuses("a.csv --skip-lines 3", "id\n1\n", "only 2 lines", 0);
    let lists = [("a;b", r#"{"t":"a;b"}"#), ("c;d", r#"{"t":"c;d"}"#)];
    load.gives("a.csv", "t\na;b\nc;d\n", &lists, "--skip-lines 1");
    load.gives("a.csv --delimiter ,", "t\na;b\nc;d\n", &lists, "");
    let groups = [("1", r#"{"A":"1","B":"a"}"#), ("id", r#"{"A":"id","B":"name"}"#)];
    load.gives("a.csv", "A,B\nid,name\n1,a\n", &groups, "--skip-lines 1");
    let headless = [("2", r#"{"1":"2","a":"b"}"#)];
    load.gives("a.csv", "1,a\n2,b\n", &headless, "begins with a number");
}

#[test]
fn a_heading_that_looks_like_a_row_in_any_column_is_named_unless_it_has_years() {
    let load = Loader::start();
    for (file, warning) in [
        ("apple,17.25\npear,3.5\n", "line 1: the heading has a number in column 2"),
        ("apple;red;-3.5\npear;green;2\n", "column 3"),
        ("apple,17\n", "column 2"),
        ("apple,$5\npear,$7.50\n", "column 2"),
        ("ada,2024-01-05\nbo,2023-11-30\n", "column 2"),
        ("apple,$5\npear,7\n", "column 2"),
        ("ada,2024-01-05T10:00:00Z\nbo,2023-11-30T08:15:00Z\n", "column 2"),
        ("ada,1990,2020\nbo,1985,2015\n", "column 2"),
        ("2023,apple\n7,pear\n", "begins with a number"),
        ("country,2023\nNorway,5.5\n", ""),
        ("country,2022,2023\nNorway,2000,5\n", ""),
        ("2022,2023\n1.5,2.5\n", ""),
        ("region,2024-01,2024-02\nnorth,1,2\n", ""),
        ("id,q1,top 10\n1,2,3\n", ""),
    ] {
        let (done, _) = load.load("a.csv", file.as_bytes());
        assert_eq!(
            (done.code(), done.stderr().is_empty()),
            (0, warning.is_empty()),
            "{file}: {done:?}"
        );
        assert!(done.stderr().contains(warning), "{file}: {done:?}");
    }
}

#[test]
fn quotes_that_join_rows_are_named_with_every_delimiter() {
    let load = Loader::start();
    let ditto = "name,room,note\nann,12,\"\nbob,14,\"\ncy,15,new\n";
    let inches = "name,size,n\n\"a cut-off title,1,1\nlamp,2,2\nscreen 27\",3,3\n";
    for file in [ditto, inches] {
        for (flags, delimiter) in [("", ","), ("", ";"), ("", "|"), (" --delimiter ¦", "¦")] {
            let file = file.replace(',', delimiter);
            let (done, _) = load.load(&format!("a.csv{flags}"), file.as_bytes());
            assert!(done.stderr().contains("line 2: quotes join"), "{done:?}");
        }
        let (done, stored) = load.load("a.csv --quotes text", file.as_bytes());
        assert_eq!((&*done.stderr(), stored.len()), ("", 3));
    }
    load.names("a.csv", "id,name\n1,\"two\nlines\"\n", &["two\nlines"], "");
    load.names("a.csv --quotes csv", "id,name\n1,\"a\nb,c\"\n", &["a\nb,c"], "");
    let wrapped = [("1", r#"{"id":"1","unit\nprice":"5"}"#)];
    load.gives("a.csv", "id,\"unit\nprice\"\n1,5\n", &wrapped, "");
}

#[test]
fn a_heading_that_is_repeated_is_stored_with_a_warning() {
    let load = Loader::start();
    for heading in ["id,name", "\u{feff}\"id\",\"name\"", "Name,ID"] {
        let (done, stored) =
            load.load("a.csv", format!("id,name\nx,a\n{heading}\ny,b\n").as_bytes());
        assert!(done.stderr().contains("line 3: this row has the names of"), "{done:?}");
        assert_eq!(stored.len(), 3);
    }
    load.names("a.csv", "id,name\n1,name\n", &["name"], "");
}

#[test]
fn a_whole_file_that_becomes_one_row_or_plain_lines_says_so() {
    let load = Loader::start();
    let map = r#"{"type":"FeatureCollection","features":[{"id":1}]}"#;
    load.gives("a.geojson", map, &[("1", map)], "stored as plain lines; give --format json");
    load.gives("a.geojson", "{\n}", &[("1", "{"), ("2", "}")], "stored as plain lines");
    load.gives("a.geojson --format json", map, &[("1", map)], "one row; to load its parts");
    load.gives("a.geojson --format lines", map, &[("1", map)], "");
    load.gives("a", format!("{map}\n{map}"), &[("1", map), ("2", map)], "");
    let row = r#"{"id":7}"#;
    load.gives("a.json", row, &[("1", row)], "the whole file is stored as one row");
    load.gives("a.json --key id", row, &[("7", row)], "");
    load.gives("a.jsonl", row, &[("1", row)], "");
    let large = json!({ "features": [{ "shape": "x".repeat(1 << 20) }] }).to_string();
    load.refuses("a.json", large, "jq -c '.features[]'", 0);
}

#[test]
fn the_summary_shows_the_columns_that_were_used() {
    let load = Loader::start();
    for (line, file, shown, columns) in [
        (
            "a.csv",
            "\nrent,1850\nfood,420\n",
            r#"columns from line 2: "rent", "1850""#,
            &["rent", "1850"][..],
        ),
        ("a.tsv", "a@b.org\nc@d.org\n", r#"columns from line 1: "a@b.org""#, &["a@b.org"]),
        (
            "a.csv",
            "\"a\u{1b}\nb\",c\n",
            r#"columns from line 1: "a\u001b\nb", "c""#,
            &["a\u{1b}\nb", "c"],
        ),
        ("a --columns b,a", "1,2\n", r#"columns from --columns: "b", "a""#, &["b", "a"]),
        ("a.txt", "id,name\n1,a\n", "no columns: the rows are plain lines", &[]),
    ] {
        let text = load.load(line, file.as_bytes()).0.stdout();
        assert_eq!(text.lines().next(), Some(shown));
        let summary = load.load(&format!("{line} --json"), file.as_bytes()).0.json();
        assert_eq!(summary["columns"], json!(columns));
        assert_eq!(summary["plain_lines"], columns.is_empty());
    }
}

#[test]
fn with_given_columns_the_first_line_is_a_row() {
    let load = Loader::start();
    for (line, file) in [
        ("a.csv", "1,a\n2,b\n"),
        ("a.txt", "\u{feff}\r\n1;a\r\n2;b\r\n"),
        ("a.tsv", "1\ta\n2\tb\n"),
        ("a.csv", "sep=:\n1:a\n2:b\n"),
        ("a.csv --spaces trim", "1, a\n2, b\n"),
        ("a.csv --skip-lines 1", "x,x\n1,a\n2,b\n"),
    ] {
        load.names(&format!("{line} --columns id,name"), file, &["a", "b"], "");
    }
    load.refuses("a.csv", "\nx,x\n1,a\n", "with --columns, and add --skip-lines 2", 0);
    load.gives("a.csv --columns n,k --key k", "1,a\n", &[("a", r#"{"k":"a","n":"1"}"#)], "");
    load.gives("a.csv --columns n", "a;b\n", &[("a;b", r#"{"n":"a;b"}"#)], "");
    let heading = [("id", r#"{"id":"id"}"#)];
    load.gives("a.csv --columns id", "id\n", &heading, "line 1: this row has the names");
    load.refuses("a.csv --columns a,b", "1,2,3\n", "--columns has 2 fields, but this row has 3", 0);
    for line in ["a.csv --columns a,a", "a.csv --columns a,", "a.json --columns a"] {
        load.load(line, b"1\n").0.assert_failed(2, "--columns needs");
    }
}

#[test]
fn the_files_of_redis_are_refused_with_the_way_to_bring_them_in() {
    let load = Loader::start();
    let commands = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    for file in [
        &b"REDIS0010\xfa\x09redis-ver\x067.0.15\xfa\x0aredis-bits\xc0@"[..],
        b"REDIS0006\xfe\0\0\x01k\x01v\xff",
        b"VALKEY080\xfa\x0avalkey-ver",
        commands,
        &[b"#TS:1799402400\r\n", &commands[..]].concat(),
        b"file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n",
    ] {
        load.refuses("a", file, "`ramkeep resp copy redis://", 0);
        load.refuses("a.csv.gz", gzip(file), "`ramkeep resp copy redis://", 0);
    }
    for line in ["REDIS0010 is a host", "*2", "file a seq 1"] {
        load.gives("a", format!("{line}\r\n"), &[("1", line)], "");
    }
}

#[test]
fn the_advice_for_nested_rows_names_their_place() {
    let load = Loader::start();
    for (file, filter) in [
        (r#"{"n":1,"items":[{}]}"#, "'.items[]'"),
        (r#"{"data":{"items":[{},{}]},"links":[{}]}"#, "'.data.items[]'"),
        (r#"{"it's":[{}]}"#, r#"'."it\u0027s"[]'"#),
        (r#"{"ann":{"room":12},"bob":{"room":14}}"#, "'to_entries[]'"),
        (r#"{"ann":{"room":12,"floor":3},"bob":{"pets":[{}]}}"#, "'to_entries[]'"),
        (r#"[{"items":[{}]}]"#, "'.[].items[]'"),
        ("[[{}]]", "'.[][]'"),
    ] {
        let (done, _) = load.load("a.json", file.as_bytes());
        assert!(
            done.stderr().contains(&format!("`jq -c {filter} FILE | ramkeep load -")),
            "{done:?}"
        );
    }
}

#[test]
fn other_encodings_and_gzip_load() {
    let load = Loader::start();
    let windows = b"id;name\r\n1;caf\xe9 \x80\r\n";
    let text = "id\tname\r\n1\tcafé €\r\n";
    let marked = utf16(&format!("\u{feff}{text}"));
    load.refuses("a.csv", windows, "--encoding windows-1252", 0);
    load.refuses("a.json", b"[\"\xe9\"]", "--encoding windows-1252", 0);
    load.refuses("a.csv", utf16(text), "--encoding utf-16le", 0);
    for (line, file) in [
        ("a.csv --encoding windows-1252", windows.to_vec()),
        ("a.CSV.gz --encoding latin1", gzip(windows)),
        ("a.csv --encoding utf-16le", utf16(text)),
        ("a.csv --encoding windows-1252", marked.clone()),
        ("a.tsv.gz", gzip(&marked)),
        ("a.tsv", [gzip(&text[..5]), gzip(&text[5..])].concat()),
    ] {
        load.names(line, file, &["café €"], "");
    }
    load.refuses("a --encoding shift_jis", b"a\n\x81\n", "line 2: damaged", 1);
    let packed = gzip("some lines\nand more\n");
    let (done, _) = load.load("a.gz", &packed[..packed.len() - 4]);
    done.assert_failed(5, "the gzip file is cut short");
    load.refuses("a.zst", b"\x28\xb5\x2f\xfd\x04", "zstd", 0);
}

#[test]
#[ignore = "slow"]
fn no_error_or_warning_is_longer_than_a_screen() {
    let load = Loader::start();
    let check = |done: CommandOutput, words: &str| {
        let said = done.stderr();
        assert!(said.len() < 80 * 24, "{} bytes", said.len());
        assert!(!said.trim_end().contains(char::is_control), "{said:?}");
        assert!(said.contains(words), "{said}");
    };
    load.names("a.csv", "id,name\n1,a", &["a"], "");
    let table = &*load.last_table.get().to_string();
    let filter = "x=y".repeat(20_000);
    check(load.cluster.run(&["get", table, "1", "--trace", &filter]), "ignoring");
    let wide: Vec<_> = (0..9_000).map(|n| format!("name {n}")).collect();
    check(load.load("a.csv --key x", wide.join(",").as_bytes()).0, "no column");
    for huge in ["x", "\u{1b}", "\\\" ", "a\u{7}\n"].map(|text| text.repeat(20_000)) {
        let name = huge.replace(['"', '\n'], "");
        check(load.load("a.csv", format!("{name},{name}").as_bytes()).0, "its own name");
        for (arguments, words) in [
            (&["get", table, &huge][..], "has no key"),
            (&["get", table, &huge, "--json"], "not_found"),
            (&["table", "quota", table, &huge], "write a size"),
            (&["load", &huge, "-t", table], "cannot read"),
            (&["status", "--config", &huge], "cannot read"),
            (&[&huge], "see --help"),
        ] {
            check(load.cluster.run(arguments), words);
        }
        let mut warned = ramkeep();
        warned.env(format!("RAMKEEP_{huge}"), "1");
        warned.args(["get", table, "1", "--coordinators", &load.cluster.coordinators]);
        check(CommandOutput(warned.output().unwrap()), "is ignored");
    }
}

#[test]
fn no_number_is_misread_or_rewritten_by_a_load_and_an_export() {
    let loader = Loader::start();
    let mut random = fastrand::Rng::with_seed(1);
    let floats = (0..300).map(|_| json!(random.f64() * 1e3).to_string());
    let integers = [i64::MIN.to_string(), u64::MAX.to_string()];
    let rest = "[123456789012345678901234567890,0.10000000000000000000001,1.50,1E3,-0]";
    let row = |id: String| (id.clone(), format!(r#"{{"id":{id},"rest":{rest}}}"#));
    let rows = BTreeMap::from_iter(floats.chain(integers).map(row));
    let values = Vec::from_iter(rows.values().cloned());
    let (_, stored) = loader.load("a.jsonl --key id", values.join("\n").as_bytes());
    assert_eq!(stored, rows);
    let array = format!("[\n{}\n]", values.join(",\n"));
    assert_eq!(loader.load("a.json --key id", array.as_bytes()).1, rows);
    let exported = loader.cluster.run(&["export", &loader.last_table.get().to_string()]).stdout();
    assert_eq!(loader.load("export.jsonl", exported.as_bytes()).1, rows);

    let cluster = &loader.cluster;
    cluster.json(&["table", "create", "counters"]);
    let counters = [i64::MIN, -(1 << 53), (1 << 53) + 1, i64::MAX].map(|number| number.to_string());
    for (key, counter) in ["a", "b", "c", "d"].into_iter().zip(&counters) {
        cluster.json(&["incr", "counters", key, counter]);
    }
    let exported = cluster.run(&["export", "counters"]).stdout();
    let load = ["load", "-", "--table", "copy", "--json"];
    cluster.run_with(&load, exported.as_bytes()).json();
    let copied = ["a", "b", "c", "d"].map(|key| cluster.run(&["get", "copy", key]).stdout());
    assert_eq!(copied, counters);
}
