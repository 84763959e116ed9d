//! Containers, resolvers and file systems. Each test runs in namespaces of its own, from which no
//! packet leaves.

use std::fs;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::Duration;

use ramkeep_cluster::blocking::Supervised;
use rustix::process::Signal;

use crate::harness::{Cluster, CommandOutput, await_that, run};
use crate::support::add_server;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ramkeep");
const SMALL: [&str; 6] = ["--coordinators", "1", "--servers", "1", "--replicas", "0"];

/// Runs the calling test again as root of new user, mount and network namespaces, and `test` there.
fn isolated(test: fn()) {
    const INSIDE: &str = "TEST_IS_ISOLATED";
    if std::env::var_os(INSIDE).is_some() {
        shell("ip link set lo up");
        return test();
    }
    let mut again = Command::new("unshare");
    again.args(["--map-root-user", "--mount", "--net"]);
    again.arg(std::env::current_exe().unwrap()).env(INSIDE, "1");
    again.args(["--ignored", "--exact", std::thread::current().name().unwrap()]);
    let done = CommandOutput(again.output().unwrap());
    assert!(done.stdout().contains("1 passed"), "{}{}", done.stdout(), done.stderr());
}

fn shell(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.unwrap().success(), "{script}");
}

/// The program in a container that shares only the network, with a /dev/shm of its own.
fn contained(arguments: &str) -> Command {
    let script = format!("mount -t tmpfs -o ro none /dev/shm; exec \"$0\" {arguments}");
    let mut command = Command::new("unshare");
    command.args(["--pid", "--ipc", "--uts", "--mount", "--kill-child"]);
    command.args(["sh", "-ec", &script, PROGRAM]);
    command
}

/// Starts a container that is killed with its test, because `unshare` ignores SIGTERM.
fn start_container(command: &mut Command) -> Supervised {
    Supervised::start(command).unwrap().killed_on_drop()
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn clients_and_servers_in_pid_namespaces_reach_each_other() {
    isolated(|| {
        shell("mount -t tmpfs none /mnt");
        let start = |arguments: &str| {
            let mut command = contained(arguments);
            start_container(command.env("TMPDIR", "/mnt"))
        };
        let up = start(
            "up --json --port 0 --memory 32MiB --coordinators 1 --servers 2 --replicas 1 \
             --suspect-after 5s",
        );
        let coordinator = up.until_ready().unwrap().1.remove(0);
        let cluster = format!("--coordinators {coordinator}");
        let server = start(&format!(
            "server --json --listen 127.0.0.1:0 --memory 32MiB --data $TMPDIR/s {cluster}"
        ));
        assert!(server.line().unwrap().contains(r#""id":3"#));
        let run =
            |line: &str| CommandOutput(contained(&format!("{line} {cluster}")).output().unwrap());
        run("table create t --json").json();
        for transport in ["shm", "unix", "tcp"] {
            run(&format!("put t k {transport} --json --transport {transport}")).json();
            let got = run(&format!("get t k --transport {transport}"));
            assert_eq!(got.stdout(), transport, "{got:?}");
        }
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_cluster_runs_on_ramfs() {
    isolated(|| {
        shell("mount -t ramfs none /dev/shm");
        let log = tempfile::NamedTempFile::new().unwrap();
        let flags = "--coordinators 1 --servers 2 --replicas 1 --data /dev/shm/d";
        let flags: Vec<_> = flags.split(' ').collect();
        let cluster = Cluster::start_logging(&flags, log.reopen().unwrap().into());
        cluster.json(&["table", "create", "t"]);
        cluster.json(&["put", "t", "k", "v"]);
        assert_eq!(cluster.run(&["get", "t", "k"]).stdout(), "v");
        let log = fs::read_to_string(log.path()).unwrap();
        assert!(!log.contains("the file system of"), "{log}");
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_large_server_runs_on_a_small_tmpfs_and_names_a_full_one() {
    isolated(|| {
        shell("mount -t tmpfs none /mnt; mount -t tmpfs -o size=64m none /dev/shm");
        let cluster = Cluster::start(&[&SMALL[..], &["--data", "/mnt/cluster"]].concat());
        let server = |directory: &str| {
            let mut command = Command::new(PROGRAM);
            command.args("server --json --listen 127.0.0.1:0 --memory 32MiB".split(' '));
            // The header pages of these frames alone have 78 MiB.
            command.args(["--frames", "20000", "--data", directory]);
            command.args(["--coordinators", &cluster.coordinators]);
            command
        };
        let first = start_container(&mut server("/dev/shm/a"));
        assert!(first.line().unwrap().contains(r#""id":2"#));
        drop(first);

        shell("! cat /dev/zero >/dev/shm/filler 2>/dev/null");
        let refused = CommandOutput(server("/dev/shm/b").output().unwrap());
        refused.assert_failed(5, "No space left on device");
        assert_eq!(fs::read_dir("/dev/shm/b").unwrap().count(), 0);

        let again = start_container(&mut server("/dev/shm/a"));
        assert!(again.line().unwrap().contains(r#""id":3"#));
        shell("! cat /dev/zero >>/dev/shm/filler 2>/dev/null");
        cluster.json(&["table", "create", "t"]);
        let value = "v".repeat(100_000);
        cluster.json(&["put", "t", "k", &value, "--transport", "shm"]);
        assert_eq!(cluster.run(&["get", "t", "k", "--transport", "shm"]).stdout(), value);
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn less_memory_ends_the_problem_of_a_small_disk() {
    isolated(|| {
        shell("mount -t tmpfs none /mnt; mount -t tmpfs -o size=400m none /dev/shm");
        let cluster = Cluster::start(&[&SMALL[..], &["--data", "/mnt/cluster"]].concat());
        for (memory, is_named) in [("--memory 512MiB", true), ("--memory 32MiB", false)] {
            let _server = add_server(&cluster, "/dev/shm/a".as_ref(), memory);
            cluster.up.until_whole(2).unwrap();
            let told = cluster.run(&["doctor"]).stdout();
            assert_eq!(told.contains("full or too small"), is_named, "{told}");
        }
    });
}

/// Makes a name server on loopback the only source of names. It answers `slow.test` after 800 ms,
/// `two.test` with 127.0.0.2 and 127.0.0.3, and `hangs.test` never. Other names do not exist.
fn serve_names() {
    shell(
        "mount -t tmpfs none /mnt
        printf 'nameserver 127.0.0.1\\noptions timeout:30 attempts:5\\n' >/mnt/resolv.conf
        echo 'hosts: dns' >/mnt/nsswitch.conf
        for file in resolv.conf nsswitch.conf; do mount --bind /mnt/$file /etc/$file; done
        if [ -d /var/run/nscd ]; then mount -t tmpfs none /var/run/nscd; fi",
    );
    let socket = UdpSocket::bind("127.0.0.1:53").unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((len, from)) = socket.recv_from(&mut query) {
            let socket = socket.try_clone().unwrap();
            let query = query[..len].to_vec();
            std::thread::spawn(move || answer(&query).map(|bytes| socket.send_to(&bytes, from)));
        }
    });
}

/// The answer to a query of RFC 1035: its header and question, then records of type A.
fn answer(query: &[u8]) -> Option<Vec<u8>> {
    const HEADER: usize = 12;
    const NO_SUCH_NAME: u8 = 3;
    let label = &query[HEADER + 1..][..query[HEADER].into()];
    let (code, hosts): (u8, &[u8]) = match label {
        b"hangs" => return None,
        b"slow" => {
            std::thread::sleep(Duration::from_millis(800));
            (0, &[1])
        }
        b"two" => (0, &[2, 3]),
        _ => (NO_SUCH_NAME, &[]),
    };
    let end = HEADER + query[HEADER..].iter().position(|byte| *byte == 0)? + 5;
    let hosts = if query[end - 3] == 1 { hosts } else { &[] };
    let mut bytes = query[..end].to_vec();
    let count = hosts.len() as u8;
    bytes[2..HEADER].copy_from_slice(&[0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0]);
    for host in hosts {
        bytes.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, *host]);
    }
    Some(bytes)
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_slow_resolver_only_delays_clients_and_servers() {
    isolated(|| {
        serve_names();
        let cluster = Cluster::start(&SMALL);
        let named = cluster.coordinators.replace("127.0.0.1", "slow.test");
        let server =
            "server --listen 127.0.0.1:7110 --advertise slow.test:0 --no-backup --data /mnt/s";
        let mut command = Command::new(PROGRAM);
        command.args(server.split(' ')).args(["--coordinators", &named]);
        let server = Supervised::start(&mut command).unwrap();
        server.line().unwrap();
        await_that("the server is up", || cluster.json(&["status"])["servers"][1]["state"] == "up");
        let run = |line: &str| {
            let line = format!("{line} --json --deadline 30s --coordinators {named}");
            run(&line.split(' ').collect::<Vec<_>>()).json()
        };
        run("table create t");
        // The scan must also reach the server that has the slow name.
        run("table spread t");
        run("put t k v");
        assert_eq!(run("scan t")["value"], "v");
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn an_address_that_drops_packets_is_passed_over() {
    isolated(|| {
        serve_names();
        // A listener with a full queue drops what comes.
        let silent = TcpListener::bind("127.0.0.2:7100").unwrap();
        rustix::net::listen(&silent, 0).unwrap();
        let _queued = TcpStream::connect("127.0.0.2:7100").unwrap();
        let line = "coordinator --new-cluster --listen 127.0.0.3:7100 --data /mnt/c";
        let coordinator = Supervised::start(Command::new(PROGRAM).args(line.split(' '))).unwrap();
        coordinator.line().unwrap();
        run(&["status", "--json", "--coordinators", "two.test:7100"]).json();
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_command_ends_by_its_deadline_and_names_the_lookup() {
    isolated(|| {
        serve_names();
        for (host, words) in [("hangs", "has no answer yet"), ("none", "failed")] {
            for line in ["get t k", "status", "table drop t", "revoke all --everyone --all-tables"]
            {
                // The resolver would wait for minutes.
                let mut command = Command::new("timeout");
                command.args(["9", PROGRAM]).args(line.split(' '));
                command.args(["--deadline", "1s", "--coordinators", &format!("{host}.test:1")]);
                let done = CommandOutput(command.stdin(Stdio::null()).output().unwrap());
                done.assert_failed(4, &format!("the lookup of the name {host}.test {words}"));
            }
        }
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn names_with_only_ipv6_are_named_as_the_cause_and_the_advice_forms_the_cluster() {
    isolated(|| {
        shell("mount -t tmpfs none /mnt; : >/mnt/hosts; mount --bind /mnt/hosts /etc/hosts");
        let start = |line: &str| {
            let mut command = Command::new(PROGRAM);
            command.args(line.split(' ')).arg("--insecure").current_dir("/mnt");
            let log = fs::File::create("/mnt/log").unwrap();
            Supervised::start_logging(&mut command, log.into()).unwrap()
        };
        let await_log = |words: &str| {
            await_that(words, || fs::read_to_string("/mnt/log").unwrap().contains(words));
        };
        let cause = |port: u16| {
            format!(
                "only IPv6 addresses, but --listen 0.0.0.0:{port} accepts only IPv4: use --listen [::]:{port}"
            )
        };
        let coordinator = "coordinator --new-cluster --replicas 0 --segment-size 2MiB --data c --peers 1=six.test:7100";
        let server = "server --memory 32MiB --data s --coordinators six.test:7100";

        // The name appears after the start, as that of a pod does.
        let early = start(&format!("{coordinator} --listen 0.0.0.0:7100"));
        early.line().unwrap();
        shell("echo ::1 six.test >/mnt/hosts");
        await_log(&format!("six.test:7100 has {}", cause(7100)));
        drop(early);
        for flags in ["", " --advertise six.test:7110"] {
            let _server = start(&format!("{server} --listen 0.0.0.0:7110{flags}"));
            await_log(&cause(7110));
        }

        let _coordinator = start(&format!("{coordinator} --listen [::]:7100"));
        let _server = start(&format!("{server} --listen [::]:7110 --advertise six.test:7110"));
        let whole = "status --wait-whole --servers 1 --deadline 30s --json --insecure";
        run(&Vec::from_iter(whole.split(' ').chain(["--coordinators=six.test:7100"]))).json();
        assert!(!fs::read_to_string("/mnt/log").unwrap().contains("accepts only"));
    });
}

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn a_rolling_restart_gives_the_coordinators_of_the_manifest_names_for_every_namespace() {
    isolated(|| {
        const MANIFEST: &str = include_str!("../../../packaging/kubernetes/cluster.yaml");
        let peers = MANIFEST.lines().find_map(|line| line.trim().strip_prefix("- --peers="));
        let full = peers.unwrap().replace("$(NAMESPACE)", "shop");
        let short = full.replace(".shop.svc", "");
        // A short name resolves only inside the cluster's namespace.
        let resolve = |suffixes: &[&str]| {
            let line = |id| {
                let names = suffixes.iter().map(|suffix| format!(" ramkeep-{id}.ramkeep{suffix}"));
                format!("127.0.0.{id}{}\n", String::from_iter(names))
            };
            fs::write("/mnt/hosts", String::from_iter((1..=3).map(line))).unwrap();
        };
        shell("mount -t tmpfs none /mnt");
        resolve(&["", ".shop.svc"]);
        shell("mount --bind /mnt/hosts /etc/hosts");
        let start = |line: &str| {
            let mut command = Command::new(PROGRAM);
            Supervised::start(command.args(line.split(' ')).current_dir("/mnt")).unwrap()
        };
        let coordinator = |id: usize, peers: &str, flags: &str| {
            // The manifest listens on all addresses, which advertises this one by default.
            let (_, own) = peers.split(',').nth(id - 1).unwrap().split_once('=').unwrap();
            start(&format!(
                "coordinator --id {id} --listen 127.0.0.{id}:7100 --advertise {own} --peers {peers} \
                 --data c{id} --replicas 0 --suspect-after 30s{flags}"
            ))
        };
        let ask = |line: &str| {
            let cluster = "--coordinators ramkeep-2.ramkeep.shop.svc:7100 --deadline 30s --json";
            run(&Vec::from_iter(line.split(' ').chain(cluster.split(' ')))).json()
        };
        let mut group = [1, 2, 3].map(|id| coordinator(id, &short, " --new-cluster"));
        let _server = start(
            "server --memory 32MiB --data s --listen 127.0.0.1:0 --coordinators ramkeep-1.ramkeep:7100",
        );
        for (process, id) in group.iter_mut().zip(1..) {
            await_that("the group listens", || TcpStream::connect("127.0.0.2:7100").is_ok());
            ask("status --wait-whole --servers 1");
            ask(&format!("table create t{id}"));
            process.end(Signal::TERM).unwrap();
            *process = coordinator(id, &full, "");
        }
        await_that("the group has recorded the full names", || {
            let listed = ask("status")["coordinators"].to_string();
            listed.matches(".ramkeep.shop.svc:7100").count() == 3
        });

        resolve(&[".shop.svc"]);
        ask("status --wait-whole --servers 1");
        assert_eq!(ask("table list")["tables"].as_array().unwrap().len(), 3);
        assert_eq!(ask("shutdown --discard-data")["stopped"], true);
    });
}
