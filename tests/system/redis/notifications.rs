//! Keyspace notifications.

use super::support::{cluster, connect, front};

#[test]
fn each_removal_and_expiry_is_announced_once_and_nothing_else() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut redis = connect(&address);
    let mut listener = connect(&other.member.address);
    listener.ask("PSUBSCRIBE __key*");
    let mut hears = |channel: &str, message: &str| {
        assert_eq!(listener.reply(), format!("[pmessage __key* {channel} {message}]"));
    };
    redis.ask("SET unannounced 1; DEL unannounced");
    redis.refuses("CONFIG SET notify-keyspace-events E?", "Invalid event class");
    assert_eq!(redis.ask("CONFIG SET notify-keyspace-events Egx"), "+OK");
    let setting = connect(&other.member.address).ask("CONFIG GET notify-keyspace-events");
    assert_eq!(setting, "[notify-keyspace-events gxE]");

    redis.ask("SET a 1; RENAME a b; DEL absent; WATCH b; SET b 2; MULTI; DEL b; EXEC");
    redis.ask("RPUSH list 1; LPOP list");
    hears("__keyevent@0__:del", "list");
    redis.ask("SET kept 1 PX 2000; PERSIST kept; SET brief 1 PX 2000");
    hears("__keyevent@0__:expired", "brief");
    redis.ask("HSETEX fields PX 100 FIELDS 1 f 1");
    hears("__keyevent@0__:del", "fields");
    redis.ask("HSETEX key EX 1000 FIELDS 1 f 1; PEXPIRE key 100");
    hears("__keyevent@0__:expired", "key");
    redis.ask("CONFIG SET notify-keyspace-events Kg; DEL b");
    hears("__keyspace@0__:b", "del");
}
