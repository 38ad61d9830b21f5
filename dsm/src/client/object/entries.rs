//! The short ways to open and close a file.

use daos_types::{Checksum, ObjectId};
use daos_xstream::{Clock, Env, Time, boxed};

use super::{DsmError, ObjectAddress, ObjectIo, Parts};
use crate::rpc::{
    Malformed,
    object::{FetchReply, Granted, Open, Outcome, PROMISE_TERM, add_flags, encode_open},
    object_procedure as procedure,
};

/// The values of some akeys, each `None` if it holds nothing.
type Values = Vec<Option<Vec<u8>>>;

/// What [`ObjectIo::open_entry`] has brought.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct OpenedEntry {
    /// One for each akey. `None`: the caller has to fetch them.
    pub values: Option<Values>,
    /// The object of the use, which the caller has to end. It may be one that the entry no longer names.
    pub used: Option<ObjectId>,
    /// When the promise ends, if one was given.
    pub promised_until: Option<Time>,
}

/// The values of a reply to a fetch of so many akeys.
fn values_of(body: &[u8], count: usize) -> Result<Values, DsmError> {
    let reply = FetchReply::parse(body)?;
    if reply.record_count() != count || reply.is_bulk() {
        return Err(Malformed("other records than were asked for").into());
    }
    let value = |outcome, data: &[u8]| match outcome {
        Outcome::Value { checksum, .. } if Checksum(daos_crc::crc32c(data)) == checksum => {
            Ok(Some(data.to_vec()))
        }
        Outcome::Value { .. } => Err(DsmError::BadChecksum),
        Outcome::Miss | Outcome::Punched(_) => Ok(None),
        Outcome::TooLong { .. } | Outcome::Extent { .. } => Err(Malformed("a value is missing").into()),
    };
    reply.records().map(|record| value(record.outcome, record.data)).collect()
}

impl<E: Env> ObjectIo<E> {
    /// Fetches the newest values of a dkey, and [opens](Open) the file that they name. A handle of a read-only copy brings nothing.
    #[boxed]
    pub async fn open_entry(
        &self,
        at: ObjectAddress,
        dkey: &[u8],
        akeys: &[&[u8]],
        open: Open,
    ) -> Result<OpenedEntry, DsmError> {
        // A copy goes on to its next snapshot without a change of the entry.
        if self.container.may_be_copy() {
            return Ok(OpenedEntry::default());
        }
        let until = self.env().clock().now() + PROMISE_TERM;
        let encode = |body: &mut Vec<u8>, _| encode_open(body, at.object, dkey, akeys, open);
        let reply = self.exchange(&at, procedure::OPEN, None, &encode).await.1?;
        let (fetched, Granted { used, is_promised }) = Granted::parse(reply.body())?;
        let values = (!fetched.is_empty()).then(|| values_of(fetched, akeys.len())).transpose()?;
        Ok(OpenedEntry { values, used, promised_until: is_promised.then_some(until) })
    }

    /// A [transaction](Self::transact) whose first parts get [these flags](crate::rpc::object::flags::SOLE), one value each.
    #[boxed]
    pub async fn transact_sole(
        &self,
        leader: ObjectAddress,
        mut parts: Parts,
        sole: &[u16],
    ) -> Result<(), DsmError> {
        add_flags(&mut parts.encoded, sole);
        self.transact(leader, parts).await
    }
}
