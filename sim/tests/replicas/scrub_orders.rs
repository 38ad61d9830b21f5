//! The scrub that follows when a disk has gone back.

use super::*;

/// While one vpool had no primary, all others were scrubbed again every two seconds.
#[test]
fn each_vpool_is_scrubbed_once_although_one_has_no_primary() {
    let system = System::with_cores(0, &[1; 3], 1);
    system.make_pool(&[0, 1, 2]);
    let images: Vec<_> = system.engines.iter().map(|engine| engine.disk().save()).collect();
    system.do_task(async |_, service| {
        let kv = open(&service).await;
        for key in 0..48 {
            kv.put(EPOCH_NOW, &[key], b"new").await.expect("written");
        }
    });
    system.run(Duration::from_secs(7));
    for rank in system.vpools()[0].replicas.iter().map(|rank| *rank as usize) {
        system.engines[rank].kill(Loss::Power);
        system.engines[rank].disk().restore(&images[rank], "vpools");
        system.start_again(rank);
    }
    let passes_after = |seconds| {
        system.run(Duration::from_secs(seconds));
        (0..3).flat_map(|rank| system.hosted(rank)).map(|target| target.usage().scrub.passes).sum::<u64>()
    };
    let passes = passes_after(12);
    assert!(passes > 0 && system.primaries()[0].is_none());
    assert_eq!(passes_after(5), passes);
    system.do_task(async |_, service| service.pool_accept_loss(name("tank"), None).await.expect("accepted"));
    assert!(passes_after(5) > passes, "the last vpool is scrubbed when it serves");
}
