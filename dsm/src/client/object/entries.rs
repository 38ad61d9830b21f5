//! The short ways to open and close a file, and what happens in their place below feature level 3.

use std::time::Duration;

use daos_types::{Checksum, ObjectId};
use daos_xstream::{Clock, Env, Time, boxed, rpc::Status};

use super::{DsmError, ObjectAddress, ObjectIo, Parts};
use crate::rpc::{
    Malformed,
    object::{FetchReply, Granted, Open, Outcome, PROMISE_TERM, add_flags, encode_open, flags},
    object_procedure as procedure,
};

/// How long a client takes the long ways after an engine has refused a short one.
const OLD_FOR: Duration = Duration::from_secs(10);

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
    pub(super) fn is_old(&self) -> bool {
        self.env().clock().now() < self.shared.old_until.get()
    }

    pub(super) fn note_old(&self) {
        self.shared.old_until.set(self.env().clock().now() + OLD_FOR);
    }

    /// Sends no request of feature level 3 from now on. The simulator makes its old clients with this.
    #[doc(hidden)]
    pub fn take_long_ways(&self) {
        self.shared.old_until.set(Time::NEVER);
    }

    /// Fetches the newest values of a dkey, and [opens](Open) the file that they name. A vpool that cannot do that brings nothing.
    #[boxed]
    pub async fn open_entry(
        &self,
        at: ObjectAddress,
        dkey: &[u8],
        akeys: &[&[u8]],
        open: Open,
    ) -> Result<OpenedEntry, DsmError> {
        // A copy goes on to its next snapshot without a change of the entry.
        if self.is_old() || self.container.may_be_copy() {
            return Ok(OpenedEntry::default());
        }
        let until = self.env().clock().now() + PROMISE_TERM;
        let encode = |body: &mut Vec<u8>, _| encode_open(body, at.object, dkey, akeys, open);
        let reply = match self.exchange(at, procedure::OPEN, None, &encode).await.1 {
            Err(error) if error.status() == Status::NO_SUCH_PROCEDURE => {
                self.note_old();
                return Ok(OpenedEntry::default());
            }
            reply => reply?,
        };
        let (fetched, Granted { used, is_promised }) = Granted::parse(reply.body())?;
        let values = (!fetched.is_empty()).then(|| values_of(fetched, akeys.len())).transpose()?;
        Ok(OpenedEntry { values, used, promised_until: is_promised.then_some(until) })
    }

    /// A [transaction](Self::transact) whose first parts get [these flags](flags::SOLE), one value each.
    /// Below feature level 3 nothing is armed, and the other flags are refused like a condition that does not hold.
    #[boxed]
    pub async fn transact_sole(
        &self,
        leader: ObjectAddress,
        parts: Parts,
        sole: &[u16],
    ) -> Result<(), DsmError> {
        if !self.is_old() {
            let mut flagged = parts.clone();
            add_flags(&mut flagged.encoded, sole);
            match self.transact(leader, flagged).await {
                // Every attempt had the flags, so none was made.
                Err(error) if error.status() == Status::INVALID => self.note_old(),
                made => return made,
            }
        }
        if sole.iter().any(|sole| sole & !flags::ARMS != 0) {
            let message = "the system does not know who has read the entry".to_owned();
            return Err(DsmError::Refused { status: Status::CHANGED, message });
        }
        self.transact(leader, parts).await
    }
}
