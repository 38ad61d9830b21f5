//! What a file has beside its bytes goes with it, and gaps are where nobody wrote.

use daos_dsp::{FileOptions, FsError, Presence, Seek, SetAttributes, errno};
use daos_dsr::class::{S1, S2};
use daos_xstream::IoBuffer;
use daos_xstream_sim::seeds_of;

use super::cluster::{Cluster, attributes};

#[test]
fn extended_attributes_go_with_their_file() {
    for is_packed in [true, false] {
        let cluster = Cluster::formatted(1, 2, is_packed);
        cluster.run(&cluster.client(), |tree| async move {
            let fs = &tree.fs;
            let set = |name: &'static [u8], value: &'static [u8]| (name, Some(value));
            let file = fs.create("/f", attributes()).await.expect("made");
            file.set_extended_attribute(set(b"user.a", b"1"), Presence::Absent).await.expect("set");
            fs.mkdir("/d", attributes()).await.expect("made");
            fs.rename("/f", "/d/g").await.expect("moved");
            let directory = fs.open_directory("/d").await.expect("opened");
            let object = file.object();
            directory
                .set_extended_attribute_of(b"g", object, set(b"user.b", b""), Presence::Any)
                .await
                .expect("set");
            let found = file.extended_attributes().await.expect("read");
            assert_eq!(
                found.into_iter().collect::<Vec<_>>(),
                [(b"user.a".to_vec(), b"1".to_vec()), (b"user.b".to_vec(), Vec::new())]
            );
            // Who has it open keeps them, too.
            let other = tree.remount().await;
            other.unlink("/d/g").await.expect("removed");
            assert_eq!(file.extended_attributes().await.expect("read").len(), 2);
            file.set_extended_attribute((b"user.a", None), Presence::Any).await.expect("removed");
            let gone = file.set_extended_attribute((b"user.a", None), Presence::Any).await;
            assert_eq!(gone.map_err(|error| error.errno()), Err(errno::ENODATA));
            file.close().await.expect("closed");
            let root = fs.root();
            root.set_extended_attribute(set(b"user.c", b"3"), Presence::Any).await.expect("set");
            assert_eq!(other.root().extended_attributes().await.expect("read").len(), 1);
            let named = root.extended_attributes_of(b"d", directory.object()).await.expect("read");
            assert!(named.is_empty());
        });
    }
}

#[test]
fn a_directory_hands_on_what_it_was_given() {
    let cluster = Cluster::new(2, 2);
    cluster.run(&cluster.client(), |tree| async move {
        let fs = &tree.fs;
        fs.mkdir("/d", attributes()).await.expect("made");
        let options = FileOptions {
            class: Some(S1),
            chunk_bytes: Some(1 << 16),
            threshold: "8MiB".parse().expect("a threshold"),
        };
        let set = SetAttributes { options: Some(options), ..SetAttributes::default() };
        fs.set_attributes("/d", set).await.expect("set");
        let other = tree.remount().await;
        other.mkdir("/d/e", attributes()).await.expect("made");
        assert_eq!(other.stat("/d/e").await.expect("there").options, options);
        let file = other.create("/d/e/f", attributes()).await.expect("made");
        assert_eq!(file.object().class(), S1);
        // A file that is written beyond its first block keeps its size of chunks.
        file.write_at(100_000, b"far").await.expect("written");
        file.close().await.expect("closed");
        let inode = fs.stat("/d/e/f").await.expect("there");
        assert_eq!(
            (inode.size, inode.options),
            (100_003, FileOptions { chunk_bytes: options.chunk_bytes, ..FileOptions::default() })
        );
        let chosen = FileOptions { class: Some(S2), ..FileOptions::default() };
        let chosen = daos_dsp::Attributes { options: chosen, ..attributes() };
        assert_eq!(fs.create("/d/g", chosen).await.expect("made").object().class(), S2);
        // The root did not.
        fs.set_attributes("/", set).await.expect("set");
        for (fs, path) in [(fs, "/a"), (&tree.remount().await, "/b")] {
            assert_eq!(fs.create(path, attributes()).await.expect("made").object().class(), S1);
        }
    });
}

/// Files are written, punched and cut at random, and compared with bytes in memory.
#[test]
fn gaps_are_found_where_they_are() {
    const BYTES_MAX: usize = 3 << 20;
    for seed in seeds_of(0..12) {
        let cluster = Cluster::formatted(seed, 3, seed % 3 > 0);
        cluster.run(&cluster.client(), move |tree| async move {
            let file = tree.fs.create("/f", attributes()).await.expect("made");
            // Of each byte its value, and whether it was written.
            let mut model: Vec<(u8, bool)> = Vec::new();
            for round in 1..40u8 {
                let start = if tree.below(2) == 0 { tree.below(9000) } else { tree.below(BYTES_MAX) };
                let end = start + 1 + tree.below(if tree.below(2) == 0 { 5000 } else { 1 << 20 });
                let range = start as u64..end as u64;
                match tree.below(4) {
                    0 | 1 => {
                        file.write_at(range.start, &vec![round; end - start]).await.expect("written");
                        model.resize(model.len().max(end), (0, false));
                        model[start..end].fill((round, true));
                    }
                    2 => {
                        let size_min = if tree.below(2) == 0 { range.end } else { 0 };
                        file.punch(range, size_min).await.expect("punched");
                        model.resize(model.len().max(size_min as usize), (0, false));
                        let end = end.min(model.len());
                        model[start.min(end)..end].fill((0, false));
                    }
                    _ => {
                        tree.fs.truncate("/f", range.start).await.expect("cut");
                        model.resize(start, (0, false));
                    }
                }
                assert_eq!(file.size().await, Ok(model.len() as u64), "seed {seed}, round {round}");
                let (bytes, read) = file.read(0, IoBuffer::zeroed(model.len())).await;
                assert_eq!(read, Ok(model.len()));
                let differs =
                    bytes.as_slice().iter().zip(&model).position(|(byte, (value, _))| byte != value);
                assert_eq!(differs, None, "seed {seed}, round {round}");
                let from = tree.below(model.len() + 10);
                let data = file.seek(from as u64, Seek::Data).await.expect("asked");
                let expected = model.iter().skip(from).position(|(_, written)| *written);
                // What was not written may count as data, within the first block. What was may not count as a gap.
                let expected = expected.map(|place| (from + place) as u64);
                assert!(data <= expected.or(data) && (expected.is_some() || data.is_none_or(|at| at < 4096)));
                assert!(data == expected || data.is_some_and(|at| at < 4096), "{data:?} for {expected:?}");
                if let Some(gap) = file.seek(from as u64, Seek::Gap).await.expect("asked") {
                    let rest = model.iter().skip(gap as usize);
                    assert!(
                        gap >= from as u64 && rest.take(1).all(|(_, written)| !written),
                        "a gap at {gap}"
                    );
                    let before = &model[from.max(4096).min(gap as usize)..gap as usize];
                    assert!(before.iter().all(|(_, written)| *written), "a gap before {gap}");
                } else {
                    assert!(from >= model.len());
                }
            }
            file.close().await.expect("closed");
            let absent: Result<_, FsError> = tree.fs.open("/g").await.map(drop);
            assert!(absent.is_err());
        });
    }
}
