//! Replays `docs/deployment.md` in network namespaces.

use std::path::Path;
use std::process::Command;

const PAGE: &str = include_str!("../../../docs/deployment.md");
/// The shell that the page opens. All processes end with it.
const UNSHARE: &str = "unshare --map-root-user --net --mount --pid --fork --mount-proc";
/// The page's command that disconnects a machine.
const PULL_CABLE: &str = "ip link set cable1 down";
/// Saves what `status` says just before the cable is pulled. The JSON form has the stable names of the warnings.
const SAVE_STATUS: &str =
    "ramkeep status --certificate bob --wait-whole --deadline 1m --json >status.txt 2>&1
ramkeep status --certificate bob >>status.txt 2>&1";

#[test]
#[ignore = "needs iproute2 and the right to make namespaces"]
fn the_commands_of_the_deployment_page_work() {
    assert!(PAGE.contains(UNSHARE));
    let directory = tempfile::tempdir().unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_ramkeep")).parent().unwrap();
    let path = format!("{}:{}:/usr/sbin", binaries.display(), std::env::var("PATH").unwrap());
    let run = |script: &str| {
        Command::new("timeout")
            .args(["--signal=KILL", "120"])
            .args(UNSHARE.split(' '))
            .args(["--kill-child", "bash", "-exc", script])
            .env("PATH", &path)
            .current_dir(&directory)
            .output()
            .unwrap()
    };

    let blocks = PAGE.split("```").filter_map(|b| b.strip_prefix("sh\n"));
    let script: String = blocks.collect();
    let (before_cut, after_cut) = script.split_once(PULL_CABLE).unwrap();
    let script = format!("{before_cut}{SAVE_STATUS}\n{PULL_CABLE}{after_cut}");
    let ran = run(&script);
    let stdout = String::from_utf8_lossy(&ran.stdout);
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{stderr}");
    // Without `--domain`, the namespaces count as one machine, which the cluster could not lose.
    let status = std::fs::read_to_string(directory.path().join("status.txt")).unwrap();
    for warning in ["too_small", "too small", "--domain"] {
        assert!(!status.contains(warning), "{warning}: {status}");
    }
    for domain in ["machine1", "machine2", "machine3"] {
        assert!(status.contains(domain), "{domain}: {status}");
    }
    let refused = run("grep 'was refused' *.log").stdout;
    assert_eq!(String::from_utf8_lossy(&refused), "");
    for (_, expected) in script.lines().filter_map(|l| l.split_once("# prints: ")) {
        assert!(stdout.contains(expected), "{expected}: {stdout}{stderr}");
    }
}
