//! Files that another client changes, moves or replaces meanwhile.

use daos::{ContainerKind, ContainerProperties, copy};
use daos_xstream::{Clock, Env, both};

use crate::{
    common::Cluster,
    history::pool_with,
    restoring::{FAR, mine, pause, posix, put},
};

/// It was the time of the next sync, which a mount makes for `stat`.
#[test]
fn a_file_has_the_time_of_its_last_write() {
    for kind in [ContainerKind::Timed, ContainerKind::Transactional] {
        Cluster::new(1).run(move |client| async move {
            let (_, container) = pool_with(&client, posix(kind)).await;
            let (fs, other) = (container.mount().await.unwrap(), container.mount().await.unwrap());
            let file = fs.create("/file", mine()).await.unwrap();
            for other_writes_later in [false, true] {
                pause(&container, 2).await;
                file.write_at(FAR, b"data").await.unwrap();
                if other_writes_later {
                    pause(&container, 2).await;
                    put(&other, "/file", FAR, b"more").await;
                }
                let written = client.env().clock().wall().0;
                for _ in 0..2 {
                    pause(&container, 2).await;
                    file.sync().await.unwrap();
                    let inode = file.stat().await.unwrap();
                    let seconds_off =
                        [inode.modified, inode.changed].map(|time| time.abs_diff(written) / 1_000_000_000);
                    assert_eq!(seconds_off, [0, 0], "{kind:?}");
                }
            }
        });
    }
}

#[test]
fn a_file_that_gets_new_contents_has_no_size_in_between() {
    const SIZES: [usize; 5] = [100_000, 3, 50_000, 200_000, 5000];
    Cluster::new(1).run(|client| async move {
        let (_, container) = pool_with(&client, posix(ContainerKind::Timed)).await;
        let (fs, other) = (container.mount().await.unwrap(), container.mount().await.unwrap());
        let fill = async {
            let (file, _) = fs.create_filled(b"/file", mine(), &vec![1; SIZES[0]]).await.unwrap();
            for size in SIZES {
                assert_eq!(file.refill(&vec![size as u8; size]).await, Ok(size));
                assert!(fs.read_file("/file").await.unwrap() == vec![size as u8; size]);
            }
        };
        let look = async {
            while let size = other.stat("/file").await.ok().map(|inode| inode.size as usize)
                && size != Some(SIZES[4])
            {
                assert!(size.is_none_or(|size| SIZES.contains(&size)), "{size:?}");
            }
        };
        both(fill, look).await;
    });
}

#[test]
fn a_copy_that_fails_removes_only_its_own_file() {
    Cluster::new(1).run(|client| async move {
        let properties = ContainerProperties { quota: 4 << 20, ..posix(ContainerKind::Timed) };
        let (_, container) = pool_with(&client, properties).await;
        let fs = container.mount().await.unwrap();
        put(&fs, "/theirs", 0, b"theirs").await;
        put(&fs, "/large", 0, &vec![1; 3 << 20]).await;
        let options = copy::CopyOptions { chunks_in_flight: 1, chunk_bytes: 1 << 18, ..Default::default() };
        let copy = || {
            copy::between_with(
                &container,
                b"/large",
                &container,
                b"/copy",
                options,
                copy::Trust::Trusted,
                |_| {},
            )
        };
        copy().await.unwrap_err();
        fs.stat("/copy").await.unwrap_err();
        let replace = async {
            while fs.stat("/copy").await.is_err() {}
            fs.rename("/theirs", "/copy").await.unwrap();
        };
        both(copy(), replace).await.0.unwrap_err();
        assert_eq!(fs.read_file("/copy").await.unwrap(), b"theirs");
    });
}
