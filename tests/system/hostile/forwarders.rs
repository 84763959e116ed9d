//! Processes that run as an ordinary user, behind port forwarders that root runs.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use ramkeep_cluster::Announcement;
use ramkeep_cluster::blocking::Supervised;
use tempfile::TempDir;

use crate::harness::{CommandOutput, await_that, ramkeep};
use crate::redis::support::connect;

const USER: u32 = 12_345;

/// The directory of [`USER`], in which that user runs the program.
struct Home {
    directory: TempDir,
    /// The user may have no right to the folders above the program, so it is started by its descriptor.
    program: File,
}

impl Home {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::chown(&directory, Some(USER), Some(USER)).expect("root can do that");
        Self { directory, program: File::open(ramkeep().get_program()).unwrap() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.program.as_raw_fd()));
        command.env_clear().uid(USER).gid(USER).current_dir(&self.directory);
        command.args(line.split_whitespace()).arg("--json");
        command
    }

    /// Starts a process. Returns it with the addresses of its own port and of `--http`.
    fn start(&self, line: &str) -> (Supervised, [String; 2]) {
        let mut command = self.command(&format!("{line} --listen=127.0.0.1:0 --http=127.0.0.1:0"));
        let process = Supervised::start(&mut command).unwrap();
        let Announcement { address, http, .. } = process.announcement().unwrap();
        (process, [address, http.unwrap().to_string()])
    }
}

/// Forwards one connection to `target`, as this test's user. Returns the address to connect to.
fn forward(target: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = target.to_owned();
    std::thread::spawn(move || {
        let outer = listener.accept().unwrap().0;
        let inner = TcpStream::connect(target).unwrap();
        let pass = |mut from: &TcpStream, mut to: &TcpStream| {
            drop(std::io::copy(&mut from, &mut to));
            drop(to.shutdown(std::net::Shutdown::Write));
        };
        std::thread::scope(|scope| {
            scope.spawn(|| pass(&outer, &inner));
            pass(&inner, &outer);
        });
    });
    address
}

/// The status code of a page, through a forwarder.
fn status_of(http: &str, path: &str) -> u16 {
    let mut stream = TcpStream::connect(forward(http)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_forwarder_of_root_opens_no_port_of_a_process_with_credentials() {
    let home = Home::new();
    let secret = home.directory.path().join("secret");
    fs::write(&secret, "open sesame").unwrap();
    for line in [
        "cert init",
        "cert coordinator c1",
        "cert resp f1 --hosts localhost",
        "resp password bob --passwords passwords",
    ] {
        let mut command = home.command(line);
        CommandOutput(command.stdin(File::open(&secret).unwrap()).output().unwrap()).json();
    }
    let (_coordinator, [coordinator, http]) =
        home.start("coordinator --new-cluster --segment-size 2MiB --data journal --certificate c1");
    assert_eq!(status_of(&http, "/metrics"), 403);
    let start_front = |flags| home.start(&format!("resp --coordinators {coordinator} {flags}"));

    for (flags, refusal) in [
        ("--certificate f1 --passwords passwords", "DENIED"),
        ("--certificate f1 --passwords passwords --allow-plaintext", "NOAUTH"),
        ("--passwords passwords --allow-plaintext", "NOAUTH"),
    ] {
        let (_front, [redis, http]) = start_front(flags);
        connect(&forward(&redis)).refuses("FLUSHALL", refusal);
        assert_eq!(status_of(&http, "/metrics"), 403, "{flags}");
        // An orchestrator's probes need no credentials.
        assert_eq!(status_of(&http, "/healthz"), 200, "{flags}");
        await_that("the front is ready", || status_of(&http, "/readyz/self") == 200);
    }

    let (_front, [redis, http]) = start_front("");
    assert_eq!(connect(&forward(&redis)).ask("PING"), "+PONG");
    assert_eq!(status_of(&http, "/metrics"), 200);
}
