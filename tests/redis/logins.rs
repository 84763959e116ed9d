//! Who gets in: TLS, certificates, passwords and rights.

use std::io::BufReader;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::harness::{Apart, Cluster, await_that, run};
use crate::support::{Connection, connect, dial, front};

/// A cluster, and a front that demands TLS of everybody.
struct Guarded {
    front: Apart,
    cluster: Cluster,
    directory: tempfile::TempDir,
}

fn at(directory: &Path, name: &str) -> String {
    directory.join(name).to_str().unwrap().to_owned()
}

impl Guarded {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [authority, own, passwords] =
            ["authority", "front", "passwords"].map(|name| at(directory.path(), name));
        run(&["cert", "init", "--authority", &authority, "--json"]).json();
        for who in [
            &["resp", "front", "--hosts", "front.example,127.0.0.1"][..],
            &["client", "ada"],
            &["server", "s"],
        ] {
            run(&[
                &["cert"],
                who,
                &[
                    "--authority",
                    &authority,
                    "--out",
                    &at(directory.path(), who[1]),
                    "--json",
                ],
            ]
            .concat())
            .json();
        }
        let cluster = Cluster::start(&[
            "--authority",
            &authority,
            "--coordinators",
            "1",
            "--servers",
            "3",
            "--poll",
            "never",
        ]);
        cluster
            .run_with(
                &[
                    "resp",
                    "password",
                    "bob",
                    "--passwords",
                    &passwords,
                    "--json",
                ],
                b"open sesame\r\n",
            )
            .json();
        let front = front(
            &cluster,
            &[
                "--certificate",
                &own,
                "--encrypt",
                "--passwords",
                &passwords,
            ],
        );
        Self {
            front,
            cluster,
            directory,
        }
    }

    /// Connects with the certificate in a directory, or without one.
    fn connect(
        &self,
        holder: Option<&Path>,
    ) -> Connection<StreamOwned<ClientConnection, TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots
            .add(
                CertificateDer::from_pem_file(self.directory.path().join("front/authority.pem"))
                    .unwrap(),
            )
            .unwrap();
        #[expect(deprecated, reason = "the tests have one provider")]
        let config = ClientConfig::builder().with_root_certificates(roots);
        let config = match holder.map(|holder| self.directory.path().join(holder)) {
            Some(holder) => {
                let chain =
                    vec![CertificateDer::from_pem_file(holder.join("certificate.pem")).unwrap()];
                config
                    .with_client_auth_cert(
                        chain,
                        PrivateKeyDer::from_pem_file(holder.join("key.pem")).unwrap(),
                    )
                    .unwrap()
            }
            None => config.with_no_client_auth(),
        };
        let tls =
            ClientConnection::new(Arc::new(config), "front.example".try_into().unwrap()).unwrap();
        Connection(BufReader::new(StreamOwned::new(
            tls,
            dial(&self.front.member.address),
        )))
    }
}

#[test]
fn no_redis_client_gets_in_without_a_certificate_or_a_password() {
    let guarded = Guarded::start();
    connect(&guarded.front.member.address).refuses("AUTH bob anything", "DENIED");
    for holder in [None, Some(Path::new("s"))] {
        let mut nobody = guarded.connect(holder);
        for command in [
            "GET a",
            "MULTI",
            "HELLO 3",
            "INFO",
            "SCRIPT FLUSH",
            "RESET; PING",
        ] {
            nobody.refuses(command, "NOAUTH");
        }
        nobody.send(b"*2\r\n$4\r\nAUTH\r\n$5000\r\n");
        assert!(nobody.receive().unwrap().1.contains("at most 4096 bytes"));
    }
    let [other, out] = ["other", "stranger"].map(|name| at(guarded.directory.path(), name));
    run(&["cert", "init", "--authority", &other, "--json"]).json();
    run(&[
        "cert",
        "client",
        "ada",
        "--authority",
        &other,
        "--out",
        &out,
        "--json",
    ])
    .json();
    let mut stranger = guarded.connect(Some(Path::new("stranger")));
    drop(std::io::Write::write_all(stranger.0.get_mut(), b"PING\r\n"));
    assert_eq!(stranger.receive(), None);
}

#[test]
fn a_password_is_stored_hashed_and_ends_without_a_restart() {
    let guarded = Guarded::start();
    let (mut bob, file) = (
        guarded.connect(None),
        at(guarded.directory.path(), "passwords"),
    );
    bob.refuses("AUTH bob wrong", "WRONGPASS");
    assert!(
        bob.call(&["AUTH", "open sesame"])
            .1
            .starts_with("WRONGPASS")
    );
    assert_eq!(
        bob.call(&["HELLO", "3", "AUTH", "bob", "open sesame"]).0,
        '%'
    );
    assert_eq!(bob.ask("SET a 1"), "+OK");
    bob.refuses("RESET; GET a", "NOAUTH");
    assert!(!std::fs::read_to_string(&file).unwrap().contains("sesame"));
    run(&[
        "resp",
        "password",
        "bob",
        "--passwords",
        &file,
        "--remove",
        "--json",
    ])
    .json();
    await_that("the password is gone", || {
        bob.call(&["AUTH", "bob", "open sesame"]).0 == '-'
    });
    let short = guarded.cluster.run_with(
        &["resp", "password", "bob", "--passwords", &file],
        b"short\n",
    );
    short.assert_failed(2, "8 to 1024 bytes");
    run(&["cert", "resp", "f", "--hosts", "member.ramkeep.internal"])
        .assert_failed(2, "outside ramkeep.internal");
}

#[test]
fn a_redis_client_has_the_rights_of_its_name_in_every_kind_of_command() {
    let guarded = Guarded::start();
    let (mut ada, mut bob) = (
        guarded.connect(Some(Path::new("ada"))),
        guarded.connect(None),
    );
    bob.call(&["AUTH", "bob", "open sesame"]);
    assert_eq!(
        ada.ask("SET a 0; SELECT 1; SET a 1; SELECT 0"),
        "+OK; +OK; +OK; +OK"
    );
    let cluster = &guarded.cluster;
    cluster.json(&["grant", "read,write", "--user", "ada", "--table", "db0"]);
    cluster.json(&["grant", "read", "--user", "bob", "--table", "db0"]);
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || {
        bob.ask("SET a 0").starts_with("-NOPERM User bob")
    });
    for command in [
        "DEL a",
        "INCR a",
        "RPUSH list x",
        "FLUSHDB",
        "MULTI; EXPIRE a 5; EXEC",
        "EVAL return(redis.pcall('DEL','a')) 0",
    ] {
        bob.refuses(command, "NOPERM");
    }
    let replies = bob.ask("GET a; EXISTS a; SET a 5; STRLEN a; GET a");
    assert!(
        replies.starts_with("0; :1; -NOPERM") && replies.ends_with("; :1; 0"),
        "{replies}"
    );
    for command in [
        "MOVE a 1",
        "COPY a b DB 2",
        "FLUSHALL",
        "EVAL redis.call('SELECT',1)return(redis.call('GET','a')) 0",
    ] {
        ada.refuses(command, "NOPERM");
    }
    assert_eq!(
        ada.ask(&format!("RPUSH list {0} {0}; SELECT 1", "x".repeat(3_000))),
        ":2; +OK"
    );
    for command in ["GET a", "KEYS *", "DBSIZE", "WATCH a"] {
        ada.refuses(command, "NOPERM");
    }
    cluster.json(&["user", "block", "bob"]);
    await_that("bob is blocked", || {
        bob.ask("GET a").ends_with("is blocked")
    });
    assert_eq!(bob.receive(), None);
    let again = guarded.connect(None).call(&["AUTH", "bob", "open sesame"]);
    assert!(again.1.starts_with("WRONGPASS"));
}

#[test]
fn a_redis_client_has_its_rights_on_a_table_that_has_replaced_its_database() {
    let guarded = Guarded::start();
    let (mut ada, cluster) = (guarded.connect(Some(Path::new("ada"))), &guarded.cluster);
    assert_eq!(ada.ask("SET a 1"), "+OK");
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || {
        ada.ask("GET a").starts_with("-NOPERM")
    });
    cluster.json(&["table", "drop", "db0"]);
    cluster.json(&["table", "create", "db0"]);
    cluster.json(&["grant", "read", "--user", "ada", "--table", "db0"]);
    await_that("the new right has begun", || ada.ask("GET a") == "nil");
}
