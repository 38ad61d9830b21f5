//! Dynamic and affinity classes, thresholds and listings, as people type them.

use crate::engine::Engine;

pub fn classes() {
    let engine = Engine::start();
    engine.make("512MiB");
    let daos = |line: &str| engine.daos(&line.split(' ').collect::<Vec<_>>());
    let write = |line: &str| engine.run_with("daos", &line.split(' ').collect::<Vec<_>>(), b"bytes").ok();
    daos("container create tank home --type POSIX --oclass DYN_SX --ec-threshold 16MiB").ok();
    daos("container create tank other --type POSIX --dir-oclass DYN_SX").refused(&["DYN_SX", "folder"]);
    assert_eq!(daos("container create tank other --type POSIX --ec-threshold 3MiB").code, Some(2));

    let wide = daos("object new tank home --type array").ok().trim().to_owned();
    let query = |object: &str| daos(&format!("object query tank home {object}")).ok();
    write(&format!("array write tank home {wide} --offset 15MiB"));
    assert!(query(&wide).contains("Array DYN_SX") && query(&wide).contains("it can grow to 2 parts"));
    write(&format!("array write tank home {wide} --offset 17MiB"));
    assert_eq!(query(&wide).matches("there").count(), 2);
    assert_eq!(daos(&format!("array read tank home {wide} --offset 17MiB")).ok(), "bytes");

    let near = daos("object new tank home --type kv --oclass AFF_S1 --rank 0").ok().trim().to_owned();
    daos(&format!("kv put tank home {near} key value")).ok();
    daos("object new tank home --type kv --oclass AFF_S1 --rank 7").refused(&["no target on engine 7"]);
    daos("object new tank home --type kv --oclass S1 --rank 0").refused(&["AFF_"]);

    // Superblock, root, and these two. The object index table is none of the user's.
    let all = daos("object list tank home").ok();
    let ids: Vec<&str> = all.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(ids.len() == 4 && ids.contains(&&*wide) && ids.contains(&&*near), "{all}");
    let page = daos(&format!("object list tank home --after {} --limit 2", ids[0])).ok();
    assert!(page.lines().eq(all.lines().skip(1).take(2)), "{page}");
}
