//! Which target of an xstream a request is for: its own, or that of a primary which it hosts.
//!
//! A request names a target and a handle. The handle tells the pool.
//!
//! # Invariant
//!
//! * What the services say of a handle goes only to a primary that served when they were asked. A later one may have missed the
//!   handle's revocation.

use std::rc::Rc;

use daos_dsm::{pool_map::TargetId, rpc::object_procedure};
use daos_xstream::{
    Class, Env, Spawn,
    rpc::{RANK_ANY, Request, Responder, Service, Status},
};
use uuid::Uuid;

use super::{Handle, ObjectService, Target, Waiting, check_awaited};
use crate::refusal::Refusal;

impl<E: Env> Target<E> {
    #[inline]
    pub(in crate::target) fn takes_requests(&self) -> bool {
        self.guest.as_ref().is_none_or(|guest| guest.takes_requests())
    }

    /// Why the target of this name is not served here.
    fn elsewhere(&self, id: TargetId) -> Refusal {
        match self.links.borrow().is_some() {
            true => Refusal::new(Status::WRONG_RANK, format!("target {id} is not served here")),
            false => Refusal::new(Status::BAD_TARGET, "this xstream serves another target"),
        }
    }
}

impl<E: Env> ObjectService<E> {
    #[inline]
    pub(super) fn route(&self, request: Request<'_>, responder: Responder<E>) {
        let (host, rank) = (&self.target, request.header.rank());
        let is_any = rank == RANK_ANY || !self.serves_other_ranks();
        let id = TargetId { rank: if is_any { host.id.rank } else { rank }, index: request.target() };
        if id != host.id
            && host.hosting.find_named(id, |guest| guest.takes_requests().then_some(())).is_none()
        {
            let refusal = host.elsewhere(id);
            return responder.fail(refusal.status, &refusal.message);
        }
        if let Err(refusal) = host.check_lease() {
            return responder.fail(refusal.status, &refusal.message);
        }
        // It may have waited in the network, or in this engine's queue.
        if object_procedure::changes(request.procedure())
            && let Err(refusal) = check_awaited(&self.env, &responder)
        {
            return responder.fail(refusal.status, &refusal.message);
        }
        if let Some(handle) = host.handle(request.handle()).filter(|_| id == host.id) {
            handle.user.set(Some(request.peer));
            return self.serve(&handle, request.procedure(), request.body, responder);
        }
        let knows = |guest: &Rc<Target<E>>| {
            guest
                .handle(request.handle())
                .filter(|_| guest.takes_requests())
                .map(|handle| (guest.clone(), handle))
        };
        match host.hosting.find_named(id, knows) {
            Some((guest, handle)) => {
                handle.user.set(Some(request.peer));
                self.serve_at(guest, &handle, request.procedure(), request.body, responder);
            }
            None => {
                let (procedure, body) = (request.procedure(), request.body.to_vec());
                self.ask_for(id, request.handle(), Waiting { procedure, body, responder });
            }
        }
    }

    fn serve_at(
        &self,
        target: Rc<Target<E>>,
        handle: &Rc<Handle<E>>,
        procedure: u8,
        body: &[u8],
        mut responder: Responder<E>,
    ) {
        if let Some(guest) = &target.guest {
            responder.doubt_failures_once(guest.is_withdrawn.clone());
        }
        Self { env: self.env.clone(), target }.serve(handle, procedure, body, responder);
    }

    /// A handle that no target of this name knows: after a restart, or a move, the service may know it.
    fn ask_for(&self, id: TargetId, handle: Uuid, waiting: Waiting<E>) {
        let service = self.clone();
        self.env.scheduler().spawn(Class::Service, "ask for a handle", async move {
            let Waiting { procedure, body, responder } = waiting;
            match service.learn(id, handle, &responder).await {
                Ok((target, known)) => {
                    known.user.set(responder.is_wanted().then(|| responder.peer()));
                    service.serve_at(target, &known, procedure, &body, responder);
                }
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }

    async fn learn(
        &self,
        id: TargetId,
        handle: Uuid,
        responder: &Responder<E>,
    ) -> Result<(Rc<Target<E>>, Rc<Handle<E>>), Refusal> {
        let (host, mut serving) = (&self.target, self.target.hosting.guests());
        serving.retain(|guest| guest.id == id && guest.takes_requests());
        let info = host.handle_asked(handle).await?;
        check_awaited(&self.env, responder)?;
        let is_of_pool =
            |target: &Rc<Target<E>>| target.guest.iter().any(|guest| guest.vpool.pool == info.pool);
        let target = match info.has_table {
            true => serving.into_iter().find(is_of_pool).filter(|guest| guest.takes_requests()),
            false => (id == host.id).then(|| host.clone()),
        };
        let target = target.ok_or_else(|| host.elsewhere(id))?;
        target.install(&info).map(|known| (target.clone(), known))
    }
}
