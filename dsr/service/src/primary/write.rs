//! The way of one change through a sender: to the secondary, and to the local media.
//!
//! # Invariants
//!
//! * After the fence only `Close` enters. A change that has entered before may still write; `Mirror::end` waits for it.
//! * A range changes here only when the secondary, or else the stored list of absences, knows it as dirty.

use std::rc::Rc;

use daos_xstream::{Bug, Change, Class, Doing, Durability, Env, MediaError, Payload, Spawn, both, join_all};

use super::{fenced, sender::Inner, session::Session};
use crate::{
    records::{absences::Absences, part::Part},
    resync::cursor::WriteGuard,
    wire::{Step, commit},
};

/// Steps, with their paths and bytes.
type Steps = Vec<(String, Step, Option<Rc<Payload>>)>;

/// Where the replicas may differ until both have made a change. Names are always compared.
fn touched_by(path: &str, change: &Change) -> Vec<Part> {
    let part =
        |path: &str, offset: u64, length: u64| Part { path: path.to_owned(), bytes: offset..offset + length };
    match change {
        Change::Write { offset, length, .. } | Change::Discard { offset, length } => {
            vec![part(path, *offset, *length)]
        }
        Change::Commit(commit) => {
            let writes =
                commit.files.iter().flat_map(|file| file.writes.iter().map(|write| (&file.file, write)));
            writes.map(|(path, (offset, bytes))| part(path, *offset, bytes.len() as u64)).collect()
        }
        Change::Make { .. } => vec![Part::all(path)],
        Change::Rename { to } => vec![Part::all(to)],
        Change::Flush | Change::Remove | Change::Close => Vec::new(),
    }
}

async fn send<E: Env>(session: &Session<E>, mut steps: Steps) -> Result<(), MediaError> {
    let send = async |(path, step, bytes)| session.send(path, step, bytes).await.map(drop);
    match steps.len() {
        1 => send(steps.remove(0)).await,
        _ => join_all(steps.into_iter().map(&send)).await.into_iter().collect(),
    }
}

impl<E: Env> Inner<E> {
    /// See [`Copier::carry_out`](daos_xstream::Copier::carry_out). `own` makes the change on the local media.
    pub async fn replicate(
        &self,
        path: &str,
        change: Change,
        own: Box<dyn FnOnce() -> Doing>,
    ) -> Result<(), MediaError> {
        let (env, touched) = (self.endpoint.env(), Rc::<[Part]>::from(touched_by(path, &change)));
        let guard = self.admit(path, &change, &touched).await?;
        debug_assert!(
            !self.link.is_fenced() || matches!(change, Change::Close),
            "a change enters after the fence"
        );
        self.dirty.mark(&touched, guard.number);
        self.resync.pace.note_changes(touched.len());
        let session = self.link.session();
        let steps = session.as_ref().map(|_| self.steps(path, change)).unwrap_or_default();
        let Some(session) = session.filter(|_| !steps.is_empty()) else { return own().await };
        if env.planted(Bug::ForgottenCopy) {
            let result = own().await;
            env.scheduler().spawn(
                Class::Foreground,
                "copy",
                async move { drop(send(&session, steps).await) },
            );
            return result;
        }
        let announced: Vec<_> = steps.iter().flat_map(|(path, step, _)| step.announces(path)).collect();
        let sent = send(&session, steps);
        let result = if touched.iter().all(|part| session.has_noted(part)) || env.planted(Bug::ForgottenDoubt)
        {
            // The way there is the longer one.
            let (sent, own) = both(sent, own()).await;
            own.and(sent)
        } else {
            // The secondary hears first where the replicas may differ. If it is dropped instead, the list of absences does.
            Box::pin(async {
                sent.await?;
                while let Some(absences) = self.unstored_absences(&touched) {
                    absences.store().await?;
                }
                own().await
            })
            .await
        };
        match &result {
            Ok(()) => announced.iter().for_each(|part| session.note(part, guard.number)),
            Err(error) => self.dirty.note_error(&touched, error),
        }
        result
    }

    /// Returns when a change may begin: its files are reconciled, its ranges are not locked, and the stored list of absences has them.
    async fn admit(
        &self,
        path: &str,
        change: &Change,
        touched: &Rc<[Part]>,
    ) -> Result<WriteGuard<'_>, MediaError> {
        let is_close = matches!(change, Change::Close);
        match self.link.reconciliation().is_some() {
            // A pool that cannot be opened is closed, too.
            true if is_close => self.until_told().await,
            true => Box::pin(self.reconcile_before(path)).await?,
            false => {}
        }
        // A flush waits for no lock: each file is flushed once it is copied.
        let guarded: Rc<[Part]> = match change {
            Change::Remove | Change::Rename { .. } => [Part::all(path)].into(),
            _ => touched.clone(),
        };
        loop {
            let guard = self.resync.cursor.enter(guarded.clone()).await;
            // The fence may have come during any of these waits.
            if self.link.is_fenced() && !is_close {
                return Err(fenced());
            }
            let Some(absences) = self.unstored_absences(touched) else { return Ok(guard) };
            drop(guard);
            Box::pin(absences.store()).await?;
        }
    }

    /// Adds parts to the list of absences, and returns that if it has to be stored before they change.
    fn unstored_absences(&self, touched: &[Part]) -> Option<&Rc<Absences<E>>> {
        self.dirty
            .absences()
            .filter(|absences| !touched.is_empty() && absences.note(touched, || self.found_mark()))
    }

    /// What the secondary gets of a change: nothing of files that the resync has not reached.
    fn steps(&self, path: &str, change: Change) -> Steps {
        let (step, bytes) = match change {
            Change::Commit(commit) => {
                let reached =
                    || commit.files.iter().filter(|part| self.resync.cursor.has_reached(&part.file));
                if reached().count() == commit.files.len()
                    && let Some((step, bytes)) = commit::as_one_step(&commit, self.endpoint.body_bytes_max())
                {
                    return vec![(String::new(), step, bytes)];
                }
                return reached()
                    .flat_map(|part| {
                        commit::as_single_steps(part)
                            .map(|(step, bytes)| (part.file.to_string(), step, bytes))
                    })
                    .collect();
            }
            // A folder has files that may be copied already.
            Change::Remove => (Step::Remove, None),
            _ if !self.resync.cursor.has_reached(path) => return Vec::new(),
            Change::Make { bytes } => (Step::Make { bytes }, None),
            Change::Write { offset, length, bytes, durability } => {
                let durable = durability == Durability::Durable;
                (Step::Write { offset, length, durable, is_change: true }, Some(bytes.payload()))
            }
            Change::Flush => (Step::Flush, None),
            Change::Discard { offset, length } => (Step::Discard { offset, length }, None),
            Change::Rename { to } => (Step::Rename { to }, None),
            Change::Close => (Step::Close, None),
        };
        vec![(path.to_owned(), step, bytes)]
    }
}
