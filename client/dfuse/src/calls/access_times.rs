//! Times of last access. A mount keeps them only if it is asked to, since each is a write.
//!
//! The mount does not see reads from the page cache. So opening a file for reading counts as the access. Folders keep their time.

use daos::fs::{Changes, Inode};
use rustix::fs::OFlags;

use crate::{
    calls::{attributes, flags},
    process::arguments::AccessTimes,
    state::{nodes::Entry, tree::Tree},
};

const DAY_SECONDS: i64 = 24 * 60 * 60;

/// Notes that a file was opened. A time that cannot be stored is no reason to refuse the open.
pub async fn note_open(tree: &Tree, entry: &Entry, inode: &Inode, opened_with: OFlags) {
    let (now, accessed) = (attributes::now(tree), inode.access_time());
    let is_due = match tree.settings.access_times {
        AccessTimes::Never => false,
        AccessTimes::Relative => {
            accessed <= inode.modification_time().max(inode.change_time())
                || now.seconds.saturating_sub(accessed.seconds) >= DAY_SECONDS
        }
        AccessTimes::Always => true,
    };
    let is_exempt =
        opened_with.intersects(OFlags::WRONLY | OFlags::NOATIME) || flags::has_no_access_time(entry);
    if is_due && !is_exempt && !entry.view.is_read_only {
        let mut changes = Changes::default();
        (changes.accessed, changes.is_access) = (Some(now), true);
        if entry.view.fs.change(&entry.node(), changes).await.is_ok() {
            tree.invalidator.drop_attributes(entry.number).await;
        }
    }
}
