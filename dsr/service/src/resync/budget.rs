//! The system's `resync_rate`: each step of a resync books its time on the drive that it reads, and on the one that it writes.
//!
//! An engine's first xstream keeps the bookings of all its drives. A folder counts as one drive.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use daos_xstream::{Clock, CoreId, Env, Time, submit_to};
use serde::{Deserialize, Serialize};

/// No step takes longer at the lowest rate.
const BOOKING_MAX: Duration = Duration::from_secs(1);

/// The body of [`BOOK`](crate::wire::procedure::BOOK).
#[derive(Serialize, Deserialize)]
pub struct Booking {
    pub session: u64,
    pub path: String,
    pub offset: u64,
    pub time: Duration,
}

/// When each drive is free again.
#[derive(Default)]
struct Bookings(RefCell<BTreeMap<u8, Time>>);

/// Books the next free time of a drive. Returns how long it is until then.
pub async fn book<E: Env>(env: &E, drive: u8, time: Duration) -> Duration {
    let book = move |env: &E| {
        let bookings = env.locals().get::<Bookings>().unwrap_or_else(|| {
            let new = Rc::<Bookings>::default();
            env.locals().insert(new.clone());
            new
        });
        let (mut drives, now) = (bookings.0.borrow_mut(), env.clock().now());
        let start = drives.get(&drive).map_or(now, |free| now.max(*free));
        drives.insert(drive, start + time.min(BOOKING_MAX));
        std::future::ready(start.since(now))
    };
    submit_to(env, CoreId(0), book).await.unwrap_or(time)
}
