//! The version of a file's content, from which S3 takes its ETag. An edit in place that put the time back once kept the old ETag.

use daos_dsp::{Changes, Timestamp};
use daos_xstream::IoBuffer;

use super::cluster::{Cluster, attributes};

fn time(seconds: i64) -> Changes {
    let mut changes = Changes::default();
    changes.modified = Some(Timestamp { seconds, nanoseconds: 0 });
    changes
}

#[test]
fn each_change_of_the_bytes_gives_a_new_version_and_no_other_change_does() {
    for packed in [false, true] {
        let cluster = Cluster::formatted(5, 2, packed);
        cluster.run(&cluster.client(), async |tree| {
            let (fs, bytes) = (&tree.fs, || IoBuffer::copy_of(b"new"));
            let version = async || fs.stat("/a").await.expect("there").content_version();
            let file = fs.create("/a", attributes()).await.expect("made");
            file.write_at(0, &[1; 20_000]).await.expect("written");
            file.close().await.expect("closed");
            let mut seen = vec![version().await];
            for way in 0..7 {
                let file = fs.open("/a").await.expect("opened");
                match way {
                    0 => file.write_at(1, b"new").await,
                    1 => file.write_at(9000, b"new").await,
                    2 => file.append(bytes()).await.1.map(drop),
                    3 => file.punch(5000..6000, 0).await,
                    4 => file.refill(&[2; 20_000]).await.map(drop),
                    5 => fs.truncate("/a", 19_000).await,
                    // Like a writer that dies, this stores no time when it is done.
                    _ => file.write_chunk(9000, bytes()).await.1,
                }
                .expect("changed");
                if way < 6 {
                    file.apply(&time(1000)).await.expect("put back");
                }
                file.close().await.expect("closed");
                let new = version().await;
                assert!(!seen.contains(&new), "way {way}");
                seen.push(new);

                fs.root().apply(b"a", &time(2000)).await.expect("touched");
                fs.rename("/a", "/b").await.expect("moved");
                fs.root().apply(b"b", &time(1000)).await.expect("touched");
                fs.rename("/b", "/a").await.expect("moved");
                assert_eq!(version().await, new, "way {way}");
            }
        });
    }
}
