//! A limit that Redis lacks undoes its whole `MULTI`.

use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_resp::core::{AtomicJob, Step, User};
use ramkeep_resp::protocol::Reply;

use super::host::run;
use super::stage::Stage;

/// The job of a `MULTI` with these commands.
fn multi(commands: &str) -> AtomicJob {
    let step = |command: &str| {
        Step::of(command.split(' ').map(|word| word.to_owned().into()).collect()).unwrap()
    };
    AtomicJob { db: 0, steps: commands.split("; ").map(step).collect(), watched: Vec::new() }
}

#[test]
pub(crate) fn a_limit_undoes_its_multi_and_no_other_job() {
    let stage = Stage::with("RPUSH #", 3);
    let name = "a".repeat(65_537);
    let huge = "a".repeat((16 << 20) + 1);
    let text = &name[..10_000];
    stage.ask(&format!("SET text {text}"));
    stage.ask(&format!("SADD set {text}"));
    for (command, limit) in [
        (format!("RPUSH {name} a"), "a key has at most 65535 bytes"),
        (format!("SET s {huge}"), "maximum allowed size (16777216 bytes)"),
        ("SETRANGE s 20000000 a".to_owned(), "maximum allowed size"),
        ("SETBIT s 4000000000 1".to_owned(), "maximum allowed size"),
        ("BITFIELD s SET u8 4000000000 1".to_owned(), "maximum allowed size"),
        (format!("RPUSH l {huge}"), "an element of a list or a hash has at most 16777216"),
        (format!("HSET h f {huge}"), "an element of a list or a hash"),
        (format!("XADD x * {huge} v"), "maximum allowed size"),
        (format!("SADD e {huge}"), "a member, or the name of a field"),
        (format!("XGROUP CREATE x {huge} 0 MKSTREAM"), "a member, or the name of a field"),
        (format!("PUBLISH {name} a"), "the name of a channel has at most 65536"),
        ("LCS text text".to_owned(), "the lengths for LCS"),
        ("SRANDMEMBER set -9000000".to_owned(), "such a reply has at most 67108864"),
        (format!("SSCAN set 0 MATCH *{}b", &text[..5_000]), "a pattern may take"),
    ] {
        let jobs = ["SADD n a", &format!("LPOP k; {command}; LPOP k"), "SREM n a"].map(multi);
        let results = run(stage.front.run(&User::Trusted, &jobs));
        let error = results[1].as_ref().map(drop).unwrap_err().text();
        assert!(error.contains(limit) && error.ends_with("nothing was changed"), "{error}");
        assert_eq!(results[0], Ok(Some((vec![Reply::Integer(1)], 0))));
        assert_eq!(results[2], Ok(Some((vec![Reply::Integer(1)], 0))));
        assert_eq!(stage.ask("LLEN k"), Reply::Integer(3), "{limit}");
    }
}

#[test]
fn a_limit_that_redis_has_too_is_an_ordinary_error() {
    let stage = Stage::with("RPUSH #", 3);
    let job = multi("LPOP k; SETRANGE s 600000000 a; SETBIT s 5000000000 1");
    let (replies, _) = run(stage.front.run(&User::Trusted, &[job])).remove(0).unwrap().unwrap();
    assert!(matches!(replies[..], [Reply::Bulk(_), Reply::Error(_), Reply::Error(_)]));
    assert_eq!(stage.ask("LLEN k"), Reply::Integer(2));
}

#[test]
fn neither_a_command_nor_a_load_stores_a_long_member_before_the_upgrade() {
    let stage = Stage::with("SADD #", 3);
    let job = "j".repeat(70_000);
    stage.ask(&format!("SADD k {job}"));
    let lines = run(stage.export());
    stage.ask("DEL k");
    stage.ask(&format!("RPUSH waiting {job}"));
    stage.cluster.is_before_upgrade.set(true);

    let reserve = multi(&format!("LPOP waiting; ZADD reserved 1 {job}"));
    let refused = run(stage.front.run(&User::Trusted, &[reserve])).remove(0).unwrap_err();
    assert!(refused.text().contains("65536 bytes until you run `ramkeep upgrade finish`"));
    assert!(matches!(run(stage.load(&lines)), Err(Error::NeedsUpgrade { .. })));
    assert_eq!(stage.ask("EXISTS waiting reserved k"), Reply::Integer(1));

    stage.cluster.is_before_upgrade.set(false);
    assert_eq!(run(stage.load(&lines)), Ok(true));
    assert_eq!(stage.ask(&format!("SISMEMBER k {job}")), Reply::Integer(1));
}

#[test]
fn a_write_frees_only_a_few_expired_fields_with_long_names() {
    let stage = Stage::with("HSET # v", 1);
    for field in 0..12 {
        stage.ask(&format!("HSETEX k EX 10 FIELDS 1 {field}{} v", "f".repeat(1 << 20)));
    }
    stage.wait(Duration::from_secs(20));
    let mut counts = vec![stage.objects().len()];
    for _ in 0..12 {
        stage.ask("HSET k short v");
        counts.push(stage.objects().len());
    }
    assert!(counts[1] < counts[0] && counts[1] > counts[0] / 2, "{counts:?}");
    assert_eq!(stage.ask("HLEN k"), Reply::Integer(2));
    assert_eq!(stage.ask("OBJECT ENCODING k"), "listpack".into());
}
