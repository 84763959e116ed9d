//! The conditions of a result in words, for its text and its picture.

use ramkeep_command_runtime::one_line;
use serde_json::{Map, Value};

/// The conditions that two results must share for a fair comparison, each with its name. Those that a
/// saved result lacks are `None`, and a switch that is off is empty.
pub(crate) fn conditions(context: &Map<String, Value>) -> [(&'static str, Option<String>); 9] {
    let part = |name| context.get(name).unwrap_or(&Value::Null);
    [
        ("transport", transport(part("store"))),
        ("tasks", tasks(part("settings"))),
        ("value_size", values(&part("settings")["value_size"])),
        ("copies", copies(part("store"))),
        ("machine", machine(part("machine"))),
        ("together", switch(part("store"), "together")),
        ("spread", switch(part("store"), "spread")),
        ("fast_commits", switch(part("store"), "fast_commits")),
        ("wait_aof", switch(part("store"), "wait_aof")),
    ]
}

/// The known [`conditions`] in one line.
pub(crate) fn in_words(context: &Map<String, Value>) -> String {
    let mut all = Vec::from_iter(conditions(context).into_iter().filter_map(|(_, text)| text));
    all.retain(|text| !text.is_empty());
    one_line(&all.join(", ")).to_string()
}

fn switch(store: &Value, flag: &str) -> Option<String> {
    Some(if store[flag].as_bool()? { flag.replace('_', " ") } else { String::new() })
}

fn transport(store: &Value) -> Option<String> {
    let name = match (store["protocol"].as_str()?, store["transport"].as_str()) {
        _ if store["tls"] == true || store["encrypt"] == true => "TLS",
        ("redis", _) => "TCP",
        // Without `tls`, no connection was seen, and this is only the fastest transport that was allowed.
        (_, Some("shm")) if store["tls"].is_null() && store["temporary"] != true => {
            "shared memory if local"
        }
        (_, other) => other?,
    };
    Some(name.replace("shm", "shared memory").replace("tcp", "TCP").replace('+', " and "))
}

fn tasks(settings: &Value) -> Option<String> {
    Some(format!("{} x {} tasks", settings["clients"].as_u64()?, settings["depth"].as_u64()?))
}

fn values(sizes: &Value) -> Option<String> {
    Some(match (sizes["min"].as_u64()?, sizes["max"].as_u64()?) {
        (min, max) if min == max => format!("values of {min} B"),
        (min, max) => format!("values of {min} to {max} B"),
    })
}

/// The copies that a write has when it is answered. Unknown for a front.
fn copies(store: &Value) -> Option<String> {
    let replicas = match store["protocol"].as_str()? {
        "redis" if store["ramkeep_version"].is_null() => store["wait"].as_u64().unwrap_or(0),
        _ => store["replicas"].as_u64()?,
    };
    Some(match replicas {
        0 => "1 copy".to_owned(),
        _ => format!("{} copies", replicas.saturating_add(1)),
    })
}

fn machine(machine: &Value) -> Option<String> {
    Some(format!("client on {} x {}", machine["cores"].as_u64()?, machine["cpu"].as_str()?))
}

#[cfg(test)]
#[test]
fn a_cluster_and_a_redis_under_equal_conditions_read_the_same() {
    use serde_json::json;

    for store in [
        json!({ "protocol": "native", "transport": "tcp", "replicas": 2 }),
        json!({ "protocol": "redis", "tls": false, "wait": 2 }),
    ] {
        let settings = json!({ "clients": 2, "depth": 8, "value_size": { "min": 9, "max": 9 } });
        let context = json!({ "store": store, "settings": settings });
        let words = in_words(context.as_object().unwrap());
        assert_eq!(words, "TCP, 2 x 8 tasks, values of 9 B, 3 copies");
    }
}
