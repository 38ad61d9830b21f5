//! Watches, and changes that rest on them. Only timed containers have them.

use daos_xstream::Env;

use super::{
    ObjectAddress, ObjectIo, Parts,
    limits::{check_keys, overhead},
};
use crate::{
    client::DsmError,
    rpc::{
        Malformed,
        object::{
            EPOCH_NOW, Procedure, UpdateRecord, WATCHES_AT_ONCE, Watch, Watched, encode_update, encode_watch,
            flags,
        },
        object_procedure as procedure,
    },
};

impl Parts {
    /// Adds the condition that a watch is intact.
    pub fn watched(&mut self, at: ObjectAddress, watch: Watch<'_>) {
        self.push(at, Procedure::Update, |body| {
            let start = body.len();
            encode_update(body, at.object, EPOCH_NOW, flags::LAST_WINS, b"", &[], None);
            watch.add_to(body, start);
        });
    }

    /// As [`update`](Self::update), for new data: it needs room and quota even if other parts remove something.
    pub fn add(&mut self, at: ObjectAddress, dkey: &[u8], records: &[UpdateRecord<'_>]) {
        self.push(at, Procedure::Update, |body| {
            encode_update(body, at.object, EPOCH_NOW, flags::LAST_WINS | flags::ADDS, dkey, records, None);
        });
    }
}

impl<E: Env> ObjectIo<E> {
    /// Begins a watch, and returns its stamp. What is read afterwards stays true while it is intact.
    pub async fn begin_watch(&self, at: ObjectAddress, watched: &Watched) -> Result<u64, DsmError> {
        check_keys(watched.key().unwrap_or_default(), &[])?;
        let encode = |body: &mut Vec<u8>, _| encode_watch(body, at.object, watched);
        let reply = self.exchange(&at, procedure::WATCH, None, &encode).await.1?;
        Ok(u64::from_le_bytes(reply.body().try_into().map_err(|_| Malformed("no stamp"))?))
    }

    /// Fails with `CHANGED` unless all these watches of the target at `at` are intact.
    pub async fn check_watches(&self, at: ObjectAddress, stamps: &[u64]) -> Result<(), DsmError> {
        let fitting = self.container.caller().body_bytes_max() / size_of::<u64>();
        for stamps in stamps.chunks(fitting.min(WATCHES_AT_ONCE)) {
            let encode =
                |body: &mut Vec<u8>, _| body.extend(stamps.iter().flat_map(|stamp| stamp.to_le_bytes()));
            self.exchange(&at, procedure::CHECK_WATCHES, None, &encode).await.1?;
        }
        Ok(())
    }

    /// Whether all of an update but its data fits into a message, as it has to.
    pub fn fits_update(&self, dkey: &[u8], records: &[UpdateRecord<'_>], watch: Option<Watch<'_>>) -> bool {
        self.fits_message(overhead(dkey, records) + watch.map_or(0, |watch| watch.encoded_bytes()))
    }

    /// An [`update`](Self::update) that fails with `CHANGED` unless a watch on the same shard is intact.
    pub async fn update_watched(
        &self,
        at: ObjectAddress,
        watch: Watch<'_>,
        dkey: &[u8],
        records: &[UpdateRecord<'_>],
    ) -> Result<(), DsmError> {
        check_keys(dkey, records)?;
        let bulk = self.bulk_of(records, overhead(dkey, records) + watch.encoded_bytes())?;
        let encode = |body: &mut Vec<u8>, remote| {
            encode_update(body, at.object, EPOCH_NOW, flags::LAST_WINS, dkey, records, remote);
            watch.add_to(body, 0);
        };
        self.exchange(&at, procedure::UPDATE, bulk, &encode).await.1.map(drop)
    }
}
