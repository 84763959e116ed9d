//! Certificates as operators make, renew and check them.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

use ramkeep_rpc::tls::names;
use ramkeep_wire::Role;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, PKCS_ED25519};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Apart, CommandOutput, await_that};
use crate::support::shell_in;

const COORDINATOR: &str =
    "coordinator --new-cluster --replicas 0 --segment-size 2MiB --suspect-after 1m --data journal";

/// A directory in which shell lines run.
struct Office(TempDir);

impl Office {
    fn new(script: &str) -> Self {
        let office = Self(tempfile::tempdir().unwrap());
        office.must(script);
        office
    }

    fn shell(&self, script: &str) -> Command {
        shell_in(self.0.path(), &format!("umask 077; ramkeep() {{ \"$R\" \"$@\"; }}; {script}"))
    }

    fn run(&self, script: &str) -> CommandOutput {
        CommandOutput(self.shell(script).output().unwrap())
    }

    fn must(&self, script: &str) -> String {
        let done = self.run(script);
        assert_eq!(done.code(), 0, "{script}: {done:?}");
        done.stdout()
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    /// Starts a process with the certificate in `name`. It logs to `name.log`.
    fn start(&self, line: &str, name: &str) -> Apart {
        let log = File::create(self.0.path().join(format!("{name}.log"))).unwrap();
        let line = format!("exec $R {line} --json --listen 127.0.0.1:0 --certificate {name}");
        Apart::launch(&mut self.shell(&line), log.into())
    }

    fn start_server(&self, coordinator: &Apart, name: &str) -> Apart {
        let at = &coordinator.member.address;
        let flags = "--poll never --memory 64MiB --data frames";
        self.start(&format!("server {flags} --coordinators {at}"), name)
    }

    fn await_log(&self, name: &str, words: &str) {
        await_that(words, || self.read(&format!("{name}.log")).contains(words));
    }

    fn status(&self, coordinator: &Apart, flags: &str) -> CommandOutput {
        let at = &coordinator.member.address;
        self.run(&format!("ramkeep status --coordinators {at} {flags}"))
    }

    /// Replaces the key and the certificate in `directory` as another tool might: the key is PKCS #8
    /// of version 2, and the certificate has no key identifiers.
    fn sign(&self, key_file: &str, names: Vec<String>, life: Duration, directory: &str) {
        let signing = KeyPair::from_pem(&self.read(&format!("authority/{key_file}"))).unwrap();
        let tail = signing.public_key_raw().iter().rev().take(8);
        let tail: String = tail.map(|byte| format!("{byte:02x}")).collect();
        let mut issuer = CertificateParams::default();
        issuer.distinguished_name.push(DnType::CommonName, format!("Ramkeep authority {tail}"));
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = CertificateParams::new(names).unwrap();
        params.not_after = (SystemTime::now() + life).into();
        let certificate = params.signed_by(&key, &Issuer::new(issuer, signing));
        let directory = self.0.path().join(directory);
        fs::write(directory.join("key.pem"), key.serialize_pem()).unwrap();
        fs::write(directory.join("certificate.pem"), certificate.unwrap().pem()).unwrap();
    }
}

const YEAR: Duration = Duration::from_hours(365 * 24);
const CLUSTER: &str = "ramkeep cert init; ramkeep cert coordinator c1; ramkeep cert operator bob";

fn verify(authority: &str, holder: &str) -> String {
    format!(
        "openssl pkey -noout -in {holder}/key.pem
        openssl verify -x509_strict -check_ss_sig -CAfile {holder}/{authority} {holder}/certificate.pem"
    )
}

#[test]
fn openssl_reads_our_keys_and_accepts_our_certificates() {
    let office = Office::new("ramkeep cert init; ramkeep cert server s1; ramkeep cert client al");
    office.must("for key in authority/*key.pem; do openssl pkey -noout -in $key; done");
    office.must(&verify("authority.pem", "s1"));
    office.must(&verify("clients.pem", "al"));
}

#[test]
#[ignore = "long"]
fn an_authority_from_openssl_signs_for_a_cluster() {
    let page = include_str!("../../../docs/deployment.md");
    let documented = page.lines().filter_map(|line| line.strip_prefix("$ "));
    let with_key = |making: &str| {
        format!(
            "mkdir authority; cd authority; openssl {making} >key.pem
            openssl req -x509 -key key.pem -days 9 -subj /DC=org/DC=example/C=CH/O=A+OU=B/CN=ours \
                -addext keyUsage=critical,keyCertSign >authority.pem"
        )
    };
    for script in [
        documented.collect::<Vec<_>>().join("\n"),
        with_key("genrsa -traditional 2048"),
        with_key("ecparam -genkey -name prime256v1"),
        with_key("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384"),
    ] {
        let office = Office::new(&script);
        office.must("ramkeep cert coordinator c1; ramkeep cert client al");
        office.must(&verify("authority.pem", "c1"));
        office.must(&verify("authority.pem", "al"));
        let coordinator = office.start(COORDINATOR, "c1");
        let status = office.status(&coordinator, "--encrypt --certificate al");
        assert_eq!(status.code(), 0, "{status:?}");
        let warns = status.stdout().contains("authority.pem expires within 30");
        assert_eq!(warns, script.contains("-days 9"), "{status:?}");
    }
}

/// The entry of `status --json` for this holder's certificate.
fn certificate(status: &CommandOutput, holder: &str) -> Option<Value> {
    let all = status.json()["certificates"].as_array()?.clone();
    all.into_iter().find(|certificate| certificate["holder"] == holder)
}

#[test]
fn the_documented_renewal_keeps_the_key_and_needs_no_restart() {
    let page = include_str!("../../../docs/operating.md");
    let (_, section) = page.split_once("### Renew a certificate").unwrap();
    let renewal = section.split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap();
    let office = Office::new(&format!("{CLUSTER}; ramkeep cert server s1"));
    office.sign("key.pem", names(Role::Server, "s1"), YEAR / 50, "s1");
    let public = || KeyPair::from_pem(&office.read("s1/key.pem")).unwrap().public_key_pem();
    let before = public();
    let coordinator = office.start(COORDINATOR, "c1");
    let _server = office.start_server(&coordinator, "s1");
    let warns = || {
        let mut found = None;
        await_that("status sees the certificate", || {
            let status = office.status(&coordinator, "--json --certificate bob");
            found = certificate(&status, "server s1");
            found.is_some()
        });
        found.unwrap()["warning"].is_string()
    };
    assert!(warns());
    await_that("the server reports it to one without a certificate", || {
        let status = office.status(&coordinator, "");
        status.stdout().contains("server s1 expires within")
    });
    office.must(renewal);
    assert!(!warns());
    assert_eq!(public(), before);
    office.must(&verify("authority.pem", "s1"));
    assert_eq!(office.must("ls -A s1").lines().count(), 4);
}

#[test]
fn a_renewed_certificate_is_used_by_the_first_new_connection() {
    let office = Office::new(CLUSTER);
    let coordinator = office.start(COORDINATOR, "c1");
    let at = &coordinator.member.address;
    for _ in 0..3 {
        // A copy may keep the time at which the old file was written.
        let shown = office.must(&format!(
            "cp -p c1/certificate.pem old; ramkeep cert coordinator c1; touch -r old c1/*
            openssl s_client -connect {at} -cert bob/certificate.pem -key bob/key.pem </dev/null || :"
        ));
        assert!(shown.contains(&office.read("c1/certificate.pem")), "{shown}");
    }
}

#[test]
fn a_renewal_changes_the_authority_once_both_are_listed() {
    let office = Office::new(
        "ramkeep cert init --authority old; ramkeep cert server s1 --authority old; ramkeep cert init
        cp authority/authority.pem s1/new.pem
        cat old/authority.pem s1/new.pem >authority/authority.pem
        ramkeep cert server s1",
    );
    office.must(&verify("new.pem", "s1"));
}

#[test]
fn a_failed_try_leaves_nothing_behind_and_changes_no_key() {
    let office = Office::new(&format!(
        "{CLUSTER}; ramkeep cert init --authority other
        cp -r authority mixed; cp other/key.pem mixed"
    ));
    let all = || office.must("find . | sort; find . -type f | sort | xargs cksum");
    let before = all();
    for (line, words) in [
        ("init", "never replaced"),
        ("server new c1", "no certificate of server c1"),
        ("client authority", "no certificate of client authority"),
        ("operator new bob --authority other", "another authority"),
        ("operator bob --authority mixed", "belongs to the authority's key"),
        ("server new --out no/where", "no/where"),
    ] {
        office.run(&format!("ramkeep cert {line}")).assert_failed(5, words);
        assert_eq!(all(), before, "{line}");
    }
    for line in ["operator bob", "server new", "init --authority new"] {
        let full = format!("trap '' XFSZ; ulimit -f 0; ramkeep cert {line}");
        office.run(&full).assert_failed(5, "too large");
        assert_eq!(all(), before, "{line}");
    }
}

#[test]
#[ignore = "long"]
fn the_log_and_status_warn_before_a_certificate_expires_and_after_it() {
    let office = Office::new(&format!(
        "{CLUSTER}; ramkeep cert server s1 --days 29; ramkeep cert operator eve --days 2"
    ));
    let coordinator = office.start(COORDINATOR, "c1");
    let _server = office.start_server(&coordinator, "s1");
    let status = |flags| office.status(&coordinator, flags).stdout();
    let soon = "server s1 expires within 30 days";
    office.await_log("s1", soon);
    await_that(soon, || status("--certificate bob").contains(soon));
    assert!(!status("--certificate bob").contains("operator bob"));
    assert!(status("--certificate eve").contains("operator eve expires"));
    let metric = "ramkeep_certificate_expiry_timestamp_seconds{holder=\"operator bob\"}";
    assert!(status("--certificate bob --prometheus").contains(metric));

    let life = Duration::from_secs(8);
    office.sign("key.pem", names(Role::Server, "s1"), life, "s1");
    let over = "server s1 expired at";
    office.await_log("s1", over);
    await_that(over, || status("--certificate bob").contains(over));
    assert_eq!(office.read("s1.log").matches(over).count(), 1);
}

#[test]
#[ignore = "long"]
fn a_wrong_name_is_not_blamed_on_the_authority() {
    let office = Office::new(&format!("{CLUSTER}; ramkeep cert client odd"));
    let coordinator_names = names(Role::Coordinator, "c1");
    let refused = |holder: &str, logged: &str, told: &str| {
        office.must("rm -rf journal");
        let coordinator = office.start(COORDINATOR, "c1");
        let flags = format!("--encrypt --deadline 1s --certificate {holder}");
        await_that(told, || {
            let said = office.status(&coordinator, &flags).stderr();
            assert!(!said.contains("Unknown"), "{said}");
            said.contains(told)
        });
        office.await_log("c1", logged);
        assert!(!office.read("c1.log").contains("Unknown"));
    };
    let no_role = "names no role";
    let not_given = "a name that its authority may not give";
    for (key_file, names, words) in [
        ("clients-key.pem", vec!["odd.example".to_owned()], no_role),
        ("clients-key.pem", names(Role::Operator, "odd"), not_given),
        ("key.pem", names(Role::Client, "odd"), not_given),
    ] {
        office.sign(key_file, names, YEAR, "odd");
        refused("odd", words, words);
    }
    office.sign("clients-key.pem", coordinator_names.clone(), YEAR, "c1");
    refused("bob", not_given, not_given);
    office.sign("clients-key.pem", coordinator_names[..1].to_vec(), YEAR, "c1");
    refused("bob", "lacks the name", "has the wrong name");
}
