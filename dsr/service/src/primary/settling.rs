//! Primary and secondary flush now and then, and forget their dirty regions.

use std::time::Duration;

use daos_dsm::rpc::control;
use daos_xstream::{Clock, Env, IoBuffer, Media, MediaError, MediaFile, OpenOptions};

use super::{
    line::Part,
    sender::Inner,
    session::{Session, State},
};
use crate::{records::doubts::PIECE_BYTES, wire::Step};

/// How often what has come to both storages is settled.
const SETTLE_INTERVAL: Duration = Duration::from_secs(3);

impl<E: Env> Inner<E> {
    /// Settles again and again what has come to both storages.
    pub async fn keep_settling(&self) {
        let clock = self.endpoint.env().clock();
        while !self.rests.get() {
            clock.sleep_until(clock.now() + SETTLE_INTERVAL).await;
            if let Err(error) = self.settle().await {
                tracing::warn!(%error, "it stays in doubt what has come to the copy");
            }
        }
    }

    /// Makes the copy equal again where it may have what this storage has refused.
    async fn take_back(&self, session: &Session<E>, part: &Part) -> Result<(), MediaError> {
        let _closed = self.line.close(part.clone()).await;
        let file = match self.endpoint.env().media().open(&part.path, OpenOptions::default()).await {
            Err(MediaError::NotFound(_)) => {
                return session.copy(part.path.clone(), Step::Remove, None).await.map(drop);
            }
            file => file?,
        };
        let end = part.bytes.end.min(file.size());
        for start in (part.bytes.start..end).step_by(PIECE_BYTES as usize) {
            self.fill_piece(session, &part.path, &file, start..end.min(start + PIECE_BYTES), (false, false))
                .await?;
        }
        Ok(())
    }

    /// Has both storages store the list of absences, if it has changed.
    pub async fn tell_absences(&self, session: &Session<E>) -> Result<(), MediaError> {
        let Some(absences) = self.absences.get() else { return Ok(()) };
        absences.note(&[], || self.found_mark());
        absences.store().await?;
        // An older list must not overtake a newer one.
        let _alone = session.telling.acquire().await;
        if session.is_current.get() && session.absences.get() != absences.version() {
            self.until_told().await;
            let (version, list) = absences.snapshot();
            let list = IoBuffer::copy_of(&control::encode(&list));
            session.copy(String::new(), Step::Absences { length: list.len() as u64 }, Some(list)).await?;
            session.absences.set(version);
        }
        Ok(())
    }

    /// Has both storages flush what they have, and forget that it was in doubt.
    pub async fn settle(&self) -> Result<(), MediaError> {
        let _alone = self.settling.acquire().await;
        let session = self.session.borrow().clone();
        let is_whole = |session: &Session<E>| {
            session.state() == State::Copying && self.whole_in.get() == Some(session.number)
        };
        let Some(session) = session.filter(|session| is_whole(session)) else { return Ok(()) };
        self.tell_absences(&session).await?;
        if !self.level_the_rest(&session).await? || self.doubts.borrow().is_none() || self.has_failed.get() {
            return Ok(());
        }
        loop {
            let Some(refused) = self.refused.borrow().front().cloned() else { break };
            self.take_back(&session, &refused).await?;
            self.refused.borrow_mut().pop_front();
        }
        let paths = self.doubts.borrow().paths().map(|paths| paths.cloned().collect());
        let paths: Vec<String> = match paths {
            Some(paths) => paths,
            None => self.files().await?,
        };
        // From now on each change goes to the holder first, even if the holder knows its region.
        let change = self.line.next_number();
        let before = session.forget(change);
        self.line.until_ended(change).await;
        for path in paths {
            match self.endpoint.env().media().open(&path, OpenOptions::default()).await {
                Ok(file) => file.flush().await?,
                // It is gone, or a folder: names are always compared.
                Err(MediaError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let is_equal = || is_whole(&session) && !self.has_failed.get() && self.refused.borrow().is_empty();
        if is_equal() {
            self.tell_absences(&session).await?;
            session.copy(String::new(), Step::Settled { before }, None).await?;
        }
        if is_equal() {
            self.has_settled.set(true);
            self.doubts.borrow_mut().settle(change);
        }
        Ok(())
    }
}
