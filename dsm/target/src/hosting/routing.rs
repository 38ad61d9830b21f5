//! Which target of an xstream a request is for: its own, or that of a primary which it hosts.
//!
//! A request names a target and a handle. The handle tells the pool. A target asks the services for a handle that it does not know.
//! The requests that name it wait for one answer together.
//!
//! # Invariant
//!
//! * What the services say of a handle goes only to a primary that served when they were asked. A later one may have missed the
//!   handle's revocation.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use daos_dsm::{
    pool_map::TargetId,
    rpc::{module, object_procedure},
};
use daos_dsm_base::refusal::Refusal;
use daos_xstream::{
    Class, Env, Spawn,
    rpc::{RANK_ANY, Request, Responder, Service, Status},
};
use uuid::Uuid;

use crate::{
    Handle, Host, Target, check_awaited,
    object::{ObjectService, Waiting},
};

/// The requests that wait for one handle, in the order of their arrival.
type Queue<E> = RefCell<Vec<Waiting<E>>>;
/// By target and handle. The task that asks owns the queue.
type Queues<E> = RefCell<BTreeMap<(TargetId, Uuid), Weak<Queue<E>>>>;

/// The module of object I/O of one xstream.
#[derive(Clone)]
pub(crate) struct Router<E: Env> {
    host: Rc<Host<E>>,
    /// That of the host's target for pools without a table.
    own: ObjectService<E>,
    /// There are other engines.
    has_links: bool,
    queues: Rc<Queues<E>>,
}

impl<E: Env> Service<E> for Router<E> {
    fn module(&self) -> u8 {
        module::OBJECT
    }

    fn name(&self) -> &'static str {
        "object"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[
            (object_procedure::UPDATE, "update"),
            (object_procedure::FETCH, "fetch"),
            (object_procedure::PUNCH, "punch"),
            (object_procedure::ENUMERATE, "enumerate"),
            (object_procedure::QUERY, "query"),
            (object_procedure::TRANSACT, "transact"),
            (object_procedure::BEGIN_USE, "begin_use"),
            (object_procedure::END_USE, "end_use"),
            (object_procedure::STAGE, "stage"),
            (object_procedure::UPDATE_STAGED, "update_staged"),
            (object_procedure::WATCH, "watch"),
            (object_procedure::CHECK_WATCHES, "check_watches"),
            (object_procedure::CHANGED_NAMES, "changed_names"),
            (object_procedure::DIFFERENCES, "differences"),
            (object_procedure::LIST_PIECE, "list_piece"),
            (object_procedure::LIST_PIECE_BULK, "list_piece_bulk"),
            (object_procedure::LONG_READ, "long_read"),
            (object_procedure::AWAIT_SEALED, "await_sealed"),
            (object_procedure::OPEN, "open"),
            (object_procedure::UPDATE_IF_STAGED, "update_if_staged"),
            (object_procedure::REPORT, "report"),
            (object_procedure::FETCH_KEYS, "fetch_keys"),
        ]
    }

    fn serves_other_ranks(&self) -> bool {
        self.has_links
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        self.route(request, responder);
    }
}

impl<E: Env> Router<E> {
    /// To be called when the host has its links, if it gets any.
    pub fn new(host: &Rc<Host<E>>) -> Self {
        let own = ObjectService { env: host.env.clone(), target: host.target.clone() };
        Self {
            host: host.clone(),
            own,
            has_links: host.shared.links.borrow().is_some(),
            queues: Rc::default(),
        }
    }

    /// Why the target of this name is not served here.
    fn elsewhere(&self, id: TargetId) -> Refusal {
        match self.has_links {
            true => Refusal::new(Status::WRONG_RANK, format!("target {id} is not served here")),
            false => Refusal::new(Status::BAD_TARGET, "this xstream serves another target"),
        }
    }

    #[inline]
    fn route(&self, request: Request<'_>, responder: Responder<E>) {
        let (host, own, rank) = (&self.host, &self.own.target, request.header.rank());
        let is_any = rank == RANK_ANY || !self.serves_other_ranks();
        let id = TargetId { rank: if is_any { own.id.rank } else { rank }, index: request.target() };
        if id != own.id && host.hosting.find_named(id, |guest| guest.takes_requests().then_some(())).is_none()
        {
            let refusal = self.elsewhere(id);
            return responder.fail(refusal.status, &refusal.message);
        }
        if let Err(refusal) = own.lease.check() {
            return responder.fail(refusal.status, &refusal.message);
        }
        // It may have waited in the network, or in this engine's queue.
        if object_procedure::changes(request.procedure())
            && let Err(refusal) = check_awaited(&self.own.env, &responder)
        {
            return responder.fail(refusal.status, &refusal.message);
        }
        if let Some(handle) = own.handles.get(request.handle()).filter(|_| id == own.id) {
            handle.user.set(Some(request.peer));
            return self.own.admit(&handle, request.procedure(), request.body, responder);
        }
        let knows = |guest: &Rc<Target<E>>| {
            guest
                .handles
                .get(request.handle())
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
        ObjectService { env: self.own.env.clone(), target }.admit(handle, procedure, body, responder);
    }

    /// Has a request wait for a handle that no target of this name knows.
    fn ask_for(&self, id: TargetId, handle: Uuid, waiting: Waiting<E>) {
        if let Some(queue) = self.queues.borrow().get(&(id, handle)).and_then(Weak::upgrade) {
            return queue.borrow_mut().push(waiting);
        }
        let (router, queue) = (self.clone(), Rc::new(RefCell::new(vec![waiting])));
        self.queues.borrow_mut().insert((id, handle), Rc::downgrade(&queue));
        self.own.env.scheduler().spawn(Class::Service, "ask for a handle", async move {
            let learnt = router.learn(id, handle).await;
            router.queues.borrow_mut().remove(&(id, handle));
            for Waiting { procedure, body, responder } in queue.take() {
                match check_awaited(&router.own.env, &responder).and_then(|()| learnt.clone()) {
                    Ok((target, known)) => {
                        known.user.set(Some(responder.peer()));
                        router.serve_at(target, &known, procedure, &body, responder);
                    }
                    Err(refusal) => responder.fail(refusal.status, &refusal.message),
                }
            }
        });
    }

    async fn learn(&self, id: TargetId, handle: Uuid) -> Result<(Rc<Target<E>>, Rc<Handle<E>>), Refusal> {
        let (own, mut serving) = (&self.own.target, self.host.hosting.guests());
        serving.retain(|guest| guest.id == id && guest.takes_requests());
        let (info, client) = self.host.shared.handle_asked(handle, id).await?;
        let is_of_pool =
            |target: &Rc<Target<E>>| target.guest.iter().any(|guest| guest.vpool.pool == info.pool);
        let target = match info.has_table {
            true => serving.into_iter().find(is_of_pool).filter(|guest| guest.takes_requests()),
            false => (id == own.id).then(|| own.clone()),
        };
        let target = target.ok_or_else(|| self.elsewhere(id))?;
        target.install_of(&info, client).map(|known| (target.clone(), known))
    }
}
