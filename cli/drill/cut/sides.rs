//! What is to go on after a cut: tasks of the workload, commands to the coordinators, a coordinator
//! that was cut off. Each is counters that grow as long as it goes on.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ramkeep_wire::coordinator::{Answer, Request};
use tokio::sync::OnceCell;

use crate::cluster::watch::is_there;
use crate::coordinators::CoordinatorClient;
use crate::drill::background::{Background, Times, repeat};
use crate::drill::workload::{ClusterAccess, WorkloadState};
use crate::failure::Failure;

/// Between two looks at a coordinator, and between two commands.
const PACE: Duration = Duration::from_millis(10);

/// One of them.
pub(super) struct CutSide {
    /// For people.
    pub(super) name: String,
    read: Box<dyn Fn() -> Vec<u64>>,
    /// As the counters were when the cut had healed.
    before: Vec<u64>,
    /// When the first of them went on, and when the last.
    pub(super) first: Option<Instant>,
    pub(super) all: Option<Instant>,
}

impl CutSide {
    fn new(name: String, read: impl Fn() -> Vec<u64> + 'static) -> Self {
        Self {
            name,
            read: Box::new(read),
            before: Vec::new(),
            first: None,
            all: None,
        }
    }

    /// The tasks on the keys that this server owns.
    pub(super) fn tasks(shared: &Arc<WorkloadState>, owner: u64) -> Result<Self, Failure> {
        let shared = shared.clone();
        let mut groups = shared.groups.iter();
        let found = groups.position(|group| group.owner.0 == owner);
        let place =
            found.ok_or_else(|| Failure::new("a server owns no key; load more with --size"))?;
        let read = move || shared.groups[place].done();
        Ok(Self::new(format!("work on server {owner}"), read))
    }

    /// From now on it is to go on.
    pub(super) fn begin(&mut self) {
        self.before = (self.read)();
    }

    /// Looks whether it does.
    pub(super) fn look(&mut self) {
        let (now, read) = (Instant::now(), (self.read)());
        let mut went_on = self
            .before
            .iter()
            .zip(&read)
            .map(|(before, now)| now > before);
        if self.first.is_none() && went_on.clone().any(|on| on) {
            self.first = Some(now);
        }
        if self.all.is_none() && went_on.all(|on| on) {
            self.all = Some(now);
        }
    }
}

/// Makes a table and drops it, again and again, where clients are.
pub(super) fn commands(reach: &ClusterAccess) -> (CutSide, Background<Times>) {
    let done = Arc::new(AtomicU64::new(0));
    let (reach, client, counted) = (reach.clone(), Arc::new(OnceCell::new()), done.clone());
    let running = repeat(1, PACE, move |_| {
        let (reach, client, counted) = (reach.clone(), client.clone(), counted.clone());
        async move {
            let client = client.get_or_try_init(async || reach.enter_and_connect().await);
            let client = client.await?;
            let made = client.create_table("cut").await;
            let dropped = client.drop_table("cut").await;
            made.map(drop).and(dropped)?;
            counted.fetch_add(1, Relaxed);
            Ok(())
        }
    });
    let read = move || vec![done.load(Relaxed)];
    (CutSide::new("commands".to_owned(), read), running)
}

/// Asks for the status again and again, and counts while a coordinator is there and knows what is decided.
pub(super) fn coordinator(
    reach: &ClusterAccess,
    id: u64,
) -> Result<(CutSide, Background<Times>), Failure> {
    let there = Arc::new(AtomicU64::new(0));
    let identity = reach.credentials.identity()?;
    let asked = Arc::new(CoordinatorClient::new(&reach.addresses, identity)?);
    let (decided, counted) = (Arc::new(AtomicU64::new(0)), there.clone());
    let running = repeat(1, PACE, move |_| {
        let (asked, decided, counted) = (asked.clone(), decided.clone(), counted.clone());
        async move {
            // While nobody leads it is not there.
            if let Ok(response) = asked.ask(&Request::Status).await
                && let Answer::Status(status) = response.answer
            {
                let before = decided.swap(status.decided, Relaxed);
                counted.fetch_add(is_there(&status, id, before).into(), Relaxed);
            }
            Ok(())
        }
    });
    let read = move || vec![there.load(Relaxed)];
    Ok((CutSide::new(format!("coordinator {id}"), read), running))
}
