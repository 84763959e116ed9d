//! Runs jobs as transactions of the cluster.
//!
//! # Invariants
//! 1. A reply leaves only when its transaction has committed, or has found all that it read unchanged.
//!    That holds for errors too, because parts that do not fit each other cause some.

use bytes::Bytes;
use ramkeep_client::Error;

use super::tries::GROUP_REPLIES;
use super::{AtomicJob, CommandFault, Done, FrontCore, FrontHost, Try, User, Watched};
use crate::data::{Place, Stop, object_key};
use crate::limits::DATABASES;
use crate::protocol::Reply;

impl<H: FrontHost> FrontCore<H> {
    /// Runs jobs in their order. They share a transaction unless one of them makes that fail.
    /// Once their replies are large, the rest does not run, and has no results.
    pub async fn run(&self, user: &User, jobs: &[AtomicJob]) -> Vec<Result<Done, CommandFault>> {
        let fault = match self.transact(user, jobs).await {
            Ok(all) => return all.into_iter().map(Ok).collect(),
            Err(fault) => fault,
        };
        if let ([job], CommandFault::Cluster(Error::TransactionTooLarge { .. })) = (jobs, &fault)
            && let ([step], []) = (&job.steps[..], &job.watched[..])
            && matches!(step.command.name, "flushdb" | "flushall")
        {
            let all = (0..DATABASES).filter(|db| *db == job.db || step.command.name == "flushall");
            return vec![
                self.flush(user, all)
                    .await
                    .map(|()| Some((vec![Reply::OK], job.db))),
            ];
        }
        if jobs.len() == 1 || !fault.may_be_of_one() {
            return vec![Err(fault); jobs.len()];
        }
        let (first, second) = jobs.split_at(jobs.len() / 2);
        let mut all = Box::pin(self.run(user, first)).await;
        let replies = all
            .iter()
            .flatten()
            .flatten()
            .flat_map(|(replies, _)| replies);
        if all.len() == first.len() && replies.map(Reply::size).sum::<usize>() <= GROUP_REPLIES {
            all.extend(Box::pin(self.run(user, second)).await);
        }
        all
    }

    async fn transact(&self, user: &User, jobs: &[AtomicJob]) -> Result<Vec<Done>, CommandFault> {
        let body = async |transaction: &mut H::Transaction| {
            Try::new(self, user, transaction)?.run(jobs).await
        };
        self.databases
            .with_fresh_tables(|| self.host.transact(body))
            .await
    }

    /// Notes the state of keys, for `WATCH`.
    pub async fn watch(
        &self,
        user: &User,
        db: u8,
        keys: &[Bytes],
    ) -> Result<Vec<Watched>, CommandFault> {
        let places = keys
            .iter()
            .map(|key| Ok((db, Bytes::copy_from_slice(&object_key(key)?))));
        let places = places.collect::<Result<Vec<Place>, Stop>>()?;
        let look = async || {
            let mut transaction = self.host.transaction();
            let mut one = Try::new(self, user, &mut transaction)?;
            places
                .iter()
                .for_each(|place| one.keyspace.want(place.clone()));
            one.fetch().await?;
            let mut all = Vec::new();
            for place in &places {
                all.push((place.clone(), one.stamp(place).await?));
            }
            Ok(all)
        };
        self.databases.with_fresh_tables(look).await
    }
}
