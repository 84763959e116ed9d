//! A typed update keeps what its type does not know, and nothing that the type has removed.

use std::collections::{BTreeMap, HashSet};

use ramkeep_client::Error;
use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_testkit::Cluster;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

struct Fixture {
    _cluster: Cluster,
    client: BlockingClient,
    table: BlockingTable,
}

impl Fixture {
    fn start() -> Self {
        let cluster = Cluster::start_blocking().unwrap();
        let client = cluster.blocking_client();
        let table = client.create_table("t").unwrap();
        Self { _cluster: cluster, client, table }
    }

    fn text(&self, key: &str) -> String {
        String::from_utf8(self.table.read(key).unwrap().unwrap().value.to_vec()).unwrap()
    }

    /// What an update makes of the text `stored`.
    fn update<T: Serialize + DeserializeOwned>(
        &self,
        stored: &str,
        change: impl Fn(&mut T),
    ) -> String {
        self.table.write("k", stored).unwrap();
        let updated = self.table.typed::<T>().update("k", |mut value| {
            change(value.as_mut()?);
            value
        });
        updated.unwrap();
        self.text("k")
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Item {
    sku: char,
    count: u8,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Order {
    #[serde(alias = "revision")]
    edits: u8,
    #[serde(alias = "present", skip_serializing_if = "Option::is_none")]
    gift: Option<Item>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    rates: BTreeMap<char, f64>,
}

#[test]
fn an_update_keeps_unknown_fields_and_exact_numbers_but_not_what_it_removes() {
    let fixture = Fixture::start();
    let edit = |order: &mut Order| order.edits += 1;
    let stored = r#"{"edits":1,"gift":{"sku":"a","count":1,"wrap":[1e400]},"rates":{"a":0.10000000000000000001,"b":2},"\"id":123456789012345678901234567890}"#;
    assert_eq!(fixture.update(stored, edit), stored.replace(r#""edits":1"#, r#""edits":2"#));
    let removed = fixture.update(stored, |order: &mut Order| {
        order.gift = None;
        order.rates.remove(&'a');
    });
    assert_eq!(removed, r#"{"edits":1,"rates":{"b":2},"\"id":123456789012345678901234567890}"#);
    assert_eq!(fixture.update(" { \"x\" : [ 1 ] }\n", edit), r#"{"edits":1,"x":[ 1 ]}"#);

    let deep = format!(r#"[{{"edits":0,"x":{}{}}}]"#, "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(fixture.update(&deep, |_: &mut Vec<Order>| {}), deep);
}

#[test]
fn an_update_renames_a_field_that_was_stored_under_an_alias() {
    let fixture = Fixture::start();
    let stored = r#"{"revision":1,"x":0,"present":{"sku":"a","count":1,"wrap":true}}"#;
    assert_eq!(
        fixture.update(stored, |order: &mut Order| order.edits += 1),
        r#"{"edits":2,"gift":{"sku":"a","count":1,"wrap":true},"x":0}"#
    );
    assert_eq!(
        fixture.update(stored, |order: &mut Order| order.gift = None),
        r#"{"edits":1,"x":0}"#
    );

    let many = |element: &str| format!("[{}]", vec![element; 300].join(","));
    let renamed = fixture.update(&many(r#"{"revision":1,"x":0}"#), |_: &mut Vec<Order>| {});
    assert_eq!(renamed, many(r#"{"edits":1,"x":0}"#));
}

#[test]
fn an_update_keeps_unknown_fields_in_enums_and_flattened_structs() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Placed {
            #[serde(flatten)]
            order: Order,
        },
        #[serde(other)]
        Other,
    }
    let fixture = Fixture::start();
    let stored = r#"[{"type":"Placed","revision":1,"x":0},{"type":"Paid","sum":5}]"#;
    let edited = fixture.update(stored, |events: &mut Vec<Event>| {
        if let Event::Placed { order } = &mut events[0] {
            order.edits += 1;
        }
    });
    assert_eq!(edited, r#"[{"type":"Placed","edits":2,"x":0},{"type":"Paid","sum":5}]"#);

    type Choice = Result<Order, Order>;
    let stored = r#"{"Ok":{"edits":1,"x":0}}"#;
    let choose = |choice: fn(Order) -> Choice| {
        fixture.update(stored, |old: &mut Choice| *old = choice(Order::default()))
    };
    assert_eq!(
        [choose(Ok), choose(Err)],
        [r#"{"Ok":{"edits":0,"x":0}}"#, r#"{"Err":{"edits":0}}"#]
    );
}

#[test]
fn unknown_fields_follow_their_element_through_an_array() {
    let fixture = Fixture::start();
    // `a1x` is the item `a` with the count 1 and the unknown field `x`.
    let json = |items: &str| {
        let items = items.split(' ').map(|item| {
            let unknown =
                if item.len() > 2 { format!(r#","{}":0"#, &item[2..]) } else { String::new() };
            format!(r#"{{"sku":"{}","count":{}{unknown}}}"#, &item[..1], &item[1..2])
        });
        format!("[{}]", Vec::from_iter(items).join(","))
    };
    for (stored, new, merged) in [
        ("a1x b2y c3z", "b2 c3", "b2y c3z"),
        ("a1x b2y c3z", "c3 d1 a1", "c3z d1 a1x"),
        ("a1x b2y c3z", "b3 c4 a2", "b3y c4z a2x"),
        ("a1x b2y", "b2 c1", "b2y c1"),
        ("a1x b2y", "a1 c3", "a1x c3"),
        ("a1x b2y", "a1 c2", "a1x c2y"),
        ("a1x a1y", "a2 a1", "a2x a1y"),
        ("b1 a1x a1y", "a1 a1", "a1x a1y"),
    ] {
        let items: Vec<Item> = serde_json::from_str(&json(new)).unwrap();
        let updated = fixture.update(&json(stored), |old: &mut Vec<Item>| old.clone_from(&items));
        assert_eq!(updated, json(merged), "{stored} to {new}");
    }

    let set = "a1u a2v b1w b2x c1y c2z";
    let updated = fixture.update(&json(set), |_: &mut HashSet<Item>| {});
    assert_eq!(updated.len(), json(set).len());
    for item in set.split(' ') {
        assert!(updated.contains(json(item).trim_matches(['[', ']'])), "{updated}");
    }
}

#[test]
fn a_transaction_keeps_the_unknown_fields_of_the_values_that_it_has_read() -> Result<(), Error> {
    let fixture = Fixture::start();
    let orders = fixture.table.typed::<Order>();
    let kept = ["updated", "read", "read together"];
    let replaced = ["unread", "read as bytes", "removed", "of another type"];
    for key in kept.iter().chain(&replaced) {
        fixture.table.write(key, r#"{"edits":1,"x":0}"#)?;
    }
    fixture.table.write("of another type", r#"{"edits":"one","x":0}"#)?;
    fixture.client.transact(|tx| {
        let new = || Order { edits: 2, ..Order::default() };
        tx.read(&fixture.table, "read as bytes")?;
        let mut view = tx.typed(&orders);
        view.update("updated", |_| Some(Order::default()))?;
        view.update("updated", |_| Some(new()))?;
        view.read("read")?;
        view.multi_read(&["read together", "removed"])?;
        view.remove("removed");
        assert!(view.read("of another type").is_err());
        kept[1..].iter().chain(&replaced).try_for_each(|key| view.write(key, &new()))
    })?;
    assert_eq!(kept.map(|key| fixture.text(key)), [r#"{"edits":2,"x":0}"#; 3]);
    assert_eq!(replaced.map(|key| fixture.text(key)), [r#"{"edits":2}"#; 4]);
    Ok(())
}
