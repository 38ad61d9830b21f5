//! Joining the parts of an upload into its object.

use std::collections::BTreeMap;

use s3s::crypto::{Checksum as _, Md5};

use super::{DATA, Numbered, PART_BYTES_MIN, Part, Slot, State, Upload, no_upload, part_name};
use crate::{
    checksums::{Checksum, Verifier, hex},
    errors::{ATTEMPTS, Error, Result, error},
    store::{
        objects::{Put, Staged},
        record::Record,
        transfer::{Content, Open, Source},
    },
};

/// An object with more runs of equal parts forgets their sizes, and one with more parts their checksums. So its record stays small.
const RUNS_MAX: usize = 100;

/// What the client says of the object.
pub struct Completion {
    /// Each with its number, ETag and checksum.
    pub parts: Vec<(i32, String, Option<Checksum>)>,
    pub checksum: Option<Checksum>,
    pub size: Option<u64>,
}

struct Chosen<'a> {
    number: i32,
    part: &'a Part,
    /// Its place in the object.
    offset: u64,
    /// Its place in the data file, unless it has a file of its own.
    slot: Option<u64>,
}

impl Completion {
    fn choose<'a>(&self, stored: &'a BTreeMap<i32, Numbered>, state: &State) -> Result<Vec<Chosen<'a>>> {
        if !self.parts.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(error!(InvalidPartOrder, "the parts must be listed by rising number"));
        }
        let (mut chosen, mut offset) = (Vec::new(), 0);
        for (number, etag, checksum) in &self.parts {
            let is_meant =
                |part: &&Part| part.etag == *etag && (checksum.is_none() || *checksum == part.checksum);
            let missing =
                || error!(InvalidPart, "the upload has no part {number} with this ETag and checksum");
            let known = stored.get(number).ok_or_else(missing)?;
            // A part that was sent twice needs no copy.
            let in_slot = known.in_slot().filter(is_meant);
            let part = in_slot.or(known.apart.as_ref().filter(is_meant)).ok_or_else(missing)?;
            let slot = in_slot.and(state.slot_bytes).map(|bytes| (*number as u64 - 1) * bytes);
            chosen.push(Chosen { number: *number, part, offset, slot });
            offset += part.size;
        }
        match chosen.iter().rev().skip(1).find(|one| one.part.size < PART_BYTES_MIN) {
            Some(small) => Err(error!(
                EntityTooSmall,
                "part {} has less than 5 MiB, which only the last may have", small.number
            )),
            None if self.size.is_some_and(|size| size != offset) => {
                Err(error!(InvalidRequest, "the parts have {offset} bytes, and not the stated size"))
            }
            None => Ok(chosen),
        }
    }

    /// The ETag of the object.
    pub fn etag(&self) -> String {
        let sums: Vec<u8> =
            self.parts.iter().flat_map(|part| hex_simd::decode_to_vec(&part.1).unwrap_or_default()).collect();
        format!("{}-{}", hex(&Md5::checksum(&sums)), self.parts.len())
    }

    fn record(&self, chosen: &[Chosen<'_>], state: State) -> Result<Record> {
        let wanted = state
            .checksum
            .or(self.checksum.as_ref().map(|sum| (sum.0, sum.0.crc().is_some() && !sum.1.contains('-'))));
        let sums = chosen.iter().map(|one| (one.part.checksum.as_ref(), one.part.size));
        let checksum = wanted.and_then(|(algorithm, is_full)| Checksum::join(algorithm, is_full, sums));
        let bare = |sum: &Checksum| (sum.0, sum.1.split('-').next().map(str::to_owned));
        if self.checksum.as_ref().is_some_and(|stated| Some(bare(stated)) != checksum.as_ref().map(bare)) {
            return Err(error!(BadDigest, "the parts do not match the checksum of the object"));
        }
        let runs = chosen.chunk_by(|one, next| one.part.size == next.part.size);
        let parts: Vec<_> = runs.map(|run| (run.len() as u16, run[0].part.size)).collect();
        let kept = chosen.iter().filter(|_| checksum.is_some() && chosen.len() <= RUNS_MAX);
        let part_checksums = kept.filter_map(|one| Some(one.part.checksum.clone()?.1)).collect();
        Ok(Record {
            etag: self.etag(),
            part_checksums,
            checksum,
            parts: if parts.len() > RUNS_MAX { Vec::new() } else { parts },
            ..state.record
        })
    }
}

impl Upload<'_> {
    pub async fn complete(&self, put: &Put<'_>, completion: &Completion) -> Result<Record> {
        // A copy is verified against the client's ETags, so it holds for later attempts too.
        let mut copy = None;
        for _ in ATTEMPTS {
            let (seen, state) = self.state().await?;
            let stored = self.parts().await?;
            let chosen = completion.choose(&stored, &state)?;
            let mut record = Record { upload: Some(self.id.clone()), ..completion.record(&chosen, state)? };
            let is_in_place = chosen.iter().all(|one| one.slot == Some(one.offset))
                && !stored.values().any(|known| matches!(known.slot, Slot::Claimed));
            if !is_in_place && copy.is_none() {
                put.check(self.bucket.current(self.key).await?.map(|found| found.object).as_ref())?;
                copy = Some(self.copy(&chosen).await?);
            }
            let data = self.folder.look(DATA).await?;
            data.inode().ok_or_else(no_upload)?;
            let (data, size) = (Staged::Named(Box::new(data)), chosen.iter().map(|one| one.part.size).sum());
            let bytes = (copy.as_ref().unwrap_or(&data), size);
            if self.bucket.renewed().await?.try_publish(put, bytes, &mut record, (false, Some(&seen))).await?
            {
                self.bucket.spawn(self.remove_files());
                return Ok(record);
            }
        }
        Err(Error::contended())
    }

    async fn copy(&self, chosen: &[Chosen<'_>]) -> Result<Staged> {
        let whole = self.bucket.new_file(self.key).await?;
        for Chosen { number, part, offset, slot } in chosen {
            let (name, start) = slot.map_or((part_name(*number), 0), |start| (DATA.to_vec(), start));
            let bytes = Content::Large(Open::new(self.bucket, self.folder.open(&name).await?))
                .read(None, start..start + part.size);
            let mut source = Source::new(bytes, part.size, Verifier::new(None, None, None)?)?;
            source.write_to(&whole, *offset).await??;
            if source.verifier.finish()?.0 != part.etag {
                return Err(error!(InvalidPart, "part {number} was replaced during the completion"));
            }
        }
        Ok(Staged::Unnamed(whole))
    }
}
