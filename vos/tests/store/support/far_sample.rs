//! Adds regions of the far tier to the sample pool, for the images of the formats that have them.

use std::rc::Rc;

use daos_types::{Epoch, ObjectId, ObjectType};
use daos_vos::{
    Conflict, Error, FarBlocks, FarPlace, FarTier, FarWork, MoveAnchor, Pool, Punch, Purpose, RegionShape,
};
use daos_xstream::{BLOCK_BYTES, Env, IoBuffer};
use uuid::Uuid;

use super::arrays::{object, read_array, write_stored, writer};

const CONTAINER: Uuid = Uuid::from_u128(0x5eed_0003);
const SHAPE: RegionShape = RegionShape { rows: 4, row_blocks: 2, width: 3, price: 3 };
pub const REGIONS: u64 = 2;
/// Each region holds one extent of the array. It begins in the second row, and ends in the third.
const EXTENT_OFFSET: u64 = 2 * BLOCK_BYTES as u64;
const EXTENT_BYTES: u64 = 3 * BLOCK_BYTES as u64;
const PUNCHED: std::ops::Range<u64> = 5_000..15_000;

/// A far tier that computes its content from the position. So an image needs no files of cells.
struct ComputedTier;

impl FarTier for ComputedTier {
    fn offer<'a>(&'a self, _: ObjectId, _: u64, _: &'a [u8]) -> FarWork<'a, Option<FarBlocks>> {
        Box::pin(async { None })
    }

    fn read(&self, place: FarPlace, bytes: u64, _: Purpose) -> FarWork<'_, Result<IoBuffer, Error>> {
        Box::pin(async move { Ok(IoBuffer::copy_of(&content(place, bytes))) })
    }
}

fn content(place: FarPlace, bytes: u64) -> Vec<u8> {
    (place.offset..place.offset + bytes).map(|at| (at % 251 + place.region * 3) as u8).collect()
}

fn extent_place(region: u64) -> FarPlace {
    FarPlace { region, offset: EXTENT_OFFSET }
}

fn array() -> ObjectId {
    object(ObjectType::Array, 4)
}

/// The note of a region. The store does not interpret it.
pub fn note(region: u64) -> Vec<u8> {
    format!("the note of region {region}").into_bytes()
}

fn checksums(region: u64) -> Vec<u32> {
    (0..SHAPE.rows * SHAPE.width).map(|cell| 0xce11_0000 + region as u32 * 0x100 + cell).collect()
}

/// Writes an array at epoch 1, moves it to the far tier, and punches a part of it at epoch 2.
pub async fn add<E: Env>(pool: &Pool<E>) -> Result<(), Error> {
    let _ = pool.container_create(CONTAINER)?;
    let container = pool.container_open(CONTAINER)?;
    for region in 0..REGIONS {
        let (place, how) = (extent_place(region), (1, 1, Conflict::Refuse));
        write_stored(pool, &container, array(), how, region * EXTENT_BYTES, &content(place, EXTENT_BYTES))
            .await?;
        assert_eq!(pool.region_create(SHAPE, &note(region))?, region);
        pool.region_set_checksums(region, 0..SHAPE.rows, &checksums(region))?;
        let near = container.movable(array(), &mut MoveAnchor::default(), u64::MAX, |at| at.is_none())?;
        assert!(container.move_far(&near[0], &FarBlocks { place, claim: Box::new(()) }, 0)?);
    }
    let _ = container.punch(array(), Epoch(2), writer(1), Conflict::Refuse, &Punch::Extent(PUNCHED))?;
    pool.flush().await.map(drop)
}

/// Panics unless the pool holds all that [`add`] wrote.
pub async fn check<E: Env>(pool: &Pool<E>) {
    let mut regions = Vec::new();
    let listed = pool.regions(|number, shape, note| {
        regions.push((number, shape, note.to_vec()));
        Ok(())
    });
    listed.expect("the regions");
    assert_eq!(regions, (0..REGIONS).map(|region| (region, SHAPE, note(region))).collect::<Vec<_>>());
    for region in 0..REGIONS {
        assert_eq!(pool.region_use(region), Ok(vec![false, true, true, false]));
        assert_eq!(pool.region_checksums(region, 0..SHAPE.rows), Ok(checksums(region)));
    }
    let tier: Rc<dyn FarTier> = Rc::new(ComputedTier);
    pool.set_far_tier(Rc::downgrade(&tier));
    let container = pool.container_open(CONTAINER).expect("the container");
    let mut wanted: Vec<u8> =
        (0..REGIONS).flat_map(|region| content(extent_place(region), EXTENT_BYTES)).collect();
    let length = wanted.len() as u64;
    assert!(read_array(pool, &container, array(), length, 1).await == wanted, "the array as written");
    wanted[PUNCHED.start as usize..PUNCHED.end as usize].fill(0);
    assert!(read_array(pool, &container, array(), length, 2).await == wanted, "the array after the punch");
}
