//! Bookmarks: small named values in which background work keeps its progress across restarts.
//!
//! They are the keys of one object in a container of their own, which no listing shows. All are written at one epoch, so they have no
//! history.

use daos_types::{Checksum, Cookie, Epoch, KeyOrder, ObjectClass, ObjectId, ObjectType, Writer, WriterKind};
use daos_xstream::Env;
use uuid::Uuid;

use crate::{Conflict, Data, Error, FetchRequest, Fetched, KeyUpdate, Pool, Update, Value, ValueRef};

/// The container of a pool's bookmarks. Its UUID is not of a version that is ever generated.
pub const BOOKMARKS: Uuid = Uuid::from_u128(0xda05_0000_0000_0000_0000_0000_0000_0002);

pub(crate) const EPOCH: Epoch = Epoch(1);
pub(crate) const WRITER: Writer = Writer { cookie: Cookie(1), map_version: 0, kind: WriterKind::Application };

fn object() -> ObjectId {
    ObjectId::new(ObjectType::KeyValue, KeyOrder::Lexical, KeyOrder::Lexical, ObjectClass(1), (0, 0, 1))
}

impl<E: Env> Pool<E> {
    /// The value of a bookmark, if it was ever set.
    pub async fn bookmark(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let request = FetchRequest { object: object(), dkey: name.as_bytes(), akey: None };
        let read = || {
            self.container_open(BOOKMARKS)?.fetch(&request, EPOCH, |fetched| match fetched {
                Fetched::Value(ValueRef { data: Data::Inline(bytes), .. }) => Some(bytes.to_vec()),
                _ => None,
            })
        };
        match self.paged(read).await {
            Err(Error::NotFound(_)) => Ok(None),
            found => found,
        }
    }

    /// Makes the container of the bookmarks, unless it is there.
    pub(crate) async fn make_bookmarks(&self) -> Result<(), Error> {
        match self.cold_with_room(|| self.container_create(BOOKMARKS)).await {
            Ok(_) | Err(Error::Exists(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sets a bookmark. Durable on return. It may use the heap's reserve, so keep it small.
    pub async fn set_bookmark(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        self.make_bookmarks().await?;
        let value = Some(Value::Inline(bytes, Checksum(daos_crc::crc32c(bytes))));
        let update = Update::KeyValue(&[KeyUpdate { key: name.as_bytes(), value }]);
        let write = || {
            self.container_open(BOOKMARKS)?
                .reserved_transaction(|tx| tx.update(object(), EPOCH, WRITER, Conflict::LastWins, &update))
        };
        let ((), sealed) = self.cold_with_room(write).await?;
        self.persisted(sealed).await.map(drop)
    }
}
