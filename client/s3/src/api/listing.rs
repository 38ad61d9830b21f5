//! Pages of objects and versions.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use s3s::dto::{self, *};

use super::{Call, etag, owner, standard};
use crate::{
    errors::{Result, error},
    http::{control::masked, encode_path},
    store::{
        Directory,
        folders::Index,
        key::{KEY_BYTES_MAX, is_plain},
        listing::{Found, Walk, after, beyond},
        record::Object,
        versions::Versions,
    },
};

const PAGE_MAX: usize = 1000;

pub fn page_size(wanted: Option<i32>) -> Result<usize> {
    let wanted = wanted.map_or(Ok(PAGE_MAX), usize::try_from);
    wanted
        .map(|count| count.min(PAGE_MAX))
        .map_err(|_| error!(InvalidArgument, "the size of a page cannot be negative"))
}

/// What all listings share: where a page begins and ends, and its common prefixes.
#[derive(Default)]
pub struct Page {
    pub prefix: String,
    delimiter: String,
    pub marker: String,
    /// The version or upload of the key `marker` after which the page begins.
    pub id_marker: Option<String>,
    pub count_max: usize,
    encodes: bool,
    /// The place from which keys are wanted.
    from: Vec<u8>,
    count: usize,
    last: (String, Option<String>),
    pub prefixes: Vec<CommonPrefix>,
    pub is_truncated: bool,
}

type Texts = (Option<String>, Option<String>);

impl Page {
    pub fn new(
        (prefix, delimiter): Texts,
        (marker, id_marker): Texts,
        count: Option<i32>,
        encoding: &Option<EncodingType>,
    ) -> Result<Self> {
        let [prefix, delimiter, marker] = [prefix, delimiter, marker].map(Option::unwrap_or_default);
        let (id_marker, encodes) = (id_marker.filter(|id| !id.is_empty()), encoding.is_some());
        let fits = |text: &String| text.len() <= KEY_BYTES_MAX + 4 && (encodes || !text.contains('\0'));
        if ![&prefix, &delimiter, &marker].into_iter().all(fits)
            || id_marker.as_ref().is_some_and(|id| id.len() > 64 || !is_plain(id))
        {
            return Err(error!(
                InvalidArgument,
                "a prefix, delimiter or marker is longer than a key, or has a character that it cannot have"
            ));
        }
        if encoding.as_ref().is_some_and(|encoding| encoding.as_str() != "url") {
            return Err(error!(InvalidArgument, "the only encoding-type is url"));
        }
        let page = Self {
            prefix,
            delimiter,
            marker,
            id_marker,
            count_max: page_size(count)?,
            encodes,
            ..Self::default()
        };
        let from = match page.group_of(&page.marker) {
            Some(group) => beyond(group),
            None if page.id_marker.is_some() || page.marker.is_empty() => page.marker.clone().into(),
            None => after(&page.marker),
        };
        Ok(Self { from, ..page })
    }

    /// The common prefix that stands for a key.
    fn group_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        let place =
            key.strip_prefix(&self.prefix)?.find(&self.delimiter).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + place + self.delimiter.len()])
    }

    /// Counts an item. False if the page is full.
    pub fn add(&mut self, key: &str, id: Option<&str>) -> bool {
        self.is_truncated = self.count == self.count_max;
        if !self.is_truncated {
            self.count += 1;
            self.last = (key.to_owned(), id.map(str::to_owned));
        }
        !self.is_truncated
    }

    /// Lists the common prefix of a key in its place, if it has one.
    fn groups(&mut self, key: &str) -> bool {
        let Some(group) = self.group_of(key) else { return false };
        if self.add(group, None) {
            self.prefixes.push(CommonPrefix { prefix: self.shown(group) });
        }
        self.from = beyond(group);
        true
    }

    async fn step(&self, walk: &mut Walk) -> Result<Option<Found>> {
        walk.skip_to(&self.from);
        if self.is_truncated || self.count_max == 0 { Ok(None) } else { walk.next().await }
    }

    /// The next key that no common prefix stands for.
    pub async fn next_key(&mut self, walk: &mut Walk) -> Result<Option<Found>> {
        loop {
            match self.step(walk).await? {
                Some(found) if self.groups(&found.key) => {}
                found => return Ok(found),
            }
        }
    }

    pub fn marker_in(&self, key: &str) -> Option<String> {
        self.id_marker.clone().filter(|_| key == self.marker)
    }

    pub fn shown(&self, text: &str) -> Option<String> {
        Some(if self.encodes { encode_path(text) } else { masked(text) })
    }

    pub fn shown_delimiter(&self) -> Option<String> {
        self.shown(&self.delimiter).filter(|text| !text.is_empty())
    }

    pub fn next_markers(&self) -> Texts {
        if self.is_truncated { (self.shown(&self.last.0), self.last.1.clone()) } else { (None, None) }
    }
}

struct VersionPage {
    page: Page,
    /// A delete marker is a version without a size, until [`with_delete_markers`].
    versions: Vec<ObjectVersion>,
}

/// Names the delete markers in the XML of a page. `s3s` would list them apart, and clients such as `mc` rely on one order.
pub fn with_delete_markers(xml: &[u8]) -> String {
    let xml = String::from_utf8_lossy(xml);
    // Keys have their brackets escaped.
    let mut pieces = xml.split("<Version>");
    let mut named = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once("</Version>").filter(|(fields, _)| !fields.contains("<Size>")) {
            Some((fields, rest)) => named.extend(["<DeleteMarker>", fields, "</DeleteMarker>", rest]),
            None => named.extend(["<Version>", piece]),
        }
    }
    named
}

impl VersionPage {
    fn add(&mut self, (key, id): (&str, &str), object: &Object, is_latest: bool, is_marker: bool) {
        if !self.page.add(key, Some(id)) {
            return;
        }
        let (key, version_id, is_latest) = (self.page.shown(key), Some(id.to_owned()), Some(is_latest));
        let (last_modified, owner) = (Some(object.modified()), owner(object.inode.uid));
        let (e_tag, size, storage_class) = match is_marker {
            true => (None, None, None),
            false => (etag(&object.record.etag), Some(object.inode.size as i64), standard()),
        };
        self.versions.push(ObjectVersion {
            key,
            version_id,
            is_latest,
            last_modified,
            owner,
            e_tag,
            size,
            storage_class,
            ..Default::default()
        });
    }

    /// If the version of the marker has been deleted, the key is listed from its start. So a client that deletes page by page misses none.
    async fn add_key(
        &mut self,
        key: &str,
        current: Option<(&str, &Object)>,
        entries: Option<Directory>,
    ) -> Result {
        let (marker, mut resumed) = (self.page.marker_in(key), None);
        if let Some((marker, entries)) = marker.as_ref().zip(entries.as_ref()) {
            let mut versions = Versions::of(entries);
            resumed = versions.find(marker).await?.map(|_| versions);
        }
        if let Some((id, object)) =
            current.filter(|(id, _)| resumed.is_none() && marker.as_deref() != Some(id))
        {
            self.add((key, id), object, true, false);
        }
        let Some(entries) = entries else { return Ok(()) };
        let mut is_first = current.is_none() && resumed.is_none();
        let mut versions = resumed.unwrap_or_else(|| Versions::of(&entries));
        while !self.page.is_truncated
            && let Some(version) = versions.next().await?
        {
            let found = entries
                .describe(&version.name())
                .await?
                .and_then(|(inode, xattrs)| Object::new(inode, &xattrs));
            // The current version may have come here since it was read.
            if let Some(object) = found.filter(|older| {
                current
                    .is_none_or(|(id, object)| (id, object.inode.object) != (&version.id, older.inode.object))
            }) {
                self.add(
                    (key, &version.id),
                    &object,
                    std::mem::take(&mut is_first) && version.is_marker,
                    version.is_marker,
                );
            }
        }
        Ok(())
    }
}

impl Call {
    async fn objects(
        &self,
        bucket: &str,
        page: &mut Page,
        has_owners: bool,
    ) -> Result<Option<Vec<dto::Object>>> {
        let bucket = self.readable(bucket).await?;
        let (mut walk, mut objects) = (Walk::new(&bucket, None, &page.prefix).await?, Vec::new());
        while let Some(Found { key, object, .. }) = page.next_key(&mut walk).await?
            && page.add(&key, None)
        {
            objects.push(dto::Object {
                key: page.shown(&key),
                e_tag: etag(&object.record.etag),
                size: Some(object.inode.size as i64),
                last_modified: Some(object.modified()),
                owner: has_owners.then_some(object.inode.uid).and_then(owner),
                storage_class: standard(),
                ..Default::default()
            });
        }
        Ok(Some(objects))
    }

    pub async fn list_objects(&self, input: ListObjectsInput) -> Result<ListObjectsOutput> {
        let mut page = Page::new(
            (input.prefix, input.delimiter),
            (input.marker, None),
            input.max_keys,
            &input.encoding_type,
        )?;
        Ok(ListObjectsOutput {
            contents: self.objects(&input.bucket, &mut page, true).await?,
            name: Some(input.bucket),
            // Clients do not decode this one.
            prefix: Some(page.prefix.clone())
                .filter(|text| text.split('\n').all(is_plain))
                .or(page.shown(&page.prefix)),
            delimiter: page.shown_delimiter(),
            marker: page.shown(&page.marker),
            next_marker: page.next_markers().0,
            max_keys: Some(page.count_max as i32),
            is_truncated: Some(page.is_truncated),
            encoding_type: input.encoding_type,
            common_prefixes: Some(page.prefixes),
            ..Default::default()
        })
    }

    pub async fn list_objects_v2(&self, input: ListObjectsV2Input) -> Result<ListObjectsV2Output> {
        let decode = |token| {
            let key =
                BASE64_URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            key.ok_or_else(|| error!(InvalidArgument, "the continuation token is not from this service"))
        };
        let marker =
            input.continuation_token.as_ref().map(decode).transpose()?.max(input.start_after.clone());
        let mut page =
            Page::new((input.prefix, input.delimiter), (marker, None), input.max_keys, &input.encoding_type)?;
        Ok(ListObjectsV2Output {
            contents: self.objects(&input.bucket, &mut page, input.fetch_owner == Some(true)).await?,
            name: Some(input.bucket),
            prefix: page.shown(&page.prefix),
            delimiter: page.shown_delimiter(),
            start_after: input.start_after.and_then(|key| page.shown(&key)).filter(|key| is_plain(key)),
            continuation_token: input.continuation_token,
            next_continuation_token: page.is_truncated.then(|| BASE64_URL_SAFE_NO_PAD.encode(&page.last.0)),
            key_count: Some(page.count as i32),
            max_keys: Some(page.count_max as i32),
            is_truncated: Some(page.is_truncated),
            encoding_type: input.encoding_type,
            common_prefixes: Some(page.prefixes),
            ..Default::default()
        })
    }

    pub async fn list_object_versions(
        &self,
        input: ListObjectVersionsInput,
    ) -> Result<ListObjectVersionsOutput> {
        let bucket = self.readable(&input.bucket).await?;
        let page = Page::new(
            (input.prefix, input.delimiter),
            (input.key_marker, input.version_id_marker),
            input.max_keys,
            &input.encoding_type,
        )?;
        let mut walks = [
            Walk::new(&bucket, None, &page.prefix).await?,
            Walk::new(&bucket, Some(Index::Versions), &page.prefix).await?,
        ];
        let (mut list, mut heads) = (VersionPage { page, versions: Vec::new() }, [None::<Found>, None]);
        while !list.page.is_truncated {
            for (head, walk) in heads.iter_mut().zip(&mut walks) {
                if head.as_ref().is_none_or(|found| found.key.as_bytes() < &list.page.from[..]) {
                    *head = list.page.step(walk).await?;
                }
            }
            let Some(key) = heads.iter().flatten().map(|found| &found.key).min().cloned() else { break };
            let [current, older] = heads.each_mut().map(|head| head.take_if(|found| found.key == key));
            if !list.page.groups(&key) {
                let current = current.as_ref().map(|found| (bucket.version_of(&found.object), &found.object));
                list.add_key(&key, current, older.and_then(|found| found.entries)).await?;
            }
        }
        let VersionPage { page, versions } = list;
        let (next_key_marker, next_version_id_marker) = page.next_markers();
        Ok(ListObjectVersionsOutput {
            name: Some(input.bucket),
            prefix: page.shown(&page.prefix),
            delimiter: page.shown_delimiter(),
            key_marker: page.shown(&page.marker),
            version_id_marker: Some(page.id_marker.unwrap_or_default()),
            next_key_marker,
            next_version_id_marker,
            max_keys: Some(page.count_max as i32),
            is_truncated: Some(page.is_truncated),
            encoding_type: input.encoding_type,
            common_prefixes: Some(page.prefixes),
            versions: Some(versions),
            ..Default::default()
        })
    }
}
