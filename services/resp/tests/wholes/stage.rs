//! Fronts on a [`MapCluster`], and what the tests do with them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::{Error, Object};
use ramkeep_resp::core::collections::{
    AssembledCollection, CollectionFinding, CollectionState, ExportedKey, TableCollections,
};
use ramkeep_resp::core::{AtomicJob, FrontCore, FrontLimits, Step, User};
use ramkeep_resp::data::{CollectionRoot, GatheredParts, part_of};
use ramkeep_resp::protocol::Reply;

use super::host::{MapCluster, MapHost, MapKey, run};

/// The key of the collection in each test.
pub(crate) const KEY: Bytes = Bytes::from_static(b"k");
/// With members of this length, a leaf and an inner node have about eight entries.
const WIDTH: usize = 200;
/// Round trips in which a collector has surely removed all that it may.
const COLLECTOR_STEPS: usize = 40;

pub(crate) type Lines = Vec<(Bytes, Object)>;

pub(crate) struct Stage {
    pub(crate) cluster: Rc<MapCluster>,
    /// A front whose collector the test steps explicitly.
    pub(crate) front: Rc<FrontCore<MapHost>>,
    pub(crate) collections: TableCollections<MapHost>,
}

pub(crate) fn member(number: usize) -> String {
    format!("{number:0WIDTH$}")
}

fn ask(front: &FrontCore<MapHost>, command: &str) -> Reply {
    let request = command.split(' ').map(|word| word.to_owned().into());
    let job = AtomicJob::of(0, Step::of(request.collect()).unwrap());
    let done = run(front.run(&User::Trusted, &[job])).remove(0);
    done.unwrap().unwrap().0.remove(0)
}

impl Stage {
    /// `add` is a command and the words of an element, in which `#` is a member and `%` its number.
    pub(crate) fn with(add: &str, elements: usize) -> Self {
        let cluster = Rc::new(MapCluster::default());
        cluster.table("db0");
        let front = FrontCore::new(MapHost::new(&cluster), FrontLimits::default());
        front.begin_collecting();
        let stage = Self {
            collections: run(TableCollections::open(&front.host, "db0")).unwrap(),
            cluster,
            front,
        };
        let (command, element) = add.split_once(' ').unwrap();
        let words = |at: usize| element.replace('#', &member(at)).replace('%', &at.to_string());
        let words = Vec::from_iter((0..elements).map(words));
        stage.ask(&format!("{command} k {}", words.join(" ")));
        stage.cluster.on_disks.take();
        stage
    }

    /// Asks the front that has seen it all, and keeps parts in its cache.
    pub(crate) fn ask(&self, command: &str) -> Reply {
        ask(&self.front, command)
    }

    /// Asks a front that has no cache.
    pub(crate) fn ask_uncached(&self, command: &str) -> Reply {
        ask(&FrontCore::new(MapHost::new(&self.cluster), FrontLimits::default()), command)
    }

    /// The texts of an array, by a front without a cache.
    #[track_caller]
    pub(crate) fn texts(&self, command: &str) -> Vec<String> {
        let text = |reply| match reply {
            Reply::Bulk(text) => String::from_utf8(Vec::from(text)).unwrap(),
            other => panic!("{command}: {other:?}"),
        };
        match self.ask_uncached(command) {
            Reply::Array(all) => all.into_iter().map(text).collect(),
            other => panic!("{command}: {other:?}"),
        }
    }

    pub(crate) fn db_key(&self, key: &Bytes) -> MapKey {
        (self.cluster.table("db0"), key.clone())
    }

    pub(crate) fn objects(&self) -> Lines {
        self.cluster.scan(self.cluster.table("db0"))
    }

    pub(crate) fn root(&self) -> Option<Object> {
        self.cluster.get(&self.db_key(&KEY))
    }

    pub(crate) fn wait(&self, time: Duration) {
        self.cluster.now.update(|now| now + time);
    }

    pub(crate) fn collect(&self) {
        for _ in 0..COLLECTOR_STEPS {
            self.front.host.step_tasks();
        }
    }

    pub(crate) async fn export(&self) -> Lines {
        let exported = self.collections.export(&KEY, self.root().unwrap()).await;
        match exported.unwrap() {
            ExportedKey::Objects(lines) => lines,
            ExportedKey::Damaged => panic!("the export finds damage"),
        }
    }

    pub(crate) async fn assemble(&self, lines: &Lines) -> AssembledCollection {
        let mut parts = GatheredParts::default();
        let mut root = None;
        for (key, object) in lines {
            match part_of(key) {
                Some((_, number)) => parts.add(number, Some((object.value.clone(), 0))),
                None => root = CollectionRoot::read_large(&object.value),
            }
        }
        let assembled = self.collections.assemble(KEY, root.unwrap(), parts).await;
        assembled.unwrap()
    }

    pub(crate) async fn store(&self, collection: AssembledCollection) -> Result<bool, Error> {
        let publish = async |value: &[u8]| {
            let object = (Bytes::copy_from_slice(value), None);
            self.cluster.set(self.db_key(&KEY), Some(object));
            Ok(true)
        };
        self.collections.load(collection, publish).await
    }

    pub(crate) async fn load(&self, lines: &Lines) -> Result<bool, Error> {
        let collection = self.assemble(lines).await;
        assert_eq!(collection.damage, None);
        self.store(collection).await
    }

    pub(crate) async fn check(&self, repairs: bool) -> Result<Vec<CollectionState>, Error> {
        let mut states = Vec::new();
        let mut tell = |finding: CollectionFinding| {
            states.push(finding.state);
        };
        let checked = self.collections.check(repairs, &mut tell).await;
        checked.map_err(|failure| failure.error)?;
        Ok(states)
    }

    /// The table has the key with exactly its own parts, once the collector has run.
    #[track_caller]
    pub(crate) fn assert_sound(&self) {
        self.collect();
        assert_eq!(run(self.check(false)), Ok(Vec::new()));
        let root = self.root().and_then(|root| CollectionRoot::read(&root.value));
        let ids = self.objects().into_iter().filter_map(|(key, _)| part_of(&key));
        for (id, _) in ids {
            assert_eq!(Some(id), root.as_ref().map(CollectionRoot::id));
        }
    }
}
