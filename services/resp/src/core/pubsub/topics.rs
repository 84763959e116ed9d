//! The index from topics to the subscribers of a front.

use std::cell::LazyCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::rc::Rc;

use bytes::Bytes;

use super::{SharedPush, Subscriber, memory_of};
use crate::core::User;
use crate::data::{
    DirectoryBucket, Pattern, PatternSteps, PublishedMessage, TopicCount, TopicKind, WorkMemory,
};

/// The first words of pushes, indexed by topic kind.
const SUBSCRIBED: [&str; 3] = ["subscribe", "psubscribe", "ssubscribe"];
const UNSUBSCRIBED: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
const MESSAGE: [&str; 3] = ["message", "pmessage", "smessage"];

#[derive(Debug)]
struct SubscribedTopic {
    pattern: Option<Pattern>,
    subscribers: BTreeMap<u64, Rc<Subscriber>>,
}

/// The topics of a front, by their buckets in the directory.
#[derive(Debug, Default)]
pub(super) struct SubscribedTopics {
    buckets: BTreeMap<DirectoryBucket, BTreeMap<(TopicKind, Bytes), SubscribedTopic>>,
    /// The buckets whose counts must be written to the directory.
    pub(super) dirty: BTreeSet<DirectoryBucket>,
}

impl Subscriber {
    fn confirm(&self, words: [&'static str; 3], kind: TopicKind, name: Option<Bytes>) {
        let [channels, patterns, shards] = self.names.borrow().each_ref().map(BTreeSet::len);
        let count = if kind == TopicKind::Shard { shards } else { channels + patterns };
        let words = vec![words[kind as usize].into(), name.into(), count.into()];
        self.push(SharedPush::new(&self.memory, words).as_ref());
    }

    fn charge_names(&self, change: impl FnOnce(usize) -> usize) {
        let mut charge = self.of_names.borrow_mut();
        let bytes = change(charge.bytes());
        charge.force(bytes);
    }
}

impl SubscribedTopics {
    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    pub(super) fn subscribe(
        &mut self,
        subscriber: &Rc<Subscriber>,
        kind: TopicKind,
        names: &[Bytes],
    ) {
        for name in names.iter().take_while(|_| !subscriber.is_closed.get()) {
            let name = Bytes::copy_from_slice(name);
            if subscriber.names.borrow_mut()[kind as usize].insert(name.clone()) {
                let bucket = DirectoryBucket::of(kind, &name);
                let new = || SubscribedTopic {
                    pattern: (kind == TopicKind::Glob).then(|| Pattern::new(&name)),
                    subscribers: BTreeMap::new(),
                };
                let topics = self.buckets.entry(bucket).or_default();
                let topic = topics.entry((kind, name.clone())).or_insert_with(new);
                topic.subscribers.insert(subscriber.number, subscriber.clone());
                subscriber.charge_names(|bytes| bytes + memory_of(&name));
                self.dirty.insert(bucket);
            }
            subscriber.confirm(SUBSCRIBED, kind, Some(name));
        }
    }

    /// Unsubscribes from `names`, or from all topics of this kind if `names` is empty.
    pub(super) fn unsubscribe(
        &mut self,
        subscriber: &Subscriber,
        kind: TopicKind,
        names: &[Bytes],
    ) {
        let names = match names {
            [] => Vec::from_iter(subscriber.names.borrow()[kind as usize].iter().cloned()),
            names => names.to_vec(),
        };
        if names.is_empty() {
            subscriber.confirm(UNSUBSCRIBED, kind, None);
        }
        for name in names {
            if subscriber.names.borrow_mut()[kind as usize].remove(&name) {
                subscriber.charge_names(|bytes| bytes - memory_of(&name));
                self.remove(subscriber.number, kind, name.clone());
            }
            subscriber.confirm(UNSUBSCRIBED, kind, Some(name));
        }
    }

    fn remove(&mut self, number: u64, kind: TopicKind, name: Bytes) {
        let bucket = DirectoryBucket::of(kind, &name);
        let topics = self.buckets.entry(bucket).or_default();
        if let Entry::Occupied(mut topic) = topics.entry((kind, name)) {
            topic.get_mut().subscribers.remove(&number);
            if topic.get().subscribers.is_empty() {
                topic.remove();
            }
        }
        if topics.is_empty() {
            self.buckets.remove(&bucket);
        }
        self.dirty.insert(bucket);
    }

    /// Queues a message for its subscribers. A subscriber whose user may no longer read the channels is
    /// closed instead.
    pub(super) fn deliver(
        &self,
        message: &PublishedMessage,
        memory: &WorkMemory,
        may_read: impl Fn(&User) -> bool,
    ) {
        let PublishedMessage { kind, channel, payload } = message;
        let bucket = self.buckets.get(&DirectoryBucket::of(*kind, channel));
        let direct = bucket.and_then(|topics| topics.get_key_value(&(*kind, channel.clone())));
        let patterns =
            self.buckets.get(&DirectoryBucket::PATTERNS).filter(|_| *kind == TopicKind::Channel);
        // Copy the message, so that it does not pin the pages that it came in.
        let copies =
            LazyCell::new(|| [channel, payload].map(|bytes| Bytes::copy_from_slice(bytes)));
        for ((kind, name), topic) in direct.into_iter().chain(patterns.into_iter().flatten()) {
            let is_match = topic.pattern.as_ref().map_or(Ok(true), |pattern| {
                pattern.is_match(channel, &mut PatternSteps::default())
            });
            let push = LazyCell::new(|| {
                let words = topic
                    .pattern
                    .iter()
                    .map(|_| name)
                    .chain(&*copies)
                    .map(|word| word.clone().into());
                SharedPush::new(memory, once(MESSAGE[*kind as usize].into()).chain(words).collect())
            });
            for subscriber in topic.subscribers.values().take_while(|_| is_match != Ok(false)) {
                if is_match.is_err() {
                    subscriber.close("its pattern takes too many steps");
                } else if may_read(&subscriber.user) {
                    subscriber.push(push.as_ref());
                } else {
                    subscriber.close("it has lost the right to read the channels");
                }
            }
        }
    }

    pub(super) fn close_all(&self, why: &str) {
        let topics = self.buckets.values().flat_map(BTreeMap::values);
        topics
            .flat_map(|topic| topic.subscribers.values())
            .for_each(|subscriber| subscriber.close(why));
    }

    /// Marks all buckets for rewriting, which renews their leases.
    pub(super) fn mark_all_dirty(&mut self) {
        self.dirty.extend(self.buckets.keys());
    }

    pub(super) fn counts(&self, bucket: DirectoryBucket) -> Vec<TopicCount> {
        let topics = self.buckets.get(&bucket).into_iter().flatten();
        topics
            .map(|((kind, name), topic)| TopicCount {
                kind: *kind,
                name: name.clone(),
                subscribers: topic.subscribers.len() as u64,
            })
            .collect()
    }
}
