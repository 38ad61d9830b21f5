//! Clients that move money between accounts in optimistic transactions. The accounts lie in objects of all types, on several vpools.
//!
//! # Invariants
//!
//! * Whoever reads all accounts in a transaction finds their sum unchanged, whether it commits or not.
//! * No two partners are in debt together, although a transfer only reads the partner of the account that pays.
//! * A store never has more than [`TOKENS_MAX`] tokens, although whoever adds one has only listed them.
//! * The balances are those of the receipts. Each acknowledged transfer has one, and none that was refused.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    error::Error,
    rc::Rc,
    time::Duration,
};

use daos_dsm::{
    access::Capabilities,
    client::{DsmError, OpenOptions, PoolHandle},
    rpc::{
        control::{ContainerProperties, History},
        object::EPOCH_NOW,
    },
};
use daos_dsr::{
    class::{CELL_BYTES, SX, object_id},
    client::{Anchor, Array, Container, Document, DsrError, Edit, Kv, ReadScope, Wanted},
};
use daos_types::ObjectType;
use daos_xstream::{Clock, Env, IoBuffer, Rng};
use daos_xstream_sim::SimEnv;

use crate::{
    cluster::{Shared, pool_name},
    hits::Hit,
    violation::Rule,
};

type Transaction = daos_dsr::client::Transaction<SimEnv>;

const LABEL: &str = "transfers";
/// Two in a store, two in an array, two in a document. Partners are three apart.
const ACCOUNTS: u8 = 6;
/// What two partners may owe together.
const CREDIT: i64 = 10;
const TOKENS_MAX: usize = 2;
/// Attempts in one life of a client.
const ATTEMPTS: u32 = 16;

/// The payer, the payee, the amount, and a unique number.
type Receipt = [u8; 8];

/// What all know.
#[derive(Default)]
pub struct State {
    attempts: Cell<u32>,
    acknowledged: RefCell<BTreeSet<Receipt>>,
    refused: RefCell<BTreeSet<Receipt>>,
}

/// The objects, as one client has them open.
struct Bank<'a> {
    shared: &'a Shared,
    objects: Container<SimEnv>,
    kv: Kv<Container<SimEnv>>,
    array: Array<Container<SimEnv>>,
    document: Document<Container<SimEnv>>,
    receipts: Kv<Container<SimEnv>>,
    tokens: Kv<Container<SimEnv>>,
}

fn partner_of(account: u8) -> u8 {
    (account + ACCOUNTS / 2) % ACCOUNTS
}

async fn keys(transaction: &Transaction, kv: &Kv<Container<SimEnv>>) -> Result<Vec<Vec<u8>>, DsrError> {
    let (mut keys, mut anchor) = (Vec::new(), Some(Anchor::default()));
    while let Some(from) = anchor {
        let page = transaction.read(kv.id(), ReadScope::Object, kv.list(EPOCH_NOW, &from, 500)).await?;
        keys.extend(page.items);
        anchor = page.next;
    }
    Ok(keys)
}

impl Bank<'_> {
    fn check(&self, holds: bool, story: impl FnOnce() -> String) {
        let mut model = self.shared.model.borrow_mut();
        model.comparisons += 1;
        if !holds {
            model.violate(Rule::Serializable, story());
        }
    }

    async fn balance(&self, transaction: &Transaction, account: u8) -> Result<i64, DsrError> {
        let (key, offset) = (&[account][..], u64::from(account) * CELL_BYTES);
        let bytes = match account {
            0..2 => {
                let found = transaction.read(self.kv.id(), ReadScope::Key(key), self.kv.get(EPOCH_NOW, key));
                found.await?.value().unwrap_or_default()
            }
            2..4 => {
                let read = async {
                    let (bytes, read) = self.array.read(EPOCH_NOW, offset, IoBuffer::zeroed(8)).await;
                    read.map(|_| bytes.as_slice().to_vec())
                };
                transaction.read(self.array.id(), ReadScope::Bytes(offset..offset + 8), read).await?
            }
            _ => {
                let wanted = [Wanted::Records { akey: b"balance", record_bytes: 8, first: 7, count: 1 }];
                let read = self.document.read(EPOCH_NOW, key, &wanted);
                transaction.read(self.document.id(), ReadScope::Key(key), read).await?.remove(0).bytes
            }
        };
        Ok(bytes.first_chunk().copied().map_or(0, i64::from_le_bytes))
    }

    async fn set_balance(
        &self,
        transaction: &Transaction,
        account: u8,
        balance: i64,
    ) -> Result<(), DsrError> {
        let (key, data) = (&[account][..], &balance.to_le_bytes()[..]);
        match account {
            0..2 => transaction.set(self.kv.id(), key, (balance != 0).then_some(data)),
            2..4 => transaction.write(self.array.id(), u64::from(account) * CELL_BYTES, data).await,
            _ if balance == 0 => transaction.remove_dkey(self.document.id(), key),
            _ => {
                let write = Edit::Write { akey: b"balance", record_bytes: 8, first: 7, data };
                transaction.edit(self.document.id(), key, &[write]).await
            }
        }
    }

    async fn transfer(&self, transaction: &Transaction, receipt: Receipt) -> Result<(), DsrError> {
        let ([from, to, amount, ..], state) = (receipt, &self.shared.transfers);
        let left = self.balance(transaction, from).await? - i64::from(amount);
        if from == to || left + self.balance(transaction, partner_of(from)).await? < -CREDIT {
            return Ok(());
        }
        let reached = self.balance(transaction, to).await? + i64::from(amount);
        self.set_balance(transaction, from, left).await?;
        self.set_balance(transaction, to, reached).await?;
        transaction.set(self.receipts.id(), &receipt, Some(b"paid"))?;
        let committed = transaction.commit().await;
        match &committed {
            Ok(()) => state.acknowledged.borrow_mut().insert(receipt),
            Err(error) => error.nothing_changed() && state.refused.borrow_mut().insert(receipt),
        };
        committed
    }

    async fn check_balances(&self, transaction: &Transaction) -> Result<Vec<i64>, DsrError> {
        let mut balances = Vec::new();
        for account in 0..ACCOUNTS {
            balances.push(self.balance(transaction, account).await?);
        }
        let of_both = |account| balances[usize::from(account)] + balances[usize::from(partner_of(account))];
        let holds =
            balances.iter().sum::<i64>() == 0 && (0..ACCOUNTS).all(|account| of_both(account) >= -CREDIT);
        self.check(holds, || format!("a transaction has read the balances {balances:?}"));
        Ok(balances)
    }

    async fn turn_token(&self, transaction: &Transaction, new: &[u8]) -> Result<(), DsrError> {
        let tokens = keys(transaction, &self.tokens).await?;
        self.check(tokens.len() <= TOKENS_MAX, || format!("there are {} tokens", tokens.len()));
        match tokens.len() < TOKENS_MAX {
            true => transaction.set(self.tokens.id(), new, Some(b"taken"))?,
            false => transaction.set(self.tokens.id(), &tokens[0], None)?,
        }
        transaction.commit().await
    }

    /// One attempt, by dice.
    async fn work(&self, env: &SimEnv) -> Result<(), DsrError> {
        let (attempts, below) = (&self.shared.transfers.attempts, |end: u8| env.rng().next_u64() as u8 % end);
        let [a, b, c, d] = attempts.replace(attempts.get() + 1).to_le_bytes();
        let (kind, receipt) = (below(8), [below(ACCOUNTS), below(ACCOUNTS), 1 + below(10), 0, a, b, c, d]);
        let transaction = Transaction::begin(&self.objects)?;
        let outcome = match kind {
            0..4 => self.transfer(&transaction, receipt).await,
            4..6 => self.check_balances(&transaction).await.map(drop),
            _ => self.turn_token(&transaction, &receipt).await,
        };
        self.shared.log(|| format!("-- transfers: call {kind} with {receipt:?}: {outcome:?}"));
        if outcome == Err(DsrError::Conflict) {
            self.shared.hit(Hit::Conflict);
            return Ok(());
        }
        outcome
    }

    async fn check_receipts(&self, transaction: &Transaction) -> Result<(), DsrError> {
        let state = &self.shared.transfers;
        let acknowledged = state.acknowledged.borrow().clone();
        let mut balances = self.check_balances(transaction).await?;
        let stored = keys(transaction, &self.receipts).await?;
        let stored: BTreeSet<Receipt> = stored.iter().filter_map(|key| key.first_chunk().copied()).collect();
        for &[from, to, amount, ..] in &stored {
            balances[usize::from(from)] += i64::from(amount);
            balances[usize::from(to)] -= i64::from(amount);
        }
        self.check(balances.iter().all(|left| *left == 0), || format!("no receipts explain {balances:?}"));
        self.check(stored.is_superset(&acknowledged), || "an acknowledged transfer is lost".to_owned());
        self.check(stored.is_disjoint(&state.refused.borrow()), || "a refused transfer was made".to_owned());
        Ok(())
    }
}

pub(crate) async fn set_up(pool: &PoolHandle<SimEnv>) -> Result<(), DsmError> {
    let properties = ContainerProperties { history: History::None, ..ContainerProperties::default() };
    pool.container_create(LABEL.parse().ok(), properties, None).await.map(drop)
}

/// Opens the objects for `work`.
async fn visit(
    env: &SimEnv,
    shared: &Shared,
    work: impl AsyncFnOnce(&Bank<'_>) -> Result<(), DsrError>,
) -> Result<(), Box<dyn Error>> {
    let pool = shared.service(env).pool_connect(pool_name(), Capabilities::ALL).await?;
    let worked = async {
        let objects = Container::new(&pool.container_open(LABEL.parse()?, OpenOptions::WRITE).await?);
        let [kv, receipts, tokens] =
            [1, 2, 3].map(|number| Kv::open(&objects, object_id(ObjectType::KeyValue, SX, (0, 0, number))));
        let array = Array::open(&objects, object_id(ObjectType::Array, SX, (0, 0, 1)))?;
        let document = Document::open(&objects, object_id(ObjectType::Document, SX, (0, 0, 1)))?;
        Ok(work(&Bank { shared, objects, kv: kv?, array, document, receipts: receipts?, tokens: tokens? })
            .await?)
    };
    let worked = worked.await;
    pool.disconnect().await?;
    worked
}

/// A life of a client.
pub(crate) async fn live(env: SimEnv, shared: Rc<Shared>) {
    let work = async |bank: &Bank<'_>| {
        for _ in (0..ATTEMPTS).take_while(|_| !shared.calm.get()) {
            bank.work(&env).await?;
            // All wake at the same moments, so that they meet.
            let (now, period) = (env.clock().now(), Duration::from_millis(256 >> (env.rng().next_u64() % 4)));
            env.clock()
                .sleep_until(now + (period - Duration::from_nanos(now.0 % period.as_nanos() as u64)))
                .await;
        }
        Ok(())
    };
    // It may be evicted, or find media that have failed.
    let outcome = visit(&env, &shared, work).await;
    shared.log(|| format!("-- transfers: {outcome:?}"));
}

/// When all is over the receipts explain the balances.
pub(crate) async fn audit(env: SimEnv, shared: Rc<Shared>) {
    let compare = async |bank: &Bank<'_>| {
        Transaction::run(&bank.objects, async |transaction| bank.check_receipts(transaction).await).await
    };
    if let Err(error) = visit(&env, &shared, compare).await {
        shared.model.borrow_mut().violate(Rule::Serializable, format!("when all is over: {error}"));
    }
}
