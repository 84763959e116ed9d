//! `ramkeep resp copy`.

use serde_json::Value;

use crate::harness::{await_that, run};
use crate::support::{cluster, connect, objects, redis};

#[test]
#[ignore = "needs redis-server"]
fn a_redis_is_copied_whole_and_what_cannot_be_is_named() {
    let ((cluster, address), (_redis, source)) =
        (cluster(), redis(&["--requirepass", "p@ss word"]));
    let (mut ours, mut theirs) = (connect(&address), connect(&source));
    theirs.call(&["AUTH", "p@ss word"]);
    theirs.eval(
        "for at = 1, 1000 do
            redis.call('SET', 'string' .. at, '\\255' .. at)
            for _, key in ipairs(at <= 3 and {'small', 'large'} or {'large'}) do
                redis.call('RPUSH', key .. 'list', at) redis.call('SADD', key .. 'set', at)
                redis.call('HSET', key .. 'hash', at, at) redis.call('ZADD', key .. 'zset', at / 4, at)
            end
        end
        redis.call('SET', 'huge', string.rep('x', 2e6)) redis.call('RPUSH', 'hugelist', 'a', string.rep('x', 2e6))",
    );
    theirs.ask("XADD stream * a b; EXPIRE string1 1000; EXPIRE largeset 1000; SELECT 5; SET other 5; SELECT 0");
    ours.ask("SET string2 mine; SET smalllist mine");
    let url = format!("redis://:p%40ss%20word@{source}");
    let done = cluster.run(&["resp", "copy", &url, "--json"]);
    let report: Value = serde_json::from_str(&done.stdout()).unwrap();
    assert_eq!(
        [&report["copied"], &report["kept"], &report["failed"]],
        [1_007, 2, 3],
        "{done:?}"
    );
    assert!(
        done.code() == 5
            && ["key huge ", "key hugelist ", "no type stream"]
                .iter()
                .all(|words| done.stderr().contains(words)),
        "{done:?}"
    );
    assert_eq!(
        ours.ask("MGET string2 smalllist; KEYS ramkeep*; EXISTS hugelist"),
        "[mine mine]; []; :0"
    );

    theirs.ask("DEL huge hugelist stream; RPOP largelist");
    assert_eq!(
        cluster.json(&["resp", "copy", &format!("{url}/0"), "--replace"])["copied"],
        1_008
    );
    for size in ["small", "large"] {
        let all = format!(
            "LRANGE {size}list 0 -1; SORT {size}set; HLEN {size}hash; HGET {size}hash 3; ZRANGE {size}zset 0 -1 WITHSCORES"
        );
        assert_eq!(ours.ask(&all), theirs.ask(&all));
    }
    let all = "DBSIZE; MGET string2 string1000; TTL largehash; TTL string2; PERSIST string1; PERSIST largeset; SELECT 5; GET other";
    assert_eq!(ours.ask(all), theirs.ask(all));
    ours.ask("FLUSHALL");
    await_that("nothing is left of the copies", || {
        objects(&cluster, "db0") == 0
    });

    cluster
        .run(&["resp", "copy", &format!("redis://:wrong@{source}")])
        .assert_failed(5, "WRONGPASS");
    cluster
        .run(&["resp", "copy", &format!("redis://{address}")])
        .assert_failed(5, "a front of Ramkeep");
    run(&["resp", "copy", &source]).assert_failed(2, "expected the source as redis://");
}
