//! A container with a hollow extent, beside [the sample](super::sample).

use daos_types::{Epoch, EpochRange, ObjectType};
use daos_vos::{Conflict, Error, Hollowed, Pool, Stretch};
use daos_xstream::Env;
use uuid::Uuid;

use super::arrays::{object, try_read_array, write_stored};

const CONTAINER: Uuid = Uuid::from_u128(0x5eed_0006);
const BYTES: usize = 20_000;

/// Writes an array in epochs 2, 4 and 6, and hollows what no snapshot of epoch 3 shows.
pub async fn add<E: Env>(pool: &Pool<E>) -> Result<(), Error> {
    let _ = pool.container_create(CONTAINER)?;
    let (container, array) = (pool.container_open(CONTAINER)?, object(ObjectType::Array, 1));
    for epoch in [2, 4, 6] {
        write_stored(pool, &container, array, (epoch, 1, Conflict::Refuse), 0, &[epoch as u8; BYTES]).await?;
    }
    let epochs = EpochRange { low: Epoch(1), high: Epoch(9) };
    let stretch = Stretch { epochs, snapshots: &[Epoch(3)], enough_bytes: u64::MAX };
    container.hollow(stretch, Hollowed { beyond_bytes: 0, takes_aged: true }).await?;
    pool.flush().await.map(drop)
}

pub async fn check<E: Env>(pool: &Pool<E>) {
    let container = pool.paged(|| pool.container_open(CONTAINER)).await.expect("the container");
    assert_eq!(container.whole_from(), Ok(Epoch(6)));
    assert_eq!(container.usage().map(|usage| usage.data_bytes), Ok(2 * BYTES as u64));
    for (epoch, wanted) in [(3, Ok(vec![2; BYTES])), (5, Err(Error::Hollow)), (6, Ok(vec![6; BYTES]))] {
        let read = try_read_array(pool, &container, object(ObjectType::Array, 1), BYTES as u64, epoch).await;
        assert!(read == wanted, "at epoch {epoch}");
    }
}
