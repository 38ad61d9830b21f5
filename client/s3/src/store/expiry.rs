//! Lifecycle rules, and the removal of abandoned uploads.
//!
//! Each gateway does this on its own. A deletion checks its rule again in its transaction, so several gateways do no harm.
//! The time is the earlier of this machine's and the system's, so one clock that jumps ahead deletes nothing.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    rc::Rc,
    time::Duration,
};

use daos_xstream::{Clock, sync::Semaphore, timeout};
use futures_util::FutureExt;
use s3s::{
    S3ErrorCode,
    dto::{LifecycleRule, Tag, Timestamp},
};

use super::{
    Directory,
    deletion::{Delete, Standing},
    folders::{ENTRY, Index, Names},
    key::Key,
    listing::{Found, Walk},
    record::{Object, Record, timestamp},
    uploads::Upload,
    versions::Versions,
};
use crate::{
    buckets::Bucket,
    errors::{Result, error},
    gateway::Gateway,
};

/// An upload that has got no part for so many days is abandoned.
const ABANDONED_DAYS: i32 = 7;
/// The next bucket waits for a sweep no longer than this.
const LONG_SWEEP: Duration = Duration::from_secs(10);
/// Buckets of one owner that are swept at once.
const SWEEPS_OF_OWNER: usize = 2;
const DAY_SECONDS: u32 = 86_400;

/// When so many days have passed `since` a second. As on S3, that is rounded up to midnight UTC. The short days of tests have none.
fn days_after(since: i64, days: i32, day_seconds: u32) -> i64 {
    let day = i64::from(day_seconds);
    let last = since.saturating_add(i64::from(days) * day);
    last.saturating_add(if day_seconds == DAY_SECONDS { day - last.rem_euclid(day) } else { 1 })
}

fn prefix_of(rule: &LifecycleRule) -> &str {
    let filtered = rule
        .filter
        .iter()
        .flat_map(|filter| filter.prefix.iter().chain(filter.and.iter().flat_map(|and| &and.prefix)));
    filtered.chain(&rule.prefix).next().map_or("", String::as_str)
}

/// Whether an object has the tags and the size that a rule asks for.
fn selects(rule: &LifecycleRule, (record, size): (&Record, u64)) -> bool {
    let Some(filter) = &rule.filter else { return true };
    let (and, size) = (filter.and.clone().unwrap_or_default(), size as i64);
    let has = |tag: &Tag| {
        tag.key
            .as_ref()
            .and_then(|key| record.tags.get(key))
            .is_some_and(|value| value == tag.value.as_deref().unwrap_or_default())
    };
    filter.tag.iter().chain(and.tags.iter().flatten()).all(has)
        && filter
            .object_size_greater_than
            .iter()
            .chain(&and.object_size_greater_than)
            .all(|bound| size > *bound)
        && filter.object_size_less_than.iter().chain(&and.object_size_less_than).all(|bound| size < *bound)
}

impl Bucket {
    fn enabled_rules(&self) -> impl Iterator<Item = &LifecycleRule> {
        self.settings
            .lifecycle
            .iter()
            .flat_map(|all| &all.rules)
            .filter(|rule| rule.status.as_str() == "Enabled")
    }

    /// When a current version with this record and size expires, and the ID of that rule.
    fn end_of(
        &self,
        key: &str,
        object: (&Record, u64),
        touched: i64,
        day_seconds: u32,
    ) -> Option<(Timestamp, &str)> {
        let rules =
            self.enabled_rules().filter(|rule| key.starts_with(prefix_of(rule)) && selects(rule, object));
        let ends = rules.filter_map(|rule| {
            let when = rule.expiration.as_ref()?;
            let by_age = when.days.map(|days| timestamp(days_after(touched, days, day_seconds)));
            Some((by_age.or(when.date.clone())?, rule.id.as_deref().unwrap_or_default()))
        });
        ends.min()
    }

    /// The same as the header `x-amz-expiration`.
    pub fn expiration(&self, key: &str, object: (&Record, u64), touched: i64) -> Option<String> {
        let (end, rule) = self.end_of(key, object, touched, DAY_SECONDS)?;
        Some(format!(
            "expiry-date=\"{}\", rule-id=\"{}\"",
            crate::http::http_date(&end),
            urlencoding::encode(rule)
        ))
    }
}

struct Sweep {
    bucket: Rc<Bucket>,
    now: i64,
}

impl Sweep {
    fn rules(&self, key: Key<'_>) -> impl Iterator<Item = &LifecycleRule> {
        self.bucket.enabled_rules().filter(move |rule| key.text().starts_with(prefix_of(rule)))
    }

    fn is_older(&self, since: i64, days: Option<i32>) -> bool {
        days.is_some_and(|days| {
            self.now >= days_after(since, days, self.bucket.gateway.arguments.day_seconds)
        })
    }

    async fn delete(
        &self,
        key: Key<'_>,
        version: Option<&str>,
        condition: &dyn Fn(&Object, Standing) -> bool,
    ) -> Result {
        if self.bucket.renewed().await?.settings.lifecycle != self.bucket.settings.lifecycle {
            return Ok(());
        }
        let delete =
            Delete { key, version, user: self.bucket.export.ownership.owner, condition, marks_absent: false };
        match self.bucket.delete(&delete).await {
            // It has changed, or `chattr` protects it.
            Err(error)
                if matches!(error.0.code(), S3ErrorCode::PreconditionFailed | S3ErrorCode::AccessDenied) =>
            {
                Ok(())
            }
            deleted => {
                deleted.map(|_| self.bucket.gateway.log.expired(&self.bucket.name, key.text(), version))
            }
        }
    }

    async fn expire_object(&self, key: Key<'_>, object: &Object) -> Result {
        let is_due = |object: &Object, _| {
            let end = self.bucket.end_of(
                key.text(),
                (&object.record, object.inode.size),
                object.touched(),
                self.bucket.gateway.arguments.day_seconds,
            );
            let is_folder_of_mount = object.is_folder() && object.record.of.is_none();
            !object.inode.is_being_written()
                && !is_folder_of_mount
                && end.is_some_and(|(end, _)| end <= timestamp(self.now))
        };
        if is_due(object, Standing::Current) { self.delete(key, None, &is_due).await } else { Ok(()) }
    }

    async fn expire_versions(&self, key: Key<'_>, entries: &Directory) -> Result {
        let current = self.bucket.current(key).await?;
        let (mut successor, mut newer) =
            (current.map(|found| found.object.inode.modification_time().seconds), 0);
        let (mut versions, mut newest) = (Versions::of(entries), None);
        while let Some(version) = versions.next().await? {
            let found = entries.describe(&version.name()).await?;
            let Some(object) = found.and_then(|(inode, xattrs)| Object::new(inode, &xattrs)) else {
                continue;
            };
            let superseded = successor.replace(object.inode.modification_time().seconds);
            if version.is_marker && superseded.is_none() {
                newest = Some((version, object));
                continue;
            }
            let is_due = |found: &Object, standing| {
                let mut rules = self
                    .rules(key)
                    .filter(|rule| selects(rule, (&found.record, found.inode.size)))
                    .filter_map(|rule| rule.noncurrent_version_expiration.as_ref());
                (standing == Standing::Superseded || standing != Standing::Current && !version.is_marker)
                    && found.inode.object == object.inode.object
                    && rules.any(|when| {
                        self.is_older(found.touched().max(superseded.unwrap_or(0)), when.noncurrent_days)
                            && newer >= when.newer_noncurrent_versions.unwrap_or(0)
                    })
            };
            if is_due(&object, Standing::Superseded) {
                self.delete(key, Some(&version.id), &is_due).await?;
            }
            newer += i32::from(!version.is_marker);
        }
        let Some((marker, object)) = newest else { return Ok(()) };
        let mut expirations = self
            .rules(key)
            .filter(|rule| selects(rule, (&object.record, 0)))
            .filter_map(|rule| rule.expiration.as_ref());
        if expirations.any(|when| {
            when.expired_object_delete_marker == Some(true) || self.is_older(object.touched(), when.days)
        }) {
            let is_last = |found: &Object, standing| {
                standing == Standing::Newest { is_alone: true } && found.inode.object == object.inode.object
            };
            self.delete(key, Some(&marker.id), &is_last).await?;
        }
        Ok(())
    }

    async fn expire_uploads(&self, key: Key<'_>, entries: &Directory) -> Result {
        let mut names = Names::after(entries, &[ENTRY]);
        while let Some(name) = names.next().await? {
            let Some(upload) = Upload::in_folder(&self.bucket, key, entries, &name).await? else { continue };
            let active = upload.folder.own_inode().await?.modification_time().seconds;
            let mut rules =
                self.rules(key).filter_map(|rule| rule.abort_incomplete_multipart_upload.as_ref()).peekable();
            let is_due = match upload.try_state().await? {
                None => self.is_older(active, Some(1)),
                Some(_) if rules.peek().is_none() => self.is_older(active, Some(ABANDONED_DAYS)),
                Some((_, state)) => {
                    rules.any(|when| self.is_older(state.initiated, when.days_after_initiation))
                }
            };
            if is_due && upload.abort().await.is_ok() {
                self.bucket.gateway.log.expired(&self.bucket.name, key.text(), Some(&upload.id));
            }
        }
        Ok(())
    }

    /// A key that fails keeps no other from expiring. Returns the first error.
    async fn run(bucket: Rc<Bucket>) -> Result {
        let mut sweep = Self { now: bucket.system_time().await?.min(bucket.gateway.now()), bucket };
        let deleting = sweep
            .bucket
            .enabled_rules()
            .filter(|rule| rule.expiration.is_some() || rule.noncurrent_version_expiration.is_some());
        let mut prefixes: Vec<String> = deleting.map(|rule| prefix_of(rule).to_owned()).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
        let trees =
            prefixes.iter().flat_map(|prefix| [(None, prefix.as_str()), (Some(Index::Versions), prefix)]);
        let mut outcome = Ok(());
        for (index, prefix) in trees.chain([(Some(Index::Uploads), "")]) {
            let mut walk = Walk::new(&sweep.bucket, index, prefix).await?;
            while let Some(Found { key, object, entries }) = walk.next().await? {
                let key = Key::parse(&key)?;
                sweep.bucket = sweep.bucket.renewed().await?;
                outcome = outcome.and(match index.zip(entries) {
                    None => sweep.expire_object(key, &object).await,
                    Some((Index::Versions, entries)) => sweep.expire_versions(key, &entries).await,
                    Some((Index::Uploads, entries)) => sweep.expire_uploads(key, &entries).await,
                });
            }
        }
        outcome
    }
}

/// Sweeps one bucket, and reports its failure.
async fn sweep(gateway: &'static Gateway, name: &str) {
    let work = async {
        match gateway.bucket(name).await? {
            bucket if bucket.is_writable => Sweep::run(bucket).await,
            _ => Ok(()),
        }
    };
    let swept = AssertUnwindSafe(work).catch_unwind().await;
    let swept = swept.unwrap_or_else(|_| Err(error!(InternalError, "the gateway has failed")));
    if let Some(error) = swept.err().filter(|error| *error.0.code() != S3ErrorCode::NoSuchBucket) {
        crate::warn(&format!(
            "expiry in bucket {name} is incomplete, and will be tried again: {}",
            error.message()
        ));
    }
}

/// Sweeps all buckets once an hour, one after the other. A long sweep goes on beside the next ones, so it delays no other owner.
pub async fn run(gateway: &'static Gateway) {
    let interval = Duration::from_secs(gateway.arguments.day_seconds.into()) / 24;
    let (under_way, mut places) = (Rc::new(RefCell::new(BTreeSet::new())), BTreeMap::new());
    loop {
        gateway.sleep(interval).await;
        places.retain(|_, of_owner: &mut Rc<Semaphore>| Rc::strong_count(of_owner) > 1);
        for export in gateway.client.s3_exports(gateway.pool_uuid).await.unwrap_or_default() {
            if !under_way.borrow_mut().insert(export.uuid) {
                continue;
            }
            let of_owner =
                places.entry(export.ownership.owner.uid).or_insert_with(|| Semaphore::new(SWEEPS_OF_OWNER));
            let (is_queued, place, under_way) = (of_owner.free() == 0, of_owner.acquire(), under_way.clone());
            let task = gateway.spawn(async move {
                let _place = place.await;
                Box::pin(sweep(gateway, export.label.as_str())).await;
                under_way.borrow_mut().remove(&export.uuid);
            });
            if !is_queued {
                let _ =
                    timeout(gateway.clock(), gateway.clock().now() + interval.min(LONG_SWEEP), task).await;
            }
        }
    }
}
