//! Queries the leader for HTTP requests, and caches its responses.
//!
//! # Invariants
//! 1. However many requests arrive, the leader is queried at most once per [`VIEW_TTL`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_command_runtime::survey::view;
use ramkeep_command_runtime::{CoordinatorClient, Failure};
use ramkeep_monitor::ClusterView;
use ramkeep_rpc::Identity;
use ramkeep_wire::TableId;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// Timeout for a request to the leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(900);
/// Time for which the cluster view is cached.
const VIEW_TTL: Duration = Duration::from_millis(200);
/// Time for which table names are cached.
const NAMES_TTL: Duration = Duration::from_secs(300);
/// Minimum interval between fetches of the names that an unknown table triggers.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long [`Leader::diagnose`] looks for a leader before it asks why there is none.
const DIAGNOSIS_AFTER: Duration = Duration::from_millis(100);

/// A response with its arrival time.
type CachedAnswer<T> = Mutex<Option<(Instant, T)>>;
type TableNames = Rc<BTreeMap<TableId, String>>;

/// A caching client of the cluster's leader.
pub(crate) struct Leader {
    coordinators: Result<CoordinatorClient, String>,
    /// A client that soon gives up, and then finds out why.
    hurried: Option<CoordinatorClient>,
    view: CachedAnswer<Result<Rc<ClusterView>, String>>,
    names: CachedAnswer<TableNames>,
}

impl Leader {
    /// `identity` must not be the one with which this process serves.
    pub(crate) fn new(addresses: &[String], identity: Identity) -> Self {
        let mut hurried = CoordinatorClient::new(addresses, identity.clone()).ok();
        if let Some(client) = &mut hurried {
            client.set_deadline(DIAGNOSIS_AFTER);
        }
        Self {
            hurried,
            coordinators: CoordinatorClient::new(addresses, identity)
                .map_err(|why| why.to_string()),
            view: Mutex::default(),
            names: Mutex::default(),
        }
    }

    /// Runs requests to the leader, with a timeout.
    pub(super) async fn ask<T>(
        &self,
        ask: impl AsyncFnOnce(&CoordinatorClient) -> Result<T, Failure>,
    ) -> Result<T, String> {
        match timeout(LEADER_TIMEOUT, ask(self.coordinators.as_ref()?)).await {
            Ok(answer) => answer.map_err(|why| why.to_string()),
            Err(_) => Err("no leader of the coordinators answers".to_owned()),
        }
    }

    pub(super) async fn view(&self) -> Result<Rc<ClusterView>, String> {
        // The lock is held during the request, so that concurrent callers share its result.
        let mut cached = self.view.lock().await;
        if let Some((_, view)) = cached.as_ref().filter(|(at, _)| at.elapsed() < VIEW_TTL) {
            return view.clone();
        }
        let view = self.ask(view).await.map(Rc::new);
        // A failure is cached too, or each waiting caller would sit out a timeout of its own.
        cached.insert((Instant::now(), view)).1.clone()
    }

    /// Why no leader answers and what to do, as `ramkeep status` says it. `None` if one answers after all.
    pub(super) async fn diagnose(&self) -> Option<String> {
        Some(self.hurried.as_ref()?.status().await.err()?.to_string())
    }

    /// The view, if it comes quickly. A probe that uses it still answers in time without a leader.
    pub(super) async fn prompt_view(&self) -> Option<Rc<ClusterView>> {
        timeout(LEADER_TIMEOUT / 2, self.view()).await.ok()?.ok()
    }

    /// The names of the tables; the last known ones if there is no leader.
    pub(super) async fn names(&self, mut wanted: impl Iterator<Item = TableId>) -> TableNames {
        let mut cached = self.names.lock().await;
        let (age, mut names) =
            cached.clone().map_or((NAMES_TTL, Rc::default()), |(at, names)| (at.elapsed(), names));
        if age >= NAMES_TTL
            || (age >= MIN_REFRESH_INTERVAL && wanted.any(|id| !names.contains_key(&id)))
        {
            if let Ok(tables) = self.ask(CoordinatorClient::tables).await {
                names =
                    Rc::new(tables.into_iter().map(|table| (table.table, table.name)).collect());
            }
            *cached = Some((Instant::now(), names.clone()));
        }
        names
    }
}
