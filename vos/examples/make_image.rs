//! Writes images of the present media format for `tests/store/golden.rs`: for each kind of media, with and without a far tier.
//! One more has one space and a heap of two files, and the last one a hollow extent besides. Run it once per format:
//!
//! ```sh
//! PMEM_IS_PMEM_FORCE=1 cargo run -p daos-vos --example make_image -- FOLDER
//! ```

use std::{fs, path::Path};

use daos_types::{Cookie, Epoch, Writer, WriterKind};
use daos_vos::{Conflict, Error, KeyUpdate, MediaKind, Pool, Update, Value};
use daos_xstream::Env;
use daos_xstream_sim::{Config, Loss, Simulation};
use uuid::Uuid;

#[path = "../tests/store/support/mod.rs"]
mod support;
use support::{driver::crc, far_sample, hollow_sample, image, sample};

fn main() {
    let folder = std::env::args().nth(1).expect("a folder to write the images to");
    let folder = Path::new(&folder);
    for has_far_tier in [false, true] {
        let (version, files) = on_wal(has_far_tier, false, false);
        write(&folder.join(format!("format-{version}.image")), &files);
        let pmem = folder.join("pmem");
        write(&folder.join(format!("format-{version}-pmem.image")), &on_pmem(&pmem, has_far_tier));
        fs::remove_file(pmem).expect("it was made");
    }
    for is_hollow in [false, true] {
        let (version, files) = on_wal(true, true, is_hollow);
        write(&folder.join(format!("format-{version}.image")), &files);
    }
}

fn write(path: &Path, files: &[(String, Vec<u8>)]) {
    let packed = image::pack(files);
    println!("{}: {} bytes", path.display(), packed.len());
    fs::write(path, packed).expect("written");
}

/// The version of the pool's format, and its files.
fn on_wal(has_far_tier: bool, is_one_space: bool, is_hollow: bool) -> (u64, Vec<(String, Vec<u8>)>) {
    let simulation = Simulation::new(1, Config::default());
    let node = simulation.add_node(1);
    let made = simulation.block_on(&node, |env| async move {
        let pool = sample::make(&env, "pool").await.expect("a pool");
        if has_far_tier {
            far_sample::add(&pool).await.expect("regions");
        }
        if is_one_space {
            outgrow_first_file(&pool).await.expect("a larger heap");
        }
        if is_hollow {
            hollow_sample::add(&pool).await.expect("a hollow extent");
        }
    });
    made.expect("the run ends");
    node.kill(Loss::Process);
    node.restart();
    // Opened once more, so that a super-block vouches for all of the log.
    let files = simulation.block_on(&node, |env| async move {
        let pool = Pool::open(&env, "pool").await.expect("the pool");
        (pool.format_version().expect("a version"), image::read_files(&env, "pool").await)
    });
    files.expect("the run ends")
}

/// Makes the pool one space, and fills another container with zeros, which an image leaves out. The last value is in the log only.
async fn outgrow_first_file<E: Env>(pool: &Pool<E>) -> Result<(), Error> {
    pool.resize(32 << 20).await?;
    let (uuid, zeros) = (Uuid::from_u128(0x5eed_00ff), vec![0; 32 << 10]);
    let _ = pool.container_create(uuid)?;
    let container = pool.container_open(uuid)?;
    let writer = Writer { cookie: Cookie(1), map_version: 3, kind: WriterKind::Application };
    for key in 0..140 {
        pool.checkpoint().await?;
        let keys = [KeyUpdate { key: &[key], value: Some(Value::Inline(&zeros, crc(&zeros))) }];
        let _ =
            container.update(sample::kv(), Epoch(1), writer, Conflict::Refuse, &Update::KeyValue(&keys))?;
    }
    pool.flush().await.map(drop)
}

/// The file `blocks`, then the arena as `pmem`.
fn on_pmem(file: &Path, has_far_tier: bool) -> Vec<(String, Vec<u8>)> {
    let simulation = Simulation::new(1, Config::default());
    let node = simulation.add_node(1);
    let media = MediaKind::Pmem { file: file.to_owned() };
    let files = simulation.block_on(&node, |env| async move {
        let pool = sample::make_on(&env, "pool", media).await.expect("a pool (with PMEM_IS_PMEM_FORCE=1)");
        if has_far_tier {
            far_sample::add(&pool).await.expect("regions");
        }
        drop(pool);
        image::read_files(&env, "pool").await
    });
    let mut files = files.expect("the run ends");
    files.push(("pmem".to_owned(), fs::read(file).expect("the arena")));
    files
}
