//! Generates expensive commands from arbitrary bytes, and runs them with little memory. The fuzz
//! target `commands` uses this file too.

use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_resp::commands;
use ramkeep_resp::data::{
    DbKey, Exceeded, Keyspace, ListedKeys, ObjectChange, Stop, StoredValue, WorkMemory,
};
use ramkeep_resp::limits::{MIN_WORK_MEMORY, WORD_BYTES};
use ramkeep_resp::protocol::{Protocol, Reply, Request};

/// Names, and the arguments that they take. A capital letter is drawn, `|` parts choices, and words in braces
/// come many times. `#` is the number of those times.
pub(crate) const SHAPES: &str = "
    get|getdel|strlen|incr|decr|type|ttl|pttl|expiretime|pexpiretime|persist|getex K; set|setnx|getset|append K V;
    setex|psetex K I V; mget|del|unlink|exists|touch {K}; mset|msetnx {K V}; getrange|substr K I I; setrange K I V;
    incrby|decrby|move|expire|pexpire|expireat|pexpireat K I; incrbyfloat K V; lcs K K idx|len|;
    rename|renamenx|copy K K; object encoding K; keys P; scan 0 match P; randomkey|dbsize|flushdb|flushall|time;
    sort|sort_ro L|E|Z alpha by G {get G}; sort L|E|Z alpha {get G} store K; ping|echo V; select I;
    getbit K I; setbit K I 1; bitcount K I I; bitpos K 0|1 I; bitop and|xor|not K {K}; bitfield K {incrby i8 I I};
    bitfield_ro K {get u8 I}; pfadd K {M}; pfcount|pfmerge {K}; memory usage K samples I;
    hset|hmset H {M V}; hsetnx H M V; hget|hstrlen|hexists H M; hmget|hdel H {M}; hgetall|hkeys|hvals|hlen H;
    hexpire|hpexpire|hexpireat|hpexpireat H I fields # {M}; hsetex H ex I fields # {M V};
    httl|hpttl|hexpiretime|hpexpiretime|hpersist|hgetdel H fields # {M}; hgetex H px I fields # {M};
    hincrby|hincrbyfloat H M I; hrandfield H I withvalues|; hscan H 0 count I match P;
    lpush|rpush|lpushx|rpushx L {V}; lpop|rpop|lindex L I; lmpop # {L} left count I; lmove L L left right;
    rpoplpush L L; llen L; lrange|ltrim L I I; lpos L M count 0; lset L I V; linsert L after M V; lrem L I M;
    sadd|srem|smismember E {M}; spop|srandmember E I; smove E E M; sismember E M; smembers|scard E;
    sscan E 0 count I match P; sunion|sinter|sdiff {E}; sunionstore|sinterstore|sdiffstore K {E}; sintercard # {E};
    zadd Z {I M}; zincrby Z I M; zrem|zmscore Z {M}; zscore|zrank|zrevrank Z M; zpopmin|zpopmax Z I; zcard Z;
    zmpop # {Z} min count I; zrandmember Z I withscores|; zscan Z 0 count I match P; zrangestore K Z I I;
    zcount|zrange|zrevrange|zrangebyscore|zrevrangebyscore|zremrangebyrank|zremrangebyscore Z I I;
    zlexcount|zrangebylex|zrevrangebylex|zremrangebylex Z -|+ -|+; zunion|zinter|zdiff|zintercard # {Z|E};
    zunionstore|zinterstore|zdiffstore K # {Z|E};
    blpop|brpop {L} 0; blmove L L left right 0; brpoplpush L L 0; blmpop 0 # {L} left count I;
    bzpopmin|bzpopmax {Z} 0; bzmpop 0 # {Z} min count I; publish|spublish M V; pubsub numsub {M};
    xadd X maxlen I * {M V}; xtrim X maxlen|minid I; xdel X {I}; xlen X; xrange|xrevrange X -|+ -|+; xsetid X I;
    xread streams {X} 0; xreadgroup group g M streams X 0|>; xgroup delconsumer|createconsumer X g 7|M; xack X g {I};
    xclaim X g M 0 {I}; xautoclaim X g M 0 0 count I; xpending X g - + I; xinfo stream X full count I";

/// The front's memory. A transaction may take half.
pub(crate) const WORK_MEMORY: usize = MIN_WORK_MEMORY;
/// Members of the large collections.
pub(crate) const MEMBERS: usize = 2_000;

/// The objects of a cluster.
#[derive(Debug, Default)]
pub(crate) struct Objects(BTreeMap<DbKey, StoredValue>);

/// Turns bytes into choices. After their end it always takes the first.
#[derive(Debug)]
pub(crate) struct Greedy<'b> {
    bytes: &'b [u8],
    made_keys: usize,
    long: Bytes,
}

pub(crate) fn request(text: &str) -> Request {
    Vec::from_iter(text.split(' ').map(|word| Bytes::from(word.to_owned())))
}

fn long_text() -> Bytes {
    vec![b'a'; 900_000].into()
}

impl Objects {
    /// A key of each type with many elements, one with long ones, and some strings.
    pub(crate) fn filled() -> Self {
        let mut objects = Self::default();
        for [add, element] in
            [["hset h", " # v"], ["rpush l", " #"], ["sadd e", " #"], ["zadd z", " # #"]]
        {
            let many = (0..MEMBERS).map(|at| element.replace('#', &at.to_string()));
            objects.commit(&request(&format!("{add}{}", String::from_iter(many))));
        }
        (1..=200).for_each(|id| objects.commit(&request(&format!("xadd x {id} f v"))));
        objects.commit(&request("xgroup create x g 0"));
        objects.commit(&request("xreadgroup group g 7 count 100 streams x >"));
        for (add, len) in [
            ("hset long-h f", 900_000),
            ("rpush long-l", 900_000),
            ("sadd long-e", 60_000),
            ("zadd long-z 1", 60_000),
            ("xadd long-x 1 f", 900_000),
            ("set long-s", 900_000),
            ("set s", 1_000),
        ] {
            objects.commit(&[request(add), vec![long_text().slice(..len)]].concat());
        }
        objects.commit(&vec!["set".into(), long_text().slice(..60_000), "v".into()]);
        objects
    }

    /// Runs a command, and keeps its changes.
    pub(crate) fn commit(&mut self, request: &Request) {
        let mut keyspace = Keyspace::new(0, 0, self.0.len() as u64);
        self.run(&mut keyspace, request).expect("it succeeds");
        for (db_key, change) in keyspace.changes() {
            match change {
                ObjectChange::Remove => self.0.remove(db_key),
                ObjectChange::Put(object) | ObjectChange::PutKeepingTtl(object) => {
                    self.0.insert(db_key.clone(), object.clone())
                }
            };
        }
    }

    /// Runs a command, and gives it what it misses.
    pub(crate) fn run(&self, keyspace: &mut Keyspace, request: &Request) -> Result<Reply, Stop> {
        loop {
            match commands::of(request)?.run(keyspace, request) {
                Err(Stop::Missing) => {}
                ran => return ran,
            }
            let needs = std::mem::take(&mut keyspace.needs);
            for db_key in needs.keys.into_iter().chain(needs.parts.into_keys()) {
                keyspace.supply(db_key.clone(), self.0.get(&db_key).cloned());
            }
            if let Some(listing) = needs.listing {
                let mut found = ListedKeys::default();
                for ((_, key), object) in self.0.iter().filter(|((db, _), _)| *db == listing.db) {
                    keyspace.list(&listing, key, object, &mut found)?;
                }
                keyspace.supply_listing(listing, found)?;
            }
        }
    }

    /// Runs commands as a `MULTI` does, writes their replies, and keeps no change.
    pub(crate) fn transact(
        &self,
        requests: impl IntoIterator<Item = Request>,
    ) -> Result<Vec<Reply>, Exceeded> {
        let memory = WorkMemory::new(WORK_MEMORY);
        let mut keyspace = Keyspace::charged_to(&memory, 0, 0, 1);
        let mut replies = Vec::new();
        let mut written = Vec::new();
        for request in requests {
            let changed = keyspace.bytes().1;
            let reply = self.run(&mut keyspace, &request).unwrap_or_else(|stop| {
                assert_eq!(keyspace.bytes().1, changed, "an error changes nothing");
                assert!(!format!("{stop:?}").contains("damaged"));
                stop.into()
            });
            assert!(memory.used() <= WORK_MEMORY / 2);
            keyspace.meter.hold(reply.memory())?;
            reply.write(Protocol::Resp3, &mut written);
            assert!(written.len() <= memory.used());
            replies.push(reply);
        }
        drop(keyspace);
        assert_eq!(memory.used(), 0, "all memory is given back");
        Ok(replies)
    }
}

impl<'b> Greedy<'b> {
    pub(crate) fn new(bytes: &'b [u8]) -> Self {
        Self { bytes, made_keys: 0, long: long_text() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let byte = self.bytes.split_off_first().copied().unwrap_or(0);
        choices[usize::from(byte) % choices.len()]
    }

    fn text(&mut self, lengths: &[usize]) -> Bytes {
        let len = self.pick(lengths);
        self.long.slice(..len)
    }

    /// The word for a token. `NEW` stands for a word that no other command has.
    fn word(&mut self, token: &str) -> Option<Bytes> {
        let choice = self.pick(&Vec::from_iter(token.split('|')));
        Some(match choice {
            "" => return None,
            "K" => return self.word("NEW|NEW|s|long-s|long-s|h|l|e|z"),
            "H" | "L" | "E" | "Z" | "X" => {
                return self.word(&"#|#|long-#|NEW".replace('#', &choice.to_lowercase()));
            }
            "M" if self.pick(&[true, true, false]) => return self.word("7|NEW"),
            "M" => self.text(&[1_000, 60_000]),
            "V" => self.text(&[1, 1, 1_000, 60_000, 900_000]),
            "I" => return self.word("0|0|1|-1|-1|700|1048000|-1000000|9223372036854775807"),
            "G" => return self.word("#|#|*|long-s*|long-h*->f|*->7"),
            "P" => {
                let [before, after] = self.pick(&[["*", ""], ["*", "b"], ["*[", "]b"]]);
                let text = self.text(&[0, 50, 30_000, 900_000]);
                [before.as_bytes(), &text, after.as_bytes()].concat().into()
            }
            word => word.to_owned().into(),
        })
    }

    fn words(&mut self, tokens: &str) -> Request {
        Vec::from_iter(tokens.split_whitespace().filter_map(|token| self.word(token)))
    }

    /// A request of this shape, which still has `NEW` in it.
    pub(crate) fn shaped(&mut self, shape: &str) -> Request {
        let Some((before, rest)) = shape.split_once('{') else {
            return self.words(shape);
        };
        let (repeated, after) = rest.split_once('}').expect("braces close");
        let two = [self.words(repeated), self.words(repeated)];
        let bytes = two.iter().flatten().map(|word| word.len() + WORD_BYTES);
        let fitting = WORK_MEMORY / bytes.sum::<usize>();
        let times = self.pick(&[1, 2, 60, 5_000]).min(fitting);
        let mut request = self.words(&before.replace('#', &times.to_string()));
        request.extend(two.iter().cycle().take(times).flatten().cloned());
        request.extend(self.words(after));
        request
    }

    /// The commands of a `MULTI`: one with this shape, perhaps many times, and then any other.
    pub(crate) fn transaction(&mut self, shape: &str) -> impl Iterator<Item = Request> {
        let first = self.shaped(shape);
        let times = self.pick(&[1, 1, 30]);
        let other = self.shape();
        let last = self.shaped(other);
        let requests = std::iter::repeat_n(first, times).chain([last]);
        requests.map(|mut request| {
            for word in request.iter_mut().filter(|word| **word == "NEW") {
                self.made_keys += 1;
                *word = format!("new-{}", self.made_keys).into();
            }
            request
        })
    }

    /// Any shape.
    pub(crate) fn shape(&mut self) -> &'static str {
        self.pick(&Vec::from_iter(SHAPES.split(';')))
    }
}
