//! Snapshots in S3, with the feature `s3` and without it.

#[cfg(not(feature = "s3"))]
#[test]
fn a_build_without_s3_says_how_to_get_it() {
    let done = crate::harness::run(&["snapshot", "list", "s3://bucket/prefix"]);
    done.assert_failed(2, "--features s3");
}

#[cfg(feature = "s3")]
mod seaweed {
    use std::fs::{self, File};
    use std::io::{self, Write};
    use std::net::{TcpListener, TcpStream};
    use std::process::{Child, Command};

    use tempfile::TempDir;

    use crate::harness::{Cluster, CommandOutput, await_that, ramkeep};
    use crate::snapshots::support::{cluster, dump, fill, fill_sample};

    const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin"],
        "credentials": [{"accessKey": "key", "secretKey": "secret"}]}]}"#;
    const ROLES: [&str; 4] = ["master", "volume", "filer", "s3"];
    const LOCATION: &str = "s3://bucket/some prefix/ü";

    /// A SeaweedFS on loopback, with all its files in one directory.
    struct Weed {
        process: Child,
        /// The ports for HTTP and for gRPC of each of the [`ROLES`].
        ports: [[u16; 2]; 4],
        directory: TempDir,
    }

    impl Weed {
        fn start() -> Self {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("s3.json"), IDENTITIES).unwrap();
            let mut command = Command::new("weed");
            command.current_dir(&directory).env_clear();
            command.env("PATH", std::env::var_os("PATH").unwrap());
            command.env("HOME", directory.path()).env("TMPDIR", directory.path());
            let flags = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
                         -master.volumeSizeLimitMB=64 -volume.max=16 -volume.minFreeSpace=0 -s3 \
                         -s3.config=s3.json -s3.port.iceberg=0 -s3.localSocket=s3.sock \
                         -filer.localSocket=filer.sock";
            command.args(flags.split_whitespace());
            let listeners =
                ROLES.map(|_| [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()));
            let ports =
                listeners.map(|both| both.map(|listener| listener.local_addr().unwrap().port()));
            for (role, [http, grpc]) in ROLES.iter().zip(ports) {
                command.args([format!("-{role}.port={http}"), format!("-{role}.port.grpc={grpc}")]);
            }
            let log = File::create(directory.path().join("log")).unwrap();
            let process = command.stdout(log.try_clone().unwrap()).stderr(log).spawn();
            Self { process: process.expect("`weed` is in PATH"), ports, directory }
        }

        /// Waits until S3 is served, and makes the bucket: a folder of the filer.
        fn make_bucket(&self) {
            let [.., filer, s3] = self.ports.map(|[http, _]| ("127.0.0.1", http));
            await_that("S3 listens", || TcpStream::connect(s3).is_ok());
            let mut stream = TcpStream::connect(filer).unwrap();
            stream
                .write_all(b"POST /buckets/bucket/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
                .unwrap();
            let answer = io::read_to_string(stream).unwrap();
            assert!(answer.contains(" 201 "), "{answer}");
        }

        fn run(&self, cluster: &Cluster, secret: &str, line: &str) -> CommandOutput {
            let mut words = Vec::from_iter(line.split(' '));
            words.insert(1, LOCATION);
            let mut command = ramkeep();
            command.env_clear().args(["snapshot", "--json"]).args(words).envs([
                ("RAMKEEP_COORDINATORS", &*cluster.coordinators),
                ("AWS_ENDPOINT_URL", &format!("http://127.0.0.1:{}", self.ports[3][0])),
                ("AWS_ACCESS_KEY_ID", "key"),
                ("AWS_SECRET_ACCESS_KEY", secret),
            ]);
            CommandOutput(command.output().unwrap())
        }
    }

    impl Drop for Weed {
        fn drop(&mut self) {
            drop(self.process.kill());
            drop(self.process.wait());
            // No flag moves these sockets.
            for (role, [_, grpc]) in ROLES.iter().zip(self.ports) {
                drop(fs::remove_file(format!("/tmp/seaweedfs-{role}-grpc-{grpc}.sock")));
            }
            if std::thread::panicking() {
                let log = fs::read_to_string(self.directory.path().join("log"));
                eprintln!("{}", log.unwrap_or_default());
            }
        }
    }

    #[test]
    #[ignore = "needs `weed` of SeaweedFS in PATH"]
    fn snapshots_are_created_shared_pruned_verified_and_restored() {
        let weed = Weed::start();
        let source = cluster(2, 1);
        let target = cluster(1, 0);
        fill_sample(&source);
        // Otherwise the table would spread by itself between the snapshots, and the later ones would copy the moved half.
        source.create_spread_table("large");
        let table = fill(&source, "large", 200);
        let run = |cluster, line| weed.run(cluster, "secret", line);

        weed.make_bucket();
        let first = run(&source, "create --name first").json();
        assert_eq!(first["copied_bytes"], first["bytes"]);
        for line in ["create", "create --trust-lengths"] {
            table.write("more", line).unwrap();
            let later = run(&source, line).json();
            assert!(later["copied_bytes"].as_u64() < Some(5 << 20), "{later}");
        }
        let pruned = run(&source, "prune --keep 1").json();
        assert_eq!(pruned["removed"][0], first["id"]);
        let list = run(&source, "list").json();
        let verified = run(&source, "verify").json();
        assert_eq!(list["snapshots"][0]["state"], "complete");
        assert_eq!(list["bytes"], verified["bytes"]);
        run(&target, "restore").json();
        assert_eq!(dump(&target), dump(&source));

        weed.run(&source, "wrong", "create").assert_failed(2, "403");
    }
}
