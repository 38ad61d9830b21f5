//! A device is enlarged.

use std::time::Duration;

use daos_drives::canaries::SHORT_DEVICE;

use super::{faults::two_files, *};

fn grow(engine: &Engine) -> u64 {
    let manager = engine.manager();
    engine.run(async move |_| manager.grow(FIRST).await.unwrap())
}

#[test]
fn a_drive_grows_despite_a_crash_at_any_step() {
    for step in 0..6 {
        let (engine, last) = (Engine::new(step, &[Roles::ALL]), 2 * BYTES_MIN - BLOCK);
        engine.store("pools/old", 40, 7).unwrap();
        let (offered, end) = (engine.capacity().bytes, engine.steps() + step);
        engine.drives[0].state().bytes *= 2;
        engine.drives[0].state().overwrite(last, block(9).as_slice());
        assert_eq!(engine.reports()[0].bytes_unused, BYTES_MIN);
        engine.node.start(|_| {
            let manager = engine.manager();
            async move { drop(manager.grow(FIRST).await) }
        });
        engine.sim.run_until(Duration::from_secs(1), || engine.steps() >= end).unwrap();
        engine.restart().unwrap();
        assert_eq!(engine.reports()[0].bytes_unused, grow(&engine));
        engine.store("pools/new", 82, 8).unwrap();
        assert!(engine.store("pools/more", 1, 8).is_err());
        for _ in 0..2 {
            engine.restart().unwrap();
            assert_eq!(engine.capacity().bytes, offered + BYTES_MIN / 16 * 15);
            assert_eq!((engine.first_byte("pools/old"), engine.first_byte("pools/new")), (Ok(7), Ok(8)));
        }
        let mut signature = [1; BLOCK_BYTES];
        engine.drives[0].state().read(last, &mut signature).unwrap();
        assert_eq!((signature[0], grow(&engine)), (0, 0));
    }
}

#[test]
fn a_device_that_has_shrunk_again_is_out_until_it_is_whole() {
    for is_planted in [false, true] {
        let (engine, paths) = two_files();
        if is_planted {
            engine.sim.plant(SHORT_DEVICE);
        }
        engine.drives[0].state().bytes *= 2;
        grow(&engine);
        for (bytes, serves) in [(BYTES_MIN, is_planted), (2 * BYTES_MIN, true)] {
            engine.drives[0].state().bytes = bytes;
            engine.restart().unwrap();
            assert_eq!(engine.first_byte(paths[0]).is_ok(), serves);
        }
    }
}
