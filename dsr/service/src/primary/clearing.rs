//! Primary and secondary flush now and then, and clear their dirty regions.

use std::time::Duration;

use daos_dsm::rpc::control;
use daos_xstream::{Clock, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions};

use super::{sender::Inner, session::Session};
use crate::{
    records::{doubts::PIECE_BYTES, part::Part},
    wire::Step,
};

/// The time between two rounds of clearing.
const INTERVAL: Duration = Duration::from_secs(3);

impl<E: Env> Inner<E> {
    /// Clears dirty regions until the fence.
    pub async fn keep_clearing(&self) {
        let clock = self.endpoint.env().clock();
        while !self.link.is_fenced() {
            clock.sleep_until(clock.now() + INTERVAL).await;
            if let Err(error) = self.clear_dirty_regions().await {
                tracing::warn!(%error, "it stays in doubt what has come to the copy");
            }
        }
    }

    /// One round: ends a reconciliation, has both replicas flush, and clears the regions of the changes that had begun before.
    pub async fn clear_dirty_regions(&self) -> Result<(), MediaError> {
        let _alone = self.dirty.begin_clearing().await;
        let Some(session) = self.link.session().filter(|session| self.link.is_in_sync_by(session)) else {
            return Ok(());
        };
        self.share_absences(&session).await?;
        if !self.reconcile_rest(&session).await? || self.dirty.regions().is_none() || self.dirty.has_failed()
        {
            return Ok(());
        }
        while let Some(refused) = self.dirty.first_refused() {
            self.take_back(&session, &refused).await?;
            self.dirty.pop_refused();
        }
        let paths = self.dirty.regions().paths().map(|paths| paths.cloned().collect());
        let paths: Vec<String> = match paths {
            Some(paths) => paths,
            None => self.files().await?,
        };
        // From now on each change goes to the secondary first, even if that knows its region.
        let change = self.resync.cursor.next_number();
        let before = session.forget(change);
        self.resync.cursor.until_ended(change).await;
        for path in paths {
            match self.endpoint.env().media().open(&path, OpenOptions::default()).await {
                Ok(file) => file.flush().await?,
                // It is gone, or a folder: names are always compared.
                Err(MediaError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        // Each wait may have ended the session, or met a change that fails.
        let is_equal = || self.link.is_in_sync_by(&session) && self.dirty.has_no_errors();
        if is_equal() {
            self.share_absences(&session).await?;
            session.copy(String::new(), Step::Settled { before }, None).await?;
        }
        if is_equal() {
            self.dirty.clear_flushed(change, self.link.state());
        }
        Ok(())
    }

    /// Makes the secondary equal again where it may have a change that the primary's drive has refused.
    async fn take_back(&self, session: &Session<E>, part: &Part) -> Result<(), MediaError> {
        let _lock = self.resync.cursor.lock(part.clone()).await;
        let file = match self.endpoint.env().media().open(&part.path, OpenOptions::default()).await {
            Err(MediaError::NotFound(_)) => {
                return session.copy(part.path.clone(), Step::Remove, None).await.map(drop);
            }
            file => file?,
        };
        let end = part.bytes.end.min(file.size());
        for start in (part.bytes.start..end).step_by(PIECE_BYTES as usize) {
            self.transfer_piece(
                session,
                &part.path,
                &file,
                start..end.min(start + PIECE_BYTES),
                (false, false),
            )
            .await?;
        }
        Ok(())
    }

    /// Has both replicas store the list of absences, if it has changed.
    pub async fn share_absences(&self, session: &Session<E>) -> Result<(), MediaError> {
        let Some(absences) = self.dirty.absences() else { return Ok(()) };
        absences.note(&[], || self.found_mark());
        absences.store().await?;
        // An older list must not overtake a newer one.
        let _alone = session.telling.acquire().await;
        if session.absences.get() != absences.version() {
            self.until_told().await;
            let (version, list) = absences.snapshot();
            let list = IoBuffer::copy_of(&control::encode(&list));
            session.copy(String::new(), Step::Absences { length: list.len() as u64 }, Some(list)).await?;
            session.absences.set(version);
        }
        Ok(())
    }
}
