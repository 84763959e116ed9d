//! Clients that add to hot counters. Each phase of a run has its own keys, so that the adds whose fate is open do
//! not pile up and blur the [ledger](crate::check::stock).

use ramkeep_client::internal::WaitingHost;
use ramkeep_client::{AnyOperation, Error, NewObject, NewValue, Object, Outcome};
use ramkeep_resp::core::{FrontHost, HostTransaction};
use ramkeep_wire::TableId;
use ramkeep_wire::data::Addition;

use super::WaitingClient;
use super::keys::SimWaitingTable;
use crate::check::stock::{StockChange, StockSighting};
use crate::check::waits::SendingFate;
use crate::node::SimHost;

type Transaction = <SimHost as FrontHost>::Transaction;

/// The operations of a client in one turn.
const OPERATIONS: usize = 20;
/// Two counters that count the same transactions.
const TWINS: [&str; 2] = ["sales", "receipts"];
/// The microseconds for which all clients repeat the same request.
const REQUEST_TIME: u64 = 30_000;

struct Shop<'s> {
    client: &'s WaitingClient,
    table: SimWaitingTable<'s>,
    phase: u64,
}

fn counter_of(object: Option<Object>) -> i64 {
    object.map_or(0, |object| object.counter().expect("an add writes a counter"))
}

impl WaitingClient {
    pub(super) async fn use_stock(&self, phase: u64) -> Option<()> {
        let shop = Shop { client: self, table: self.table().await?, phase };
        for _ in 0..OPERATIONS {
            match self.below(8) {
                0 => shop.check_twins().await?,
                1 => shop.read_stock().await?,
                2 | 3 => shop.repeat_request().await?,
                _ => shop.change_stock().await?,
            }
        }
        Some(())
    }
}

impl Shop<'_> {
    fn id(&self) -> TableId {
        self.table.table()
    }

    fn key(&self, name: &str) -> String {
        format!("shop/{}/{name}", self.phase)
    }

    /// Records that the stock was in this range at some moment since `began`.
    fn record_sighting(&self, began: u64, least: i64, most: i64) {
        let sighting = StockSighting { began, ended: self.client.tick(), least, most };
        self.client.front.host.log(format_args!("stock {}: {sighting:?}", self.phase));
        self.client.history().waits.stocks.entry(self.phase).or_default().sightings.push(sighting);
    }

    fn record_change(&self, began: u64, delta: i64, fate: SendingFate) {
        let change = StockChange { delta, fate };
        self.client.front.host.log(format_args!("stock {} at {began}: {change:?}", self.phase));
        let mut history = self.client.history();
        history.waits.stocks.entry(self.phase).or_default().changes.insert(began, change);
    }

    async fn read_stock(&self) -> Option<()> {
        let began = self.client.tick();
        let stock = counter_of(self.table.read(self.key("stock").as_bytes()).await?);
        self.record_sighting(began, stock, stock);
        Some(())
    }

    /// Sells or restocks.
    async fn change_stock(&self) -> Option<()> {
        let delta = [-2, -1, -1, 3][self.client.below(4) as usize];
        let began = self.client.tick();
        self.record_change(began, delta, SendingFate::Open);
        let result = self.add_in_some_way(Addition::new(delta, 0..)).await;
        let fate = match &result {
            Ok(_) => SendingFate::Done(self.client.tick()),
            Err(Error::Timeout { maybe_applied: true }) => SendingFate::Open,
            Err(_) => SendingFate::Refused,
        };
        self.record_change(began, delta, fate);
        match result {
            Ok(sum) => {
                self.client.history().counts.waits.adds += 1;
                self.record_sighting(began, sum.unwrap_or(0), sum.unwrap_or(i64::MAX));
            }
            Err(Error::OutOfBounds { .. }) => {
                self.client.history().counts.waits.sold_out += 1;
                self.record_sighting(began, 0, -delta - 1);
            }
            Err(_) => return None,
        }
        Some(())
    }

    /// Adds to the stock. Returns the sum, if the chosen way shows it.
    async fn add_in_some_way(&self, addition: Addition) -> Result<Option<i64>, Error> {
        let host = &self.client.front.host;
        let stock = self.key("stock");
        if self.client.below(4) == 0 {
            let addition = &addition.to_bytes();
            let key = stock.as_bytes();
            let increment = AnyOperation::IncrementWithin { table: self.id(), key, addition };
            let deadline = self.table.now() + self.table.operation_timeout();
            return match self.table.run(increment, deadline).await? {
                Outcome::Incremented { value, .. } => Ok(Some(value)),
                other => unreachable!("an increment has got {other:?}"),
            };
        }
        let is_counted = self.client.below(4) > 0;
        let reads_sum = self.client.below(4) == 0;
        let sale = async |transaction: &mut Transaction| {
            transaction.add(self.id(), &stock, addition);
            for twin in TWINS.iter().filter(|_| is_counted) {
                transaction.add(self.id(), &self.key(twin), Addition::new(1, ..));
            }
            if !reads_sum {
                return Ok(None);
            }
            Ok(Some(counter_of(transaction.read(&self.id(), stock.as_bytes()).await?)))
        };
        host.transact(None, sale).await
    }

    async fn check_twins(&self) -> Option<()> {
        let keys = TWINS.map(|twin| self.key(twin));
        let read =
            async |transaction: &mut Transaction| transaction.multi_read(&self.id(), &keys).await;
        let twins = self.client.front.host.transact(None, read).await.ok()?;
        let counts = Vec::from_iter(twins.into_iter().map(counter_of));
        if counts[0] != counts[1] {
            self.client.history().waits.stale.push(format!("the stock's {keys:?} are {counts:?}"));
        }
        Some(())
    }

    /// Takes the only seat, unless the order for it exists. Both change together, so the seat is never "sold out".
    async fn repeat_request(&self) -> Option<()> {
        let request = self.client.front.host.true_time().0 / REQUEST_TIME;
        let [order, seat] = ["order", "seat"].map(|kind| self.key(&format!("{kind}/{request}")));
        let book = async |transaction: &mut Transaction| {
            if transaction.read(&self.id(), order.as_bytes()).await?.is_none() {
                self.client.sleep_up_to(20_000).await;
                let object = NewObject { value: NewValue::Bytes(b"order"), ttl: None };
                transaction.put(&self.id(), order.as_bytes(), Some(object));
                transaction.add(self.id(), &seat, Addition::new(1, ..=1));
            }
            Ok(())
        };
        let booked = self.client.front.host.transact(None, book).await;
        if let Err(Error::OutOfBounds { .. }) = booked {
            self.client.history().waits.stale.push(format!("{seat} is sold out without its order"));
        }
        booked.ok()
    }
}
