//! How connections and users share an endpoint's places for requests and its memory for bulk transfers.
//!
//! ```text
//! connection ──► user: shared part, or one transfer from the reserve ──► endpoint: the same, one for each user
//! ```
//!
//! # Invariants
//!
//! * A connection holds at most one transfer from its user's reserve, and a user at most one from the endpoint's reserve.
//!   So transfers that stall fill the shared parts only, and other connections and users still find room at once.
//! * Every queue is first come, first served, so small transfers never starve a large one.
//! * Room is taken in the order of the diagram, so no two requests wait for each other.
//! * Taking room that is free allocates nothing.
//! * Long polls have places of their own, so idle clients take none from requests. One user has at most three quarters of them.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use super::EndpointConfig;
use crate::{
    Either, race,
    sync::{Budget, Share},
};

/// Places for long polls, for each place for requests. A poll holds little memory, and no work.
const POLLS_PER_REQUEST: u32 = 8;

/// The right to hold memory for a bulk transfer, until it is dropped. Connections, users and the endpoint each have a limit.
#[must_use = "the memory is to be given back after this, not before"]
pub struct BulkRoom {
    _bytes: Share,
    _tiers: Option<[Grant; 2]>,
}

impl BulkRoom {
    /// Room from a budget that clients have no part in.
    pub(super) fn apart(bytes: Share) -> Self {
        Self { _bytes: bytes, _tiers: None }
    }
}

/// Bytes from a [`Tier`], with the member's ticket if they come from the reserve.
struct Grant {
    _bytes: Share,
    _ticket: Option<Share>,
}

/// Memory that several members compete for: the connections of a user, or the users of an endpoint.
struct Tier {
    shared: Rc<Budget>,
    reserve: Rc<Budget>,
}

impl Tier {
    fn new(bytes: u64, reserve_bytes: u64) -> Self {
        Self { shared: Budget::new(bytes - reserve_bytes), reserve: Budget::new(reserve_bytes) }
    }

    /// `ticket` is the member's right to one transfer from the reserve.
    fn try_take(&self, ticket: &Rc<Budget>, bytes: u64) -> Option<Grant> {
        if let Some(shared) = self.shared.try_take(bytes) {
            return Some(Grant { _bytes: shared, _ticket: None });
        }
        let ticket = ticket.try_take(1)?;
        Some(Grant { _bytes: self.reserve.try_take(bytes)?, _ticket: Some(ticket) })
    }

    async fn take(&self, ticket: &Rc<Budget>, bytes: u64) -> Grant {
        if let Some(grant) = self.try_take(ticket, bytes) {
            return grant;
        }
        let from_reserve = async {
            let ticket = ticket.take(1).await;
            Grant { _bytes: self.reserve.take(bytes).await, _ticket: Some(ticket) }
        };
        match race(self.shared.take(bytes), from_reserve).await {
            Either::First(shared) => Grant { _bytes: shared, _ticket: None },
            Either::Second(grant) => grant,
        }
    }
}

/// The state of one user, shared by all of that user's connections.
pub(super) struct User {
    /// Requests that are being served.
    pub requests_open: Cell<u32>,
    polls_open: Cell<u32>,
    bulk: Tier,
    ticket: Rc<Budget>,
}

/// The part that one connection has.
pub(super) struct Client {
    pub user: Rc<User>,
    /// The peer is another engine of the system.
    pub is_engine: bool,
    bulk: Rc<Budget>,
    ticket: Rc<Budget>,
}

/// The shares of one endpoint.
pub(super) struct Shares {
    bulk: Tier,
    bytes_max: u64,
    bytes_per_user_max: u64,
    bytes_per_peer_max: u64,
    polls_open: Cell<u32>,
    polls_max: u32,
    /// A user lives as long as a connection or a request refers to it, so reconnecting gains nothing.
    users: RefCell<BTreeMap<u32, Weak<User>>>,
}

impl Shares {
    pub fn new(config: &EndpointConfig) -> Self {
        Self {
            bulk: Tier::new(config.bulk_bytes_max, config.bulk_bytes_max / 4),
            bytes_max: config.bulk_bytes_max,
            bytes_per_user_max: EndpointConfig::BULK_BYTES_PER_USER_MAX,
            bytes_per_peer_max: config.bulk_bytes_per_peer_max,
            polls_open: Cell::new(0),
            polls_max: config.requests_max.saturating_mul(POLLS_PER_REQUEST),
            users: RefCell::default(),
        }
    }

    /// The part of a new connection. Without a `uid` the connection counts as a user of its own.
    pub fn client(&self, uid: Option<u32>, is_engine: bool) -> Client {
        let user = uid.map_or_else(|| self.new_user(), |uid| self.user(uid));
        Client { user, is_engine, bulk: Budget::new(self.bytes_per_peer_max), ticket: Budget::new(1) }
    }

    fn user(&self, uid: u32) -> Rc<User> {
        let mut users = self.users.borrow_mut();
        users.get(&uid).and_then(Weak::upgrade).unwrap_or_else(|| {
            let user = self.new_user();
            users.retain(|_, other| other.strong_count() > 0);
            users.insert(uid, Rc::downgrade(&user));
            user
        })
    }

    fn new_user(&self) -> Rc<User> {
        // One user often runs many processes, so most of a user's memory is reserve.
        let bulk = Tier::new(self.bytes_per_user_max, self.bytes_per_user_max / 4 * 3);
        Rc::new(User { requests_open: Cell::new(0), polls_open: Cell::new(0), bulk, ticket: Budget::new(1) })
    }

    /// Takes a place for a long poll, if one is free.
    pub fn begin_poll(&self, user: &User) -> bool {
        let is_free =
            self.polls_open.get() < self.polls_max && user.polls_open.get() < self.polls_max / 4 * 3;
        if is_free {
            self.polls_open.update(|open| open + 1);
            user.polls_open.update(|open| open + 1);
        }
        is_free
    }

    /// Gives that place back.
    pub fn end_poll(&self, user: &User) {
        self.polls_open.update(|open| open - 1);
        user.polls_open.update(|open| open - 1);
    }

    /// Bytes that bulk transfers hold.
    pub fn bytes_held(&self) -> u64 {
        self.bytes_max - self.bulk.shared.free() - self.bulk.reserve.free()
    }

    /// Room for `bytes`, if it is free now.
    pub fn try_room(&self, client: &Client, bytes: u64) -> Option<BulkRoom> {
        let bytes = bytes.min(self.bytes_per_peer_max);
        let own = client.bulk.try_take(bytes)?;
        let of_user = client.user.bulk.try_take(&client.ticket, bytes)?;
        let of_all = self.bulk.try_take(&client.user.ticket, bytes)?;
        Some(BulkRoom { _bytes: own, _tiers: Some([of_user, of_all]) })
    }

    /// Room for `bytes`, once it is free.
    pub async fn room(&self, client: &Client, bytes: u64) -> BulkRoom {
        // A request may name any length. It must not take more from the others than its connection may hold.
        let bytes = bytes.min(self.bytes_per_peer_max);
        let own = client.bulk.take(bytes).await;
        let of_user = client.user.bulk.take(&client.ticket, bytes).await;
        let of_all = self.bulk.take(&client.user.ticket, bytes).await;
        BulkRoom { _bytes: own, _tiers: Some([of_user, of_all]) }
    }
}
