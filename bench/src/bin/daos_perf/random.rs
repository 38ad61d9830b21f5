//! Small reads at random places of a large array, which lies on all targets and was written in pieces of 1 MiB.

use std::rc::Rc;

use daos::{Client, Container, Epoch, ObjectType};
use daos_bench::meter::Measured;
use daos_xstream::{IoBuffer, join_all};

use crate::load;

pub const CASE: &str = "random-read";
pub const READ_BYTES: usize = 4096;
pub const DEPTH: u32 = 64;

const ARRAY_MIB: u64 = 512;

pub fn measure(
    client: &Client,
    pid: u32,
    container: &Container,
    epoch: Epoch,
    seconds: f64,
) -> anyhow::Result<Measured> {
    let array = Rc::new(container.array(container.new_object_id(ObjectType::Array, Some("SX"))?)?);
    let write = |piece: u64| array.write(epoch, piece << 20, IoBuffer::copy_of(&vec![piece as u8; 1 << 20]));
    for first in (0..ARRAY_MIB).step_by(8) {
        client
            .block_on(join_all((first..first + 8).map(write)))
            .into_iter()
            .try_for_each(|(_, written)| written)?;
    }
    let read = move |number: u64| {
        let (array, dice) = (array.clone(), number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32);
        async move {
            let offset = dice * READ_BYTES as u64 % (ARRAY_MIB << 20);
            let (bytes, read) = array.read(epoch, offset, IoBuffer::for_overwrite(READ_BYTES)).await;
            read?;
            anyhow::ensure!(bytes.as_slice()[0] == (offset >> 20) as u8, "wrong bytes at {offset}");
            Ok(())
        }
    };
    load::run(client, pid, seconds, DEPTH, &Rc::default(), &Rc::new(read))
}
