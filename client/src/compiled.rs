//! Compiles the client stack here, once, for all programs. `daos_xstream::compiled` explains the mechanism.
//!
//! A boxed function that nothing here reaches still works, but each program compiles it again. `tests/test_build.py` notices that.

use std::{hint::black_box, path::Path};

use daos_dsm::client as dsm;
use daos_dsr::client as dsr;
use daos_xstream::{Env, compiled::compile};

use crate::{
    At, Client, ClientEnv, Container, DaosError, Epoch, Fs, Kv, Objects, Pool, Transaction, copy, fs,
    history, verify,
};

macro_rules! compile_methods {
    ($($owner:ty: $($method:ident)+;)+) => {
        $($(compile(<$owner>::$method);)+)+
    };
}

/// Compiles the stack for the real world. No program calls it, so the linker keeps only what a program uses.
#[inline(never)]
pub fn real_stack() {
    stack::<ClientEnv>();
}

/// Has the calling crate compile the stack for a world.
pub fn stack<E: Env>() {
    compile_methods! {
        dsm::ContainerHandle<E>: commit_all;
        dsm::Service<E>: pool_connect;
        dsm::PoolHandle<E>: container_claim container_create container_open query refresh_map;
        dsr::Array<Objects<E>>: places punch punch_range shape size steps_to_punch_some steps_to_remove
            steps_to_write steps_to_write_narrow versions width write_in_order write_ordered;
        dsr::ChangeList<E>: next;
        dsr::Container<E>: allocate_numbers has_patch last_change learn_room newest_change punches;
        dsr::Document<Objects<E>>: change_if fetch_keys list_akeys list_dkeys list_shard outermost punch record_map
            record_size remove remove_dkey rewrite shards_and_place_of;
        dsr::Kv<Objects<E>>: list punch put_all remove shards swap version;
        dsr::ObjectList<Objects<E>>: next rest;
        dsr::Patches<E>: next;
        dsr::Patcher<E>: apply flush;
        dsr::Transaction<E>: commit edit restarted set_size write;
        fs::Directory<Objects<E>>: apply apply_own create create_and_stat create_from create_or_open create_unnamed
            create_with describe look names_after extended_attributes extended_attributes_of link links list list_with_attributes make
            make_for_removal
            mkdir mkdir_and_stat open open_path open_and_peek open_and_read open_and_read_all open_any open_directory own_inode peek
            read_file readlink remove_tree rmdir set_attributes set_attributes_of set_extended_attribute
            set_extended_attribute_of set_own_attributes stat symlink unlink unlink_of visit;
        fs::File<Objects<E>>: append apply close finish extended_attributes link lock punch punch_end read read_bytes
            read_chunk seek set_attributes set_extended_attribute size stat stored_bytes sync test_lock unlock
            apply_flags stored_bytes_of refill write write_at write_bytes write_chunk write_some;
        fs::Fs<Objects<E>>: at clear_marks format lookup mount open_placed path_of_folder release_orphans sync
            create_filled draft edit make_files_dynamic open_and_peek open_with publish scan write_file;
        fs::Fs<Objects<E>>: inode_of_object locks_of lost_version newest_versions paths_of_objects removals subfolders;
        fs::Fs<Objects<E>>: account counted_at distrust_sums folder_usage path_of_account quotas quotas_of
            bequeath_locks inherit_locks folders_of_linked set_limits stop_accounting;
        fs::accounting::Watch<E>: renew;
        fs::scan::Purge<E>: remove;
        fs::scan::Scan<E>: next;
        fs::Seen<Objects<E>>: open reserve;
        history::PathChanges<E>: next;
        fs::mount::Mount<E>: append change close create create_unnamed end flush link list lock lookup make
            open punch read rename rmdir seek stat store_all sync sync_all test_lock unlink unlock write
            write_bytes xattrs lock_for_one_mount prepare_write preload hold reopen;
        Client<E>: pool_connect pool_redundancy system_call_to;
        Pool<E>: container_create container_create_posix_with container_open container_promote
            vpools_per_target;
        Container<E>: changes commit flush hold mount_newest send;
        copy::Restore<E>: new;
        copy::Undelete<E>: new;
        history::ObjectChanges<E>: next;
        history::Sending<E>: next;
    }
    compile(generic_calls::<E>);
    compile(copies::<E>);
    black_box(fs::mount::Mount::<E>::new as *const ());
    black_box(fs::mount::Mount::<E>::of_past as *const ());
}

/// Reaches the boxed functions below calls that are generic over their arguments.
async fn generic_calls<E: Env>(
    pool: &Pool<E>,
    container: &Container<E>,
    kv: &Kv<E>,
    transaction: &Transaction<E>,
    files: &Fs<Objects<E>>,
    attributes: fs::Attributes,
    options: history::MirrorOptions,
) {
    let _ = kv.put(At::Auto, b"", b"").await;
    let _ = kv.get(At::Auto, b"").await;
    let _ = transaction.get(kv, b"").await;
    let _ = files.open("").await;
    if let Ok(inode) = files.stat("").await {
        let _ = files.root().stored_bytes_of(b"", &inode).await;
    }
    let _ = files.rename("", "").await;
    let _ = files.mkdir_all("", attributes).await;
    let _ = verify::tree(container, b"", 0, |_| {}).await;
    let _ = container.mirror_to(pool, "", options, |_| {}).await;
    let _ = pool.container_rollback("", Epoch::ZERO, false, |_| {}).await;
    let _ = pool.container_receive::<DaosError>("", std::future::pending, |_| {}).await;
}

/// The same for copies of trees.
async fn copies<E: Env>(
    container: &Container<E>,
    files: &Fs<Objects<E>>,
    (restore, undelete): (&copy::Restore<E>, &copy::Undelete<E>),
    path: &Path,
    options: copy::CopyOptions,
) {
    let trust = copy::Trust::between(container, container).await;
    let _ = copy::into_container(container, path, b"", options, |_| {}).await;
    let _ = copy::export_with(container.env(), files, b"", path, options, trust, |_| {}).await;
    let _ = copy::between_with(container, b"", container, b"", options, trust, |_| {}).await;
    let _ = restore.run(|_| {}).await;
    let _ = undelete.run(|_| {}).await;
}
