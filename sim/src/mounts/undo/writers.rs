//! The three that write. After each step the first two note the state that a settled epoch has to show.

use daos::{Container, DaosError, FsError, OpenOptions, Pool};
use daos_xstream::{Env, Rng, rpc::Status};
use daos_xstream_sim::SimEnv;

use super::{
    BUSY, GROWING, Known, Limit, QUIET,
    past::{Content, State},
};
use crate::mounts::{
    history::{below, pause},
    system::{Files, attributes},
};

/// Where the data of a large file begins. Holes keep a seed quick, and the engines judge a file by its length.
const OFFSETS: [u64; 3] = [1 << 20, 1 << 20, 17 << 20];
const QUIET_STEPS: usize = 24;

async fn open(pool: &Pool<SimEnv>, label: &str) -> Result<(Container<SimEnv>, Files), DaosError> {
    let container = pool.container_open(label, OpenOptions::WRITE).await?;
    let files = container.mount().await?;
    Ok((container, files))
}

fn new_content(env: &SimEnv, offset: u64, length: usize) -> Content {
    Content { offset, length, byte: env.rng().next_u64() as u8 | 1 }
}

/// Writes a new file, or over the same bytes of one that is there.
async fn write(files: &Files, path: &str, content: Content, is_new: bool) -> Result<(), FsError> {
    let file = if is_new { files.create(path, attributes()).await? } else { files.open(path).await? };
    let written = file.write_at(content.offset, &vec![content.byte; content.length]).await;
    written.and(file.close().await)
}

fn is_full(error: &FsError) -> bool {
    error.errno() == Status::NO_SPACE.0
}

pub(super) async fn busy(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let ((container, files), mut state) = (open(pool, BUSY).await?, State::new());
    while known.written.get() < known.goal {
        let step = async {
            for path in ["/large-0", "/large-1", "/small"] {
                let (offset, length) = match path {
                    "/small" => (0, 1 + below(env, 200)),
                    _ => (OFFSETS[below(env, OFFSETS.len())], (200 << 10) + below(env, 400 << 10)),
                };
                let mut content = new_content(env, offset, length);
                match (state.get(path), below(env, 5)) {
                    (Some(_), 0) if path == "/small" => continue,
                    (Some(old), 0) => {
                        content = Content { byte: content.byte, ..*old };
                        write(&files, path, content, false).await?;
                    }
                    (Some(_), 1) => {
                        files.unlink(path).await?;
                        state.remove(path);
                        continue;
                    }
                    _ => {
                        write(&files, "/new", content, true).await?;
                        files.rename("/new", path).await?;
                    }
                }
                state.insert(path.to_owned(), content);
                known.written.update(|written| written + content.length as u64);
            }
            Ok(())
        };
        match step.await {
            Err(error) if is_full(&error) && known.limit == Limit::LiveData => return Ok(()),
            done => done?,
        }
        let epoch = container.settle(None).await?;
        known.model.operations.update(|operations| operations + 1);
        known.model.log(|| format!("busy at {epoch}: {state:?}"));
        known.busy.borrow_mut().states.push((epoch, state.clone()));
    }
    Ok(())
}

pub(super) async fn quiet(env: &SimEnv, pool: &Pool<SimEnv>, known: &Known) -> Result<(), DaosError> {
    let ((container, files), mut state) = (open(pool, QUIET).await?, State::new());
    files.mkdir("/folder", attributes()).await?;
    for _ in 0..QUIET_STEPS {
        let [path, other] = [0; 2].map(|_| ["/a", "/b", "/folder/c"][below(env, 3)].to_owned());
        let mut lost = None;
        match state.remove(&path) {
            None => {
                let content = new_content(env, 0, 1 + below(env, 200));
                write(&files, &path, content, true).await?;
                state.insert(path, content);
            }
            Some(content) if path != other && below(env, 3) == 0 => {
                files.rename(&path, &other).await?;
                lost = state.insert(other.clone(), content).map(|old| (other, true, old));
            }
            Some(content) => {
                files.unlink(&path).await?;
                lost = Some((path, false, content));
            }
        }
        let epoch = container.settle(None).await?;
        known.model.log(|| format!("quiet at {epoch}: {state:?}, without {lost:?}"));
        known.quiet.borrow_mut().states.push((epoch, state.clone()));
        known.quiet.borrow_mut().removals.extend(lost);
        pause(env, below(env, 100)).await;
    }
    Ok(())
}

pub(super) async fn growing(env: &SimEnv, pool: &Pool<SimEnv>, _: &Known) -> Result<(), DaosError> {
    let (_, files) = open(pool, GROWING).await?;
    for number in 0.. {
        match write(&files, &format!("/{number}"), new_content(env, 0, 700 << 10), true).await {
            Err(error) if is_full(&error) => break,
            written => written?,
        }
        pause(env, 20).await;
    }
    Ok(())
}
