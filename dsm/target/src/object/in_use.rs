//! Requests that begin or end the use of an object. They wait here for keys, pages and room; the [module](crate::hooks::uses) does the rest.

use std::{rc::Rc, time::Duration};

use daos_dsm::{
    access::Capabilities,
    rpc::{object::UseOf, object_procedure},
};
use daos_dsm_base::refusal::Refusal;
use daos_vos::Sealed;
use daos_xstream::{Class, Clock, Defect, Env, Spawn, rpc::Responder, timeout};
use smallvec::SmallVec;

use super::{
    Failed, Handle, ObjectService, Part, Waiting, check_awaited, check_permitted, check_unheld, hold_key,
    reading::Reading, transacting::unless_transactional,
};
use crate::{space::aging::Patience, transaction::holds::HoldKey};

/// A canary: a client hears that a stored use has ended before that is on media.
pub const UNSTORED_END: Defect = Defect::Named("unstored-end");

/// How long the end of a stored use waits for the flush of another change. Small files are written one after the other.
const FLUSH_SHARED_FOR: Duration = Duration::from_millis(1);

/// Uses that a request is about.
type Uses = SmallVec<UseOf, 1>;

impl<E: Env> ObjectService<E> {
    /// Begins a use, or ends some: at once, unless a transaction is about to decide over an object, or there is no room.
    pub(super) fn change_use(
        &self,
        handle: &Rc<Handle<E>>,
        procedure: u8,
        body: &[u8],
        responder: Responder<E>,
    ) {
        let checked = check_permitted(handle, &responder, Capabilities::READ)
            .and_then(|()| unless_transactional(handle))
            .and_then(|()| Ok(UseOf::parse_several::<Uses>(body)?));
        let uses = match checked {
            Ok(uses) => uses,
            Err(refusal) => return responder.fail(refusal.status, &refusal.message),
        };
        if procedure == object_procedure::END_USE
            && let Some(gate) = self.target.pools.gate(handle.pool)
        {
            uses.iter().for_each(|of| gate.end_promises_of(handle.uuid, of.user));
        }
        let container = handle.container_uuid();
        let keys = move |uses: &[UseOf]| -> Vec<HoldKey> {
            uses.iter().map(|of| hold_key(container, of.object, Part::Object)).collect()
        };
        if !handle.transactions.holds.are_none()
            && keys(&uses).iter().any(|key| handle.transactions.holds.is_held(key))
        {
            let waiting = Waiting { procedure, body: body.to_vec(), responder };
            return self.wait_for(handle.clone(), keys(&uses), waiting);
        }
        let vpool = handle.container.pool();
        let before = vpool.changed();
        let changed = vpool.attempt(|| self.target.uses.change(handle, procedure, &uses));
        match changed.unwrap_or(Err(Failed::Again)) {
            Ok(_) if vpool.changed() != before => self.confirm_end(handle, vpool.changed(), responder),
            Ok(told) => tell(handle, &uses, &told, responder),
            Err(Failed::Store(_) | Failed::Again) => {
                let (service, handle) = (self.clone(), handle.clone());
                self.env.scheduler().spawn(Class::Foreground, "wait for room", async move {
                    let (target, vpool, patience) =
                        (&service.target, handle.container.pool(), Patience::of(handle.container_uuid()));
                    let refusal = loop {
                        handle.transactions.holds.wait_as(&service.env, &responder, &keys(&uses)).await;
                        let changed = vpool.paged(|| {
                            check_awaited(&service.env, &responder)?;
                            check_permitted(&handle, &responder, Capabilities::READ)?;
                            check_unheld(&handle, &keys(&uses))?;
                            target.uses.change(&handle, procedure, &uses)
                        });
                        let waited = match changed.await {
                            Ok(_) if procedure == object_procedure::END_USE => {
                                return service.confirm_end(&handle, vpool.changed(), responder);
                            }
                            Ok(told) => return tell(&handle, &uses, &told, responder),
                            Err(failed) => {
                                target.retries.room_after(vpool, (handle.pool, &patience), failed).await
                            }
                        };
                        if let Err(refusal) = waited {
                            break refusal;
                        }
                    };
                    responder.fail(refusal.status, &refusal.message);
                });
            }
            Err(failed) => {
                let refusal = Refusal::from(failed);
                responder.fail(refusal.status, &refusal.message);
            }
        }
    }

    /// Answers when the end of a stored use is on media. After a crash the client repeats its request, or the use would last as long as its handle.
    fn confirm_end(&self, handle: &Handle<E>, sealed: Sealed, responder: Responder<E>) {
        let (env, vpool) = (self.env.clone(), handle.container.pool().clone());
        if vpool.is_persisted(sealed) || env.has_defect(UNSTORED_END) {
            return responder.reply(&[]);
        }
        // A second end does not wait: its client closes many files, and has only a few requests under way.
        let is_first = vpool.is_persisted(handle.settling.last_end.replace(sealed));
        self.env.scheduler().spawn(Class::Foreground, "end a use", async move {
            if is_first {
                let _ =
                    timeout(env.clock(), env.clock().now() + FLUSH_SHARED_FOR, vpool.carried(sealed)).await;
            }
            match vpool.persisted(sealed).await {
                Ok(_) => responder.reply(&[]),
                Err(error) => super::fail(responder, &error),
            }
        });
    }
}

/// Answers. What a note says must be on media, like all that is read.
fn tell<E: Env>(handle: &Handle<E>, uses: &[UseOf], told: &[u8], responder: Responder<E>) {
    let Some(of) = uses.first().filter(|_| !told.is_empty()) else { return responder.reply(&[]) };
    let newest = || handle.settling.newest(handle.container_uuid(), of.object, Part::Object);
    Reading::new(handle, newest, responder).reply(&[told]);
}
