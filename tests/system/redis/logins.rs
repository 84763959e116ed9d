//! Who gets in: TLS, certificates, passwords and rights.

use std::io::{BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::support::{Connection, ENDLESS, connect, dial, encode, front};
use crate::harness::{Apart, Cluster, await_that, run, spawn};

/// The identifier of that algorithm in DER.
const ED25519: &[u8] = &[6, 3, 0x2b, 0x65, 0x70];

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
                &["--authority", &authority, "--out", &at(directory.path(), who[1]), "--json"],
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
                &["resp", "password", "bob", "--passwords", &passwords, "--json"],
                b"open sesame\r\n",
            )
            .json();
        let front =
            front(&cluster, &["--certificate", &own, "--encrypt", "--passwords", &passwords]);
        Self { front, cluster, directory }
    }

    /// Connects with the certificate in a directory, or without one. The handshake begins with the
    /// first command, which must come within the front's login timeout.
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
        Connection(BufReader::new(StreamOwned::new(tls, dial(&self.front.member.address))))
    }
}

#[test]
fn no_redis_client_gets_in_without_a_certificate_or_a_password() {
    let guarded = Guarded::start();
    connect(&guarded.front.member.address).refuses("AUTH bob anything", "DENIED");
    for holder in [None, Some(Path::new("s"))] {
        let mut nobody = guarded.connect(holder);
        for command in ["GET a", "MULTI", "HELLO 3", "INFO", "SCRIPT FLUSH", "RESET; PING"] {
            nobody.refuses(command, "NOAUTH");
        }
        nobody.send(b"*2\r\n$4\r\nAUTH\r\n$5000\r\n");
        assert!(nobody.receive().unwrap().1.contains("at most 4096 bytes"));
    }
    let [other, out] = ["other", "stranger"].map(|name| at(guarded.directory.path(), name));
    run(&["cert", "init", "--authority", &other, "--json"]).json();
    run(&["cert", "client", "ada", "--authority", &other, "--out", &out, "--json"]).json();
    let mut stranger = guarded.connect(Some(Path::new("stranger")));
    drop(std::io::Write::write_all(stranger.0.get_mut(), b"PING\r\n"));
    assert_eq!(stranger.receive(), None);
}

#[test]
#[ignore = "long"]
fn a_front_refuses_tls_1_2() {
    let guarded = Guarded::start();
    #[expect(deprecated, reason = "the tests have one provider")]
    let config = ClientConfig::builder_with_protocol_versions(&[&rustls::version::TLS12]);
    let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let name = "front.example".try_into().unwrap();
    let mut tls = ClientConnection::new(Arc::new(config), name).unwrap();
    let error = tls.complete_io(&mut dial(&guarded.front.member.address)).unwrap_err();
    let refusal = rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion);
    assert_eq!(error.downcast::<rustls::Error>().unwrap(), refusal);
}

#[test]
#[ignore = "long"]
fn a_password_is_stored_hashed_and_ends_without_a_restart() {
    let guarded = Guarded::start();
    let file = at(guarded.directory.path(), "passwords");
    // On a busy machine, several slow hashes outlast the time that one connection has to log in.
    let is_wrong = |login: &[&str]| guarded.connect(None).call(login).1.starts_with("WRONGPASS");
    assert!(is_wrong(&["AUTH", "bob", "wrong"]));
    assert!(is_wrong(&["AUTH", "open sesame"]));
    let mut bob = guarded.connect(None);
    assert_eq!(bob.call(&["HELLO", "3", "AUTH", "bob", "open sesame"]).0, '%');
    assert_eq!(bob.ask("SET a 1"), "+OK");
    bob.refuses("RESET; GET a", "NOAUTH");
    assert!(!std::fs::read_to_string(&file).unwrap().contains("sesame"));
    run(&["resp", "password", "bob", "--passwords", &file, "--remove", "--json"]).json();
    await_that("the password is gone", || is_wrong(&["AUTH", "bob", "open sesame"]));
    let short =
        guarded.cluster.run_with(&["resp", "password", "bob", "--passwords", &file], b"short\n");
    short.assert_failed(2, "8 to 1024 bytes");
    run(&["cert", "resp", "f", "--hosts", "member.ramkeep.internal"])
        .assert_failed(2, "outside ramkeep.internal");
}

#[test]
#[ignore = "long"]
fn a_redis_client_has_the_rights_of_its_name_in_every_kind_of_command() {
    let guarded = Guarded::start();
    let mut bob = guarded.connect(None);
    bob.call(&["AUTH", "bob", "open sesame"]);
    let mut ada = guarded.connect(Some(Path::new("ada")));
    assert_eq!(ada.ask("SET a 0; SELECT 1; SET a 1; SELECT 0"), "+OK; +OK; +OK; +OK");
    let cluster = &guarded.cluster;
    cluster.json(&["grant", "read,write", "--user", "ada", "--table", "db0"]);
    cluster.json(&["grant", "read", "--user", "bob", "--table", "db0"]);
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || bob.ask("SET a 0").starts_with("-NOPERM User bob"));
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
    assert!(replies.starts_with("0; :1; -NOPERM") && replies.ends_with("; :1; 0"), "{replies}");
    for command in [
        "MOVE a 1",
        "COPY a b DB 2",
        "FLUSHALL",
        "EVAL redis.call('SELECT',1)return(redis.call('GET','a')) 0",
    ] {
        ada.refuses(command, "NOPERM");
    }
    assert_eq!(ada.ask(&format!("RPUSH list {0} {0}; SELECT 1", "x".repeat(3_000))), ":2; +OK");
    for command in ["GET a", "KEYS *", "DBSIZE", "WATCH a"] {
        ada.refuses(command, "NOPERM");
    }
    cluster.json(&["user", "block", "bob"]);
    await_that("bob is blocked", || bob.ask("GET a").ends_with("is blocked"));
    assert_eq!(bob.receive(), None);
    let again = guarded.connect(None).call(&["AUTH", "bob", "open sesame"]);
    assert!(again.1.starts_with("WRONGPASS"));
}

#[test]
#[ignore = "slow"]
fn a_redis_client_that_may_not_write_holds_no_key() {
    let guarded = Guarded::start();
    let mut bob = guarded.connect(None);
    bob.call(&["AUTH", "bob", "open sesame"]);
    let mut ada = guarded.connect(Some(Path::new("ada")));
    ada.ask("RPUSH list a");
    let cluster = &guarded.cluster;
    cluster.json(&["grant", "read,write", "--user", "ada", "--table", "db0"]);
    cluster.json(&["grant", "read", "--user", "bob", "--table", "db0"]);
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || bob.ask("SET a 0").starts_with("-NOPERM"));
    let check = "local may = redis.acl_check_cmd \
        return {may('GET', 'a'), may('PING'), may('SET', 'a', 1), may('FLUSHDB'), may('PUBLISH', 'a', 1)}";
    assert_eq!(bob.eval(check), "[:1 :1 nil nil nil]");
    let scripts = ENDLESS.repeat(40);
    bob.refuses(&format!("MULTI; SET list 1; {scripts}EXEC"), "NOPERM");

    bob.ask(&format!("MULTI; {scripts}LLEN list"));
    bob.send(&encode(&["EXEC"]));
    assert_eq!(ada.ask("RPUSH list b"), ":2");
    assert_eq!(ada.ask("RPUSH list c"), ":3");
    let socket = &bob.0.get_ref().sock;
    socket.set_nonblocking(true).unwrap();
    let answered = socket.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(answered, Err(ErrorKind::WouldBlock));
}

#[test]
#[ignore = "slow"]
fn a_redis_client_has_its_rights_on_a_table_that_has_replaced_its_database() {
    let guarded = Guarded::start();
    let mut ada = guarded.connect(Some(Path::new("ada")));
    let cluster = &guarded.cluster;
    assert_eq!(ada.ask("SET a 1"), "+OK");
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || ada.ask("GET a").starts_with("-NOPERM"));
    cluster.json(&["table", "drop", "db0"]);
    cluster.json(&["table", "create", "db0"]);
    cluster.json(&["grant", "read", "--user", "ada", "--table", "db0"]);
    await_that("the new right has begun", || ada.ask("GET a") == "nil");
}

/// Writes a file again as Windows does, with a comment in front or without.
fn save_as_on_windows(file: &Path, comment: &str, as_utf16: bool) {
    let text = std::fs::read_to_string(file).unwrap();
    let text = format!("\u{feff}{comment}{text}").replace('\n', "\r\n");
    let bytes = match as_utf16 {
        true => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        false => text.into_bytes(),
    };
    std::fs::write(file, bytes).unwrap();
}

#[test]
#[ignore = "slow"]
fn passwords_and_certificates_may_be_saved_on_windows_and_comments_stay() {
    let guarded = Guarded::start();
    let folder = guarded.directory.path();
    let file = at(folder, "passwords");
    let bob = std::fs::read_to_string(&file).unwrap();
    let bob = format!("{} # billing\n", bob.trim_end());
    std::fs::write(&file, &bob).unwrap();
    save_as_on_windows(file.as_ref(), "# Who may log in\n\n", true);
    let set = ["resp", "password", "eve", "--passwords", &file, "--json"];
    let secret = "\u{feff}gëheim und lang\r\n".encode_utf16();
    let secret = Vec::from_iter(secret.flat_map(u16::to_le_bytes));
    guarded.cluster.run_with(&set, &secret).json();
    let text = std::fs::read_to_string(&file).unwrap();
    let kept = format!("# Who may log in\n\n{bob}eve:");
    assert!(text.starts_with(&kept), "{text}");
    let mut client = guarded.connect(None);
    await_that("eve logs in", || client.call(&["AUTH", "eve", "gëheim und lang"]).1 == "OK");
    assert_eq!(client.call(&["AUTH", "bob", "open sesame"]).1, "OK");

    let ada = at(folder, "ada");
    for (name, as_utf16) in [
        ("ada/key.pem", false),
        ("ada/certificate.pem", true),
        ("ada/authority.pem", false),
        ("authority/clients.pem", false),
        ("authority/clients-key.pem", true),
    ] {
        save_as_on_windows(&folder.join(name), "", as_utf16);
    }
    let list = ["table", "list", "--encrypt", "--certificate", &ada];
    guarded.cluster.json(&list);
    let authority = at(folder, "authority");
    let renew = ["cert", "client", "ada", "--authority", &authority];
    let renewed = guarded.cluster.json(&[&renew[..], &["--out", &ada]].concat());
    assert_eq!(renewed["renewed"], true);
}

#[test]
#[ignore = "long"]
fn a_client_that_knows_only_p256_gets_in_with_its_certificate() {
    let guarded = Guarded::start();
    // It offers nothing else for signatures and for the exchange of keys.
    let mut command = std::process::Command::new("openssl");
    command.args(["s_client", "-quiet", "-verify_return_error"]);
    command.args(["-sigalgs", "ECDSA+SHA256", "-groups", "P-256"]);
    command.args(["-CAfile", "authority.pem", "-cert", "certificate.pem"]);
    command.args(["-key", "key.pem", "-connect", &guarded.front.member.address]);
    command.current_dir(guarded.directory.path().join("ada"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = spawn(&mut command);
    let mut input = client.stdin.take().unwrap();
    input.write_all(b"PING\r\nQUIT\r\n").unwrap();
    let replies = client.wait_with_output().unwrap().stdout;
    assert_eq!(replies, b"+PONG\r\n+OK\r\n");
    for file in ["front/certificate.pem", "front/authority.pem"] {
        let certificate = CertificateDer::from_pem_file(guarded.directory.path().join(file));
        let has_ed25519 = certificate.unwrap().windows(5).any(|window| window == ED25519);
        assert!(!has_ed25519, "{file}");
    }
}

#[test]
#[ignore = "long"]
fn a_front_with_an_ed25519_key_is_renewed_with_a_warning_and_serves() {
    let guarded = Guarded::start();
    let [authority, own] = ["authority", "front"].map(|name| at(guarded.directory.path(), name));
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    std::fs::write(format!("{own}/key.pem"), key.serialize_pem()).unwrap();
    let renew = ["cert", "resp", "front", "--hosts", "front.example"];
    let done = run(&[&renew[..], &["--authority", &authority, "--out", &own]].concat());
    assert!(done.stderr().contains("Ed25519"), "{done:?}");
    let mut ada = guarded.connect(Some(Path::new("ada")));
    assert_eq!(ada.ask("PING"), "+PONG");
    let shown = &ada.0.get_ref().conn.peer_certificates().unwrap()[0];
    assert!(shown.windows(5).any(|window| window == ED25519));
}

#[test]
#[ignore = "slow"]
fn channels_have_the_rights_of_their_table_and_a_revocation_reaches_those_who_wait() {
    let guarded = Guarded::start();
    let cluster = &guarded.cluster;
    let [mut listener, mut worker, mut bob] = [(); 3].map(|()| {
        let mut bob = guarded.connect(None);
        bob.call(&["AUTH", "bob", "open sesame"]);
        bob
    });
    let mut ada = guarded.connect(Some(Path::new("ada")));
    assert_eq!(listener.ask("SET a 1; SUBSCRIBE news"), "+OK; [subscribe news :1]");
    worker.begin("BLPOP jobs 0");
    cluster.json(&["grant", "read,write", "--user", "ada", "--table", "db0"]);
    cluster.json(&["grant", "write", "--user", "ada", "--table", "resp-channels"]);
    cluster.json(&["revoke", "all", "--everyone", "--all-tables"]);
    await_that("the right has ended", || bob.ask("GET a").starts_with("-NOPERM"));
    for command in [
        "SUBSCRIBE news",
        "PUBLISH news x",
        "PUBSUB CHANNELS",
        "EVAL redis.call('PUBLISH','a','b') 0",
    ] {
        bob.refuses(command, "NOPERM");
    }
    ada.refuses("PSUBSCRIBE *", "NOPERM");
    assert_eq!(ada.ask("PUBLISH news secret; RPUSH jobs secret"), ":1; :1");
    assert_eq!(listener.reply(), "closed");
    assert!(worker.reply().starts_with("-NOPERM"));
    assert_eq!(ada.ask("LLEN jobs"), ":1");
}

#[test]
#[ignore = "slow"]
fn commands_over_tls_run_although_their_client_closes_at_once() {
    let guarded = Guarded::start();
    let commands = "MULTI\nINCR n\nEXEC\n".repeat(10);
    for _ in 0..5 {
        guarded.connect(Some(Path::new("ada"))).send(commands.as_bytes());
    }
    guarded.connect(None).send(format!("{commands}AUTH bob 'open sesame'\n{commands}").as_bytes());
    let mut ada = guarded.connect(Some(Path::new("ada")));
    await_that("the connections have ended", || ada.ask("INFO").contains("connected_clients:1\\r"));
    assert_eq!(ada.ask("GET n"), "60");
}

#[test]
#[ignore = "long"]
fn with_plaintext_allowed_a_password_is_still_needed() {
    let guarded = Guarded::start();
    let [own, passwords] = ["front", "passwords"].map(|name| at(guarded.directory.path(), name));
    guarded.cluster.run(&["resp", "--allow-plaintext"]).assert_failed(2, "needs --passwords");
    let flags =
        ["--certificate", &own, "--encrypt", "--passwords", &passwords, "--allow-plaintext"];
    let open = front(&guarded.cluster, &flags);
    let mut redis = connect(&open.member.address);
    redis.refuses("GET a", "NOAUTH");
    redis.refuses("AUTH bob wrong", "WRONGPASS");
    assert_eq!(redis.call(&["AUTH", "bob", "open sesame"]).to_string(), "+OK");
    assert_eq!(redis.ask("SET a 1"), "+OK");
    redis.refuses("RESET; GET a", "NOAUTH");
}
