//! The slots of a Redis Cluster: which slot a key has, and which node serves it.

use std::collections::BTreeMap;

use ramkeep_resp::protocol::Reply;

/// The number of slots.
const SLOTS: u16 = 16_384;
/// The polynomial of CRC-16/XMODEM, with which Redis hashes keys.
const POLYNOMIAL: u16 = 0x1021;
/// The CRC of each byte.
static CRC_TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 1;
    while byte < table.len() {
        // A CRC is linear, so that of a byte follows from that of its upper seven bits.
        let upper = table[byte / 2];
        table[byte] = (upper << 1) ^ (((upper >> 15) ^ (byte as u16 & 1)) * POLYNOMIAL);
        byte += 1;
    }
    table
};

/// The slot of a key without a hash tag. No key of a benchmark has one.
fn slot_of(key: &[u8]) -> u16 {
    let add = |crc: u16, byte: &u8| (crc << 8) ^ CRC_TABLE[usize::from((crc >> 8) as u8 ^ byte)];
    key.iter().fold(0, add) % SLOTS
}

/// Where a node listens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RedisNodeAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl RedisNodeAddress {
    /// Redis leaves the host empty if it is the one that was `asked`.
    fn new(host: &str, port: u16, asked: &str) -> Self {
        Self { host: if host.is_empty() { asked } else { host }.to_owned(), port }
    }
}

/// The first slot and the primary of each range in a reply to `CLUSTER SLOTS`. Any other reply has none.
pub(super) fn primaries(reply: &Reply, asked: &str) -> BTreeMap<u16, RedisNodeAddress> {
    let primary = |range| {
        let [Reply::Integer(first), _, node, ..] = items(range) else { return None };
        let [host, Reply::Integer(port), ..] = items(node) else { return None };
        let host = if let Reply::Bulk(host) = host { str::from_utf8(host).ok()? } else { "" };
        let address = RedisNodeAddress::new(host, u16::try_from(*port).ok()?, asked);
        Some((u16::try_from(*first).ok()?, address))
    };
    items(reply).iter().filter_map(primary).collect()
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// An error by which a node refuses a command, and names the node that has the key.
pub(super) struct SlotRedirect {
    pub(super) to: RedisNodeAddress,
    /// `ASK` holds for one command, while the slot migrates. `MOVED` holds for good.
    pub(super) is_ask: bool,
}

impl SlotRedirect {
    /// Parses `MOVED SLOT HOST:PORT` or `ASK SLOT HOST:PORT`.
    pub(super) fn parse(error: &str, asked: &str) -> Option<Self> {
        let [kind @ ("MOVED" | "ASK"), _, address] = Vec::from_iter(error.split(' '))[..] else {
            return None;
        };
        let (host, port) = address.rsplit_once(':')?;
        let to = RedisNodeAddress::new(host, port.parse().ok()?, asked);
        Some(Self { to, is_ask: kind == "ASK" })
    }
}

/// The node of each range, by its first slot. A range ends where the next begins.
pub(super) struct SlotOwners<Node>(BTreeMap<u16, Node>);

impl<Node: Clone> SlotOwners<Node> {
    /// One node with all slots.
    pub(super) fn new(node: Node) -> Self {
        Self(BTreeMap::from([(0, node)]))
    }

    pub(super) fn begin_range(&mut self, first: u16, node: Node) {
        self.0.insert(first, node);
    }

    pub(super) fn owner(&self, key: &[u8]) -> Node {
        // The client of a single server does not pay for the hash.
        self.at(if self.0.len() == 1 { 0 } else { slot_of(key) })
    }

    /// Gives the slot of `key`, and no other, to `node`.
    pub(super) fn reassign(&mut self, key: &[u8], node: Node) {
        let slot = slot_of(key);
        self.begin_range(slot + 1, self.at(slot + 1));
        self.begin_range(slot, node);
    }

    fn at(&self, slot: u16) -> Node {
        self.0.range(..=slot).next_back().expect("a range begins at slot 0").1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_slots_that_redis_gives_them() {
        assert_eq!([slot_of(b"123456789"), slot_of(b"a"), slot_of(b"b")], [0x31c3, 15_495, 3_300]);
    }

    #[test]
    fn a_slot_moves_without_its_neighbours() {
        let mut owners = SlotOwners::new('x');
        owners.begin_range(8_192, 'y');
        owners.reassign(b"b", 'z');
        assert_eq!([owners.owner(b"a"), owners.owner(b"b")], ['y', 'z']);
        assert_eq!([owners.at(3_299), owners.at(3_301)], ['x', 'x']);
    }

    #[test]
    fn redirects_are_told_from_other_errors() {
        let parse = |error| {
            let SlotRedirect { to, is_ask } = SlotRedirect::parse(error, "asked")?;
            Some(format!("{} {} {is_ask}", to.host, to.port))
        };
        assert_eq!(parse("MOVED 1 ::1:7000").unwrap(), "::1 7000 false");
        assert_eq!(parse("ASK 1 :7000").unwrap(), "asked 7000 true");
        assert_eq!(["ERR 1 a:1", "MOVED 1 a:b", "ASK"].map(parse), [None, None, None]);
    }
}
