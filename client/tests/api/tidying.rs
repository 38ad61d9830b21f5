//! A container at its quota can be tidied.

use std::rc::Rc;

use daos::{
    ContainerKind, ContainerProperties,
    fs::{
        Changes, Presence,
        mount::{Mount, MountOptions},
    },
};
use daos_xstream::rpc::Status;

use crate::{
    common::Cluster,
    history::pool_with,
    restoring::{mine, posix, put},
};

fn xattr(name: &str, value: Option<Vec<u8>>) -> Changes {
    let mut changes = Changes::default();
    changes.xattrs.push((name.into(), value, Presence::Any));
    changes
}

/// These calls write again what is left of an entry, and that was charged.
#[test]
fn a_quota_refuses_nothing_that_moves_or_shrinks_a_file() {
    for kind in [ContainerKind::Timed, ContainerKind::Transactional] {
        Cluster::new(1).run(move |client| async move {
            let (_, container) =
                pool_with(&client, ContainerProperties { quota: 64 << 10, ..posix(kind) }).await;
            let fs = container.mount().await.unwrap();
            let file = fs.create("/file", mine()).await.unwrap();
            file.write_at(0, &[1; 4000]).await.unwrap();
            for name in ["user.a", "user.b"] {
                file.apply(&xattr(name, Some(vec![2; 1000]))).await.unwrap();
            }
            put(&fs, "/ballast", 4096, &vec![3; 256 << 10]).await;
            fs.sync().await.unwrap();
            // This refusal also takes back what other targets were allowed.
            let refused = fs.open("/ballast").await.unwrap().write_at(4096, &[3; 9000]).await;
            assert_eq!(refused.unwrap_err().errno(), Status::NO_SPACE.0);

            fs.rename("/file", "/moved").await.unwrap();
            file.punch(10..20, 0).await.unwrap();
            fs.truncate("/moved", 3000).await.unwrap();
            file.apply(&xattr("user.a", None)).await.unwrap();
            for grown in
                [file.write_at(3000, &[1; 900]).await, file.apply(&xattr("user.c", Some(vec![2]))).await]
            {
                assert_eq!(grown.unwrap_err().errno(), Status::NO_SPACE.0, "{kind:?}");
            }
            fs.sync().await.unwrap();
            let expected = [&[1; 10][..], &[0; 10], &[1; 2980]].concat();
            assert!(fs.read_file("/moved").await.unwrap() == expected, "{kind:?}");
            assert_eq!(Vec::from_iter(file.extended_attributes().await.unwrap().into_values()), [[2; 1000]]);
            if kind == ContainerKind::Timed {
                // With write-back it makes the change under a lease.
                let options = MountOptions { write_back: true, warn: Rc::new(|_| {}) };
                let (mount, mut cut) = (Mount::new(fs.clone(), options), Changes::default());
                let (node, _) = mount.lookup(&mount.root(), b"moved").await.unwrap().0.unwrap();
                cut.size = Some(2000);
                mount.change(&node, cut).await.unwrap();
                mount.end().await.unwrap();
                assert!(fs.read_file("/moved").await.unwrap() == expected[..2000]);
            }
        });
    }
}
