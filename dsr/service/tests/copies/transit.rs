//! Large writes reach a copy by bulk transfer, which the checksum of the message does not cover.

use daos_xstream::timeout;

use super::*;

/// Writes to a copied file while so many transfers are damaged. Returns whether the copy is equal; `None` if it is lost.
fn is_equal_after(damaged: u32, bug: Option<Bug>) -> Option<bool> {
    let sim = Simulation::new(1, Config::default());
    bug.into_iter().for_each(|bug| sim.plant(bug));
    let (engine, other, _holder) = pair(&sim);
    let (place, holder) = (destination(&other), other.clone());
    let written = sim.block_on(&engine, async move |env| {
        let sender = Sender::new(&Endpoint::new(&env, EndpointConfig::default()), VPOOL);
        env.media().copy_to(Rc::new(sender.clone()));
        let options = OpenOptions { create_new: true, size: PIECE_BYTES, ..OpenOptions::default() };
        let file = env.media().open(&data(VPOOL), options).await.expect("a file");
        sender.resync(place, 1, false).await.expect("copied");
        holder.damage_transfers(damaged);
        let write = file.write(0, IoBuffer::copy_of(&[7; 64 << 10]), Durability::Durable);
        match timeout(env.clock(), env.clock().now() + Duration::from_secs(2), write).await {
            Ok((_, written)) => written.is_ok(),
            Err(_) => sender.state() != LinkState::Lost { was_in_sync: true },
        }
    });
    let digest = |node: &Node| node.disk().digest(&data(VPOOL)).expect("a file");
    let is_equal = || digest(&engine) == digest(&other);
    written.expect("it ends").then(is_equal)
}

/// The holder stored whatever arrived, and the write was acknowledged.
#[test]
fn a_write_that_is_damaged_in_transit_is_sent_again() {
    assert_eq!(is_equal_after(3, None), Some(true));
    assert_eq!(is_equal_after(3, Some(Bug::UncheckedTransfer)), Some(false), "the check sees nothing");
}

#[test]
fn a_copy_that_gets_only_damaged_writes_is_given_up() {
    assert_eq!(is_equal_after(u32::MAX, None), None);
}
