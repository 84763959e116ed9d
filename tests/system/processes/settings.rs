//! Flags, variables and the configuration file together.

use serde_json::{Value, json};

use crate::harness::{CommandOutput, ramkeep};
use crate::support::single_server;

/// Runs a line such as `RAMKEEP_PORT=1 up --json` with this configuration file. `~` is a space.
fn run(file: impl AsRef<[u8]>, line: &str) -> CommandOutput {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("f"), file).unwrap();
    let mut command = ramkeep();
    command.current_dir(&directory).env("RAMKEEP_CONFIG", "f");
    for word in line.split(' ').map(|word| word.replace('~', " ")) {
        match word.split_once('=') {
            Some((name, value)) if name.starts_with("RAMKEEP_") => command.env(name, value),
            _ => command.arg(word),
        };
    }
    CommandOutput(command.output().unwrap())
}

/// The value and the source of a setting, from `config show --json`.
fn setting(shown: &CommandOutput, name: &str) -> Value {
    let shown = shown.json();
    let mut rows = shown["settings"].as_array().unwrap().iter();
    let row = rows.rfind(|row| row["name"] == name).unwrap();
    json!([row["value"], row["source"]])
}

#[test]
fn a_switch_that_is_neither_true_nor_false_is_refused() {
    let status = "status --coordinators 127.0.0.1:1";
    for (file, variable, origin) in [
        ("", "RAMKEEP_INSECURE=disabled", "RAMKEEP_INSECURE"),
        ("", "RAMKEEP_INSECURE=false~", "RAMKEEP_INSECURE"),
        ("", "RAMKEEP_CORE_DUMPS=never", "RAMKEEP_CORE_DUMPS"),
        ("insecure = 'disabled'", "--verbose", "f (insecure)"),
        ("encrypt = ''", "--verbose", "f (encrypt)"),
        ("status.all = 2", "--verbose", "f (status.all)"),
        ("encrypt = [false, true]", "--verbose", "f (encrypt)"),
    ] {
        let done = run(file, &format!("{variable} {status}"));
        done.assert_failed(2, "neither true nor false");
        done.assert_failed(2, origin);
    }
    for (value, is_on) in [("YES", true), ("1", true), ("Off", false), ("", false)] {
        let line = format!("RAMKEEP_JSON={value} config show up");
        let done = run("json = true", &line);
        assert_eq!((done.code(), done.stdout().starts_with('{')), (0, is_on));
    }
}

#[test]
fn the_stronger_source_wins_over_a_setting_that_it_excludes() {
    for (file, line, loser) in [
        ("", "RAMKEEP_KEY_FILE=k get --certificate c", "key-file"),
        ("certificate = 'c'", "get --key-file k", "certificate"),
        ("certificate = 'c'", "RAMKEEP_KEY_FILE=k get", "certificate"),
        ("certificate = 'c'\nkey-file = 'k'", "get", "key-file"),
        ("certificate = 'c'", "get --insecure", "certificate"),
        ("", "RAMKEEP_INSECURE=1 server --key-file k", "insecure"),
        ("key-file = 'k'", "up --authority a", "key-file"),
        ("user = 'bob'", "grant read --everyone", "user"),
        ("if-version = 3", "put --if-absent", "if-version"),
        ("", "RAMKEEP_IF_ABSENT=1 put --if-version 3", "if-absent"),
        ("no-master = true", "server --no-backup", "no-master"),
        ("if-exists = true\nrm.if-version = 3", "rm", "if-exists"),
        ("json = true", "status --prometheus", "json"),
        ("fill = 0.5", "drill crash --size 1MiB", "fill"),
    ] {
        let shown = run(file, &format!("config show --json {line}"));
        assert_eq!(setting(&shown, loser)[1], "default", "{file}: {line}");
    }
}

#[test]
fn a_variable_or_the_file_counts_as_the_flag_would() {
    for (file, line) in [
        ("key-file = 'k'", "up --encrypt"),
        ("", "RAMKEEP_NO_MASTER=false server --no-backup"),
        ("", "RAMKEEP_NO_MASTER=0 RAMKEEP_NO_BACKUP=1 server"),
        ("", "RAMKEEP_ENCRYPT=false up"),
    ] {
        run(file, &format!("config show --json {line}")).json();
    }
    let both = "[put]\nif-absent = true\nif-version = 3";
    run(both, "put t k v --coordinators 127.0.0.1:1").assert_failed(2, "f (put.if-absent)");
    let downgrade = "RAMKEEP_INSECURE=1 status --coordinators 127.0.0.1:1";
    run("certificate = 'c'", downgrade).assert_failed(2, "RAMKEEP_INSECURE");
}

#[test]
fn a_table_in_the_file_does_not_narrow_a_revocation_on_all_tables() {
    let cluster = single_server();
    cluster.json(&["table", "create", "t"]);
    let file = format!("table = 't'\ncoordinators = '{}'", cluster.coordinators);
    run(&file, "--trace revoke --json revoke all --everyone --all-tables").json();
    assert_eq!(cluster.json(&["user"])["rights"], json!([]));
    let granted = run(&file, "grant read --everyone --json").json();
    assert_eq!(granted["table"], "t");
}

#[test]
#[ignore = "long"]
fn config_show_refuses_what_the_command_would_refuse() {
    for (file, command, words) in [
        ("[server]\nworkers = 'two'", "server", "f (server.workers)"),
        ("[load]\nformat = 'xls'", "load", "f (load.format)"),
        ("ttl = 'soon'", "put", "f (ttl)"),
        ("[up]\nservers = 2", "up", "2 copies of each write"),
        ("coordinator.lease = '0s'", "coordinator", "--lease must"),
        ("server.coordinators = 'x'", "server", "server.coordinators"),
        ("insecure = true\nup.key-file = 'k'\nup.insecure = 1", "up", "--insecure"),
        ("no-master = true\nno-backup = true", "server", "--no-backup"),
    ] {
        run(file, &format!("config show {command}")).assert_failed(2, words);
        run(file, "config show --coordinators 127.0.0.1:1").assert_failed(2, words);
    }
    // `up` has too few servers for this, but the file is not for `up`.
    run("replicas = 4", "config show --json --coordinators 127.0.0.1:1").json();
}

#[test]
fn a_configuration_file_is_read_as_any_editor_saves_it() {
    let text = "# Zürich\n[up]\ndata = 'café'\n";
    let marked = format!("\u{feff}{text}");
    let windows = text.replace('\n', "\r\n");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    };
    let show = |file: &[u8]| run(file, "config show --json up");
    for file in [
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        utf16(&windows, u16::to_le_bytes),
        text.replace('\n', "\r").into(),
        marked.into(),
        windows.into(),
        b"# Z\xfcrich\nup.data = 'caf\xc3\xa9'".to_vec(),
    ] {
        assert_eq!(setting(&show(&file), "data"), json!(["café", "file"]));
    }
    show(b"up.data = 'caf\xe9'").assert_failed(2, "`up.data` in f is not UTF-8");
    show("\nup.data = “d”".as_bytes()).assert_failed(2, "curly quotes");
    show(b"\n\nport 1").assert_failed(2, "line 3");
}
