//! Receives streams into a read-only copy, and makes a copy writable.
//!
//! A copy is **clean** while its objects are those of the snapshot that it shows. It is **dirty** from before the first patch of a
//! stream until it shows that stream's snapshot.
//!
//! # Invariants
//!
//! * A copy shows a new snapshot only when all of its stream has arrived and is on media.
//! * A stream that goes on from another past of the source is refused before anything changes.
//! * A dirty copy is cleaned before it takes another stream, and before it becomes writable. Only a mirror goes on with the same one.

use std::collections::BTreeMap;

use daos_dsm::rpc::{
    Malformed,
    control::{self, ContainerProperties, LABEL_BYTES_MAX, Label, PropertiesSet},
    history::{SnapshotIdentity, split_appendix, with_appendix},
};
use daos_dsp::history::is_of_clients;
use daos_dsr::client::ChangesCursor;
use daos_types::Epoch;
use daos_xstream::{Bug, Env, boxed, rpc::Status};
use serde::{Deserialize, Serialize};

use super::{
    CopyState, Frame, Header, Traffic,
    lineage::{self, Identities, Lineage, Past, other_past},
    refused,
    rewinding::{Rewind, Writing},
};
use crate::{Container, DaosError, OpenOptions, Pool};

/// Names of the snapshots that last while a copy is cleaned.
const CLEANING: &str = "cleaning-";
/// Attributes that a container can have.
const ATTRIBUTES_MAX: usize = 1024;

/// What a stream has brought.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Received {
    /// The epoch of the copy's new snapshot.
    pub epoch: Epoch,
    /// Its name.
    pub name: Option<Label>,
    /// The epoch of the same state in the source.
    pub source_epoch: Epoch,
    /// What was changed.
    pub traffic: Traffic,
    /// The stream is incremental, and only the epoch of its base could be compared: that was no snapshot, or the stream or copy was stored by release 0.2.0.
    pub is_base_unchecked: bool,
}

/// [`CopyState::kept`], in postcard. Part of the format.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Kept {
    /// That of the source. It holds once the copy is writable.
    quota: u64,
    pub(super) is_dirty: bool,
    /// The source's epoch that a mirror is sending, and where that stream goes on.
    pub(super) resume: Option<(Epoch, ChangesCursor)>,
    /// They follow the other fields, unless all are unknown.
    #[serde(skip)]
    pub(super) identities: Identities,
}

impl Kept {
    fn encode(&self) -> Vec<u8> {
        match self.identities == Identities::default() {
            true => control::encode(self),
            false => with_appendix(&control::encode(self), &control::encode(&self.identities)),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        match split_appendix(bytes) {
            (kept, []) => control::decode(kept),
            (kept, identities) => {
                Ok(Self { identities: control::decode(identities)?, ..control::decode(kept)? })
            }
        }
    }
}

/// A copy that this client has claimed.
pub(super) struct Claim<E: Env> {
    pub(super) container: Container<E>,
    pub(super) state: CopyState,
    pub(super) kept: Kept,
    /// This client has made it.
    is_new: bool,
}

/// A stream on its way into a copy.
pub(super) struct Receiving<E: Env> {
    header: Header,
    /// The identity of its snapshot.
    pub(super) sent: SnapshotIdentity,
    /// What the check of its base has found.
    pub(super) base: Past,
    attributes: BTreeMap<String, Vec<u8>>,
    /// `None` until the first patch, and after a checkpoint.
    writing: Option<Writing<E>>,
    pub(super) traffic: Traffic,
}

impl<E: Env> Pool<E> {
    /// Receives the frames that `next` gives. A full stream makes a read-only copy of this label, and an incremental one gives that a
    /// new snapshot. Readers see the last snapshot until the stream is complete, and still after a failure.
    pub async fn container_receive<Error: From<DaosError>>(
        &self,
        label: &str,
        mut next: impl AsyncFnMut() -> Result<Frame, Error>,
        mut report: impl FnMut(&Traffic),
    ) -> Result<Received, Error> {
        let Frame::Header(header) = next().await? else {
            return Err(refused(Status::INVALID, "a stream begins with its header").into());
        };
        let mut claim = Claim::of(self, label, Some(&header)).await?;
        let mut receiving = Receiving::new(header);
        let receive = async {
            claim.check_base(&receiving.header)?;
            let mut frame = next().await?;
            let Lineage { base, sent } = Lineage::of(&receiving.header, &frame);
            (receiving.base, receiving.sent) = (claim.check_past(base).await?, sent);
            claim.clean().await?;
            while frame != Frame::End {
                receiving.take(&mut claim, frame).await?;
                report(&receiving.traffic);
                frame = next().await?;
            }
            Ok::<_, Error>(receiving.finish(&mut claim).await?)
        };
        let outcome = receive.await;
        receiving.abandon().await;
        let (uuid, is_new) = (claim.container.handle().container(), claim.is_new);
        let closed = claim.container.close().await;
        if outcome.is_err() && is_new {
            // What went wrong first is what people have to know. If it stays, the next full stream takes it.
            let _ = self.container_destroy(&uuid.to_string(), true).await;
        }
        outcome.and_then(|received| Ok(closed.map(|()| received)?))
    }

    /// Makes a read-only copy writable, in the state that it shows. It takes no streams afterwards. Returns what it has shown.
    #[boxed]
    pub async fn container_promote(&self, container: &str) -> Result<CopyState, DaosError> {
        let mut claim = Claim::of(self, container, None).await?;
        let outcome = claim.promote().await;
        claim.container.close_after(outcome.map(|()| claim.state)).await
    }
}

impl<E: Env> Claim<E> {
    /// Claims the copy of a name. With the header of a full stream it is made, if it is not there.
    #[boxed]
    pub(super) async fn of(pool: &Pool<E>, name: &str, header: Option<&Header>) -> Result<Self, DaosError> {
        let no_copy = || match header {
            Some(_) => refused(
                Status::EXISTS,
                format!("container {name} is no read-only copy, or was promoted; name a new container"),
            ),
            None => refused(
                Status::INVALID,
                format!("container {name} is no read-only copy; it is writable already"),
            ),
        };
        let (uuid, is_new) = match (pool.container_open(name, OpenOptions::READ).await, header) {
            // A claim would disturb the users of any other container.
            (Ok(reader), _) => {
                let (uuid, state) = (reader.handle().container(), reader.handle().copy_state().await);
                reader.close_after(state.map_err(Into::into)).await?.ok_or_else(no_copy)?;
                (uuid, false)
            }
            (Err(error), Some(header)) if error.status() == Status::NOT_FOUND.0 => {
                if header.base != Epoch::ZERO {
                    let message = format!(
                        "the stream is incremental, and there is no container {name}; receive a full stream first"
                    );
                    return Err(refused(Status::NOT_FOUND, message));
                }
                let Header { kind, layout, object_class, history, .. } = header.clone();
                let properties =
                    ContainerProperties { kind, layout, object_class, history, ..Default::default() };
                let label = name.parse::<Label>().map_err(|error| DaosError::Service(error.into()))?;
                pool.client.check_feature_level().await?;
                (pool.handle().copy_create(label, properties).await?, true)
            }
            (Err(error), _) => return Err(error),
        };
        let container = pool.container_claim(&uuid.to_string(), false).await?;
        let read = async {
            let state = container.handle().copy_state().await?.ok_or_else(no_copy)?;
            let kept = if state.kept.is_empty() { Ok(Kept::default()) } else { Kept::decode(&state.kept) };
            let unknown = |_| {
                refused(Status::BAD_PROTOCOL, "a newer release has received into the copy; use its programs")
            };
            Ok((kept.map_err(unknown)?, state))
        };
        match read.await {
            // Another receiver may have come between.
            Ok((kept, state)) => {
                Ok(Self { is_new: is_new && state.shown == Epoch::ZERO, container, state, kept })
            }
            Err(error) => container.close_after(Err(error)).await,
        }
    }

    /// Refuses a stream that does not go on from what the copy shows.
    pub(super) fn check_base(&self, header: &Header) -> Result<(), DaosError> {
        let (state, own) = (&self.state, self.container.handle().properties());
        let is_alike =
            (own.kind, &own.layout, own.object_class) == (header.kind, &header.layout, header.object_class);
        let has = state.source_epoch;
        let message = match state.shown {
            Epoch::ZERO if header.base != Epoch::ZERO => {
                "the copy has no snapshot yet; receive a full stream first".to_owned()
            }
            shown if !is_alike || shown != Epoch::ZERO && state.source != header.source => {
                format!(
                    "the stream is of container {}, and this is a copy of another one; name a new container",
                    header.source
                )
            }
            Epoch::ZERO => return Ok(()),
            _ if header.base == has => return Ok(()),
            _ if header.epoch <= has => {
                let message = format!(
                    "the stream has epoch {} of the source, and the copy has {has} already",
                    header.epoch
                );
                return Err(refused(Status::EXISTS, message));
            }
            _ if header.base == Epoch::ZERO => {
                format!("the stream is a full one, and the copy has a snapshot; send with --since {has}")
            }
            _ => format!(
                "the stream is based on epoch {} of the source, and the copy has {has}; send with --since {has}",
                header.base
            ),
        };
        Err(refused(Status::INVALID, message))
    }

    /// Refuses a stream whose `base` has the epoch that the copy shows, and other data.
    pub(super) async fn check_past(&self, base: SnapshotIdentity) -> Result<Past, DaosError> {
        // Epoch 0 is empty in every past.
        if self.state.source_epoch == Epoch::ZERO {
            return Ok(Past::Same);
        }
        let shown = self.container.handle().snapshot_identity(self.state.shown, false).await?;
        if Past::of(self.kept.identities.shown, shown) == Past::Other {
            let message = "the copy's pool has lost data since the last stream; mirror or send everything into a new container";
            return Err(refused(Status::EPOCH_GONE, message));
        }
        match Past::of(self.kept.identities.source, base) {
            Past::Other => Err(other_past(self.state.source_epoch)),
            past => Ok(past),
        }
    }

    /// Takes back what a stream has left that was not complete.
    #[boxed]
    pub(super) async fn clean(&mut self) -> Result<(), DaosError> {
        let (container, shown) = (&self.container, self.state.shown);
        if !self.kept.is_dirty || container.env().planted(Bug::DirtyCopy) {
            return Ok(());
        }
        if self.kept.resume.take().is_some() {
            self.store().await?;
        }
        let container = &self.container;
        if container.handle().is_timed() {
            // A promotion that has failed may have begun to free the data of orphans.
            container.handle().forget_notes().await?;
        }
        let from = container.keep_present(CLEANING).await?;
        container.release(CLEANING, &[from]).await?;
        container.rewind(Rewind { from, to: shown, compares: false }, |_| true, |_| {}).await?;
        self.release_unshown().await?;
        self.kept.is_dirty = false;
        self.store().await
    }

    async fn release_unshown(&self) -> Result<(), DaosError> {
        let CopyState { shown, .. } = self.state;
        for epoch in self
            .container
            .snapshots()
            .await?
            .into_iter()
            .filter(|epoch| *epoch > shown || shown == Epoch::ZERO)
        {
            self.container.snapshot_destroy(epoch).await?;
        }
        Ok(())
    }

    pub(super) async fn store(&mut self) -> Result<(), DaosError> {
        self.state.kept = self.kept.encode();
        Ok(self.container.handle().copy_set(Some(self.state.clone())).await?)
    }

    pub(super) async fn mark_dirty(&mut self) -> Result<(), DaosError> {
        match std::mem::replace(&mut self.kept.is_dirty, true) {
            true => Ok(()),
            false => self.store().await,
        }
    }

    async fn promote(&mut self) -> Result<(), DaosError> {
        if self.state.shown == Epoch::ZERO {
            return Err(refused(
                Status::INVALID,
                "the copy has not received a whole stream yet; receive one, or destroy it",
            ));
        }
        self.clean().await?;
        self.mark_dirty().await?;
        let (container, shown) = (&self.container, self.state.shown);
        let quota = Some(self.kept.quota).filter(|quota| *quota > 0);
        container.handle().properties_set(&PropertiesSet { quota, ..PropertiesSet::default() }).await?;
        if container.is_posix() && container.handle().is_timed() {
            let fs = container.mount().await?;
            fs.release_orphans(shown).await?;
            fs.clear_all_marks(shown, |_| {}).await?;
        }
        Ok(container.handle().copy_set(None).await?)
    }
}

impl<E: Env> Receiving<E> {
    pub(super) fn new(header: Header) -> Self {
        Self {
            header,
            sent: SnapshotIdentity::Unknown,
            base: Past::Unchecked,
            attributes: BTreeMap::new(),
            writing: None,
            traffic: Traffic::default(),
        }
    }

    /// Takes a frame between the header and the end.
    #[boxed]
    pub(super) async fn take(&mut self, claim: &mut Claim<E>, frame: Frame) -> Result<(), DaosError> {
        match frame {
            Frame::Attribute(name, _) if name == lineage::ATTRIBUTE => {}
            Frame::Attribute(name, value) if self.attributes.len() < ATTRIBUTES_MAX => {
                drop(self.attributes.insert(name, value))
            }
            Frame::Patches(patches) => {
                let is_posix = claim.container.is_posix();
                for patch in patches.into_iter().filter(|patch| !(is_posix && is_of_clients(patch.object))) {
                    self.traffic.add(&patch);
                    self.writing(claim).await?.apply(patch).await?;
                }
            }
            _ => {
                return Err(refused(
                    Status::INVALID,
                    "the stream has a second header, or more attributes than a container",
                ));
            }
        }
        Ok(())
    }

    async fn writing(&mut self, claim: &mut Claim<E>) -> Result<&mut Writing<E>, DaosError> {
        if self.writing.is_none() {
            claim.mark_dirty().await?;
            self.writing = Some(Writing::begin(&claim.container).await?);
        }
        Ok(self.writing.as_mut().expect("it has begun"))
    }

    /// Returns when the frames so far survive any crash.
    pub(super) async fn checkpoint(&mut self) -> Result<(), DaosError> {
        match self.writing.take() {
            Some(writing) => writing.end(Ok(())).await,
            None => Ok(()),
        }
    }

    /// Returns when no patch is under way any more.
    #[boxed]
    pub(super) async fn abandon(&mut self) {
        if let Some(writing) = self.writing.take() {
            let _ = writing.end(Err(refused(Status::CANCELED, ""))).await;
        }
    }

    /// Has the copy show the stream's snapshot.
    #[boxed]
    pub(super) async fn finish(&mut self, claim: &mut Claim<E>) -> Result<Received, DaosError> {
        // Also a stream without patches gets an epoch of its own.
        self.writing(claim).await?;
        self.checkpoint().await?;
        claim.release_unshown().await?;
        let (container, header) = (&claim.container, &self.header);
        let snapshots = container.snapshot_list().await?;
        let name = header.name.clone().and_then(|name| {
            match snapshots.iter().any(|snapshot| snapshot.name.as_ref() == Some(&name)) {
                // The source has given the name to another snapshot since.
                true => format!(
                    "{name:.0$}-{epoch}",
                    LABEL_BYTES_MAX - 21,
                    name = name.as_str(),
                    epoch = header.epoch
                )
                .parse()
                .ok(),
                false => Some(name),
            }
        });
        let shown = container.handle().snapshot_create_named(Epoch::MAX, name.clone()).await?;
        self.set_attributes(container).await?;
        let set = PropertiesSet {
            history: Some(header.history),
            schedule: Some(header.schedule),
            ..PropertiesSet::default()
        };
        container.handle().properties_set(&set).await?;
        let own = container.handle().snapshot_identity(shown, false).await?;
        let identities = Identities { source: self.sent, shown: own, ..Identities::default() };
        let Header { source, epoch: source_epoch, taken_ms, quota, .. } = *header;
        claim.state = CopyState { shown, source, source_epoch, taken_ms, ..claim.state.clone() };
        claim.kept = Kept { quota, identities, ..Kept::default() };
        claim.store().await?;
        Ok(Received {
            epoch: shown,
            name,
            source_epoch,
            traffic: self.traffic,
            is_base_unchecked: self.base == Past::Unchecked,
        })
    }

    async fn set_attributes(&self, container: &Container<E>) -> Result<(), DaosError> {
        let present = BTreeMap::from_iter(container.handle().attributes_get(Vec::new()).await?);
        let gone =
            present.keys().filter(|name| !self.attributes.contains_key(*name)).map(|name| (name, None));
        let new = self.attributes.iter().filter(|(name, value)| present.get(*name) != Some(value));
        for (name, value) in gone.chain(new.map(|(name, value)| (name, Some(value.clone())))) {
            container.handle().attributes_set(vec![(name.clone(), value)]).await?;
        }
        Ok(())
    }
}
