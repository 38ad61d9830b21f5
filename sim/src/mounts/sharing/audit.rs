//! The end of a run, when all clients have gone: every file is read, extended, read again and removed.

use std::{collections::BTreeSet, time::Duration};

use daos_dsp::FsError;
use daos_dsr::client::{Array, Container};
use daos_types::{Epoch, ObjectId};
use daos_xstream::{Clock, Env, IoBuffer};
use daos_xstream_sim::SimEnv;

use super::{
    Scene,
    access::Slot,
    history::{Author, Effect, WORD},
};
use crate::mounts::{
    model::Promise,
    system::{Door, Files},
};

/// Beyond all writes.
const EXTENDED_BYTES: u64 = 128 << 20;
/// How many seconds the engines may take to free the data of removed files.
const FREEING_SECONDS: u32 = 30;

pub(super) async fn audit(scene: &Scene, env: &SimEnv, door: &Door) -> Result<(), FsError> {
    let objects = door.objects(env).await?;
    let files = Door::files(env, &objects).await?;
    for slot in (0..scene.slots as usize).map(Slot) {
        match files.stat(slot.path()).await {
            Err(FsError::NotFound(_)) => continue,
            found => found?,
        };
        read_all(scene, &files, slot).await?;
        // The last close was that of the only user.
        if files.stat(slot.path()).await?.is_being_written() {
            scene.model.breach(Promise::SizeIsStored, format!("{slot:?} is still marked as being written"));
        }
        extend(scene, &files, slot).await?;
        read_all(scene, &files, slot).await?;
        files.unlink(slot.path()).await?;
    }
    let mut left: Vec<ObjectId> = scene.files.borrow().keys().copied().collect();
    let mut waited = 0;
    while let Some(object) = left.last().copied() {
        match first_data(scene, &objects, object).await? {
            None => drop(left.pop()),
            Some(offset) if waited == FREEING_SECONDS => {
                let story = format!("{} was removed, and has data at {offset}", scene.file(object).name());
                scene.model.breach(Promise::RemovalFreesAll, story);
                break;
            }
            Some(_) => {
                env.clock().sleep_until(env.clock().now() + Duration::from_secs(1)).await;
                waited += 1;
            }
        }
    }
    Ok(())
}

const AUDITOR: Author = Author { life: 0, writes_back: false };

/// Each range that was written to a file, once.
fn written(scene: &Scene, object: ObjectId) -> BTreeSet<(u64, u64)> {
    scene.file(object).written().map(|range| (range.start, range.end)).collect()
}

async fn read_all(scene: &Scene, files: &Files, slot: Slot) -> Result<(), FsError> {
    let (model, file) = (&scene.model, files.open(slot.path()).await?);
    let begun = model.next();
    let size = file.size().await?;
    scene.file(file.object()).see_size(model, size, (AUDITOR, begun));
    for (start, end) in written(scene, file.object()) {
        let begun = model.next();
        let bytes = file.read_bytes(start, (end - start) as usize).await?;
        scene.file(file.object()).see_bytes(model, start..end, &bytes, (AUDITOR, begun));
    }
    file.close().await
}

/// A write far out shows what the array still holds beyond the end of the file.
async fn extend(scene: &Scene, files: &Files, slot: Slot) -> Result<(), FsError> {
    let (file, value) = (files.open(slot.path()).await?, scene.model.next());
    let effect = Effect::Write(EXTENDED_BYTES..EXTENDED_BYTES + WORD, value);
    let number = scene.file(file.object()).begin(effect, AUDITOR, value);
    file.write_at(EXTENDED_BYTES, &value.to_le_bytes()).await?;
    scene.file(file.object()).succeed(number, scene.model.next());
    file.close().await
}

/// A written range in which the array still has data. A read goes to the shard of its offset, whatever the stored width says.
async fn first_data(
    scene: &Scene,
    objects: &Container<SimEnv>,
    object: ObjectId,
) -> Result<Option<u64>, FsError> {
    let array = Array::open(objects, object)?;
    for (start, end) in written(scene, object) {
        let room = IoBuffer::for_overwrite((end - start) as usize);
        if array.read(Epoch::MAX, start, room).await.1?.data_bytes() > 0 {
            return Ok(Some(start));
        }
    }
    Ok(None)
}
