//! Where the calls of other engines arrive.

use std::{pin::pin, rc::Rc};

use daos_dsm::rpc::{
    control::{decode, encode},
    engine::{Present, TimeTold, Told, procedure},
    long, module,
};
use daos_dsm_base::refusal::Refusal;
use daos_dsm_rdb::group::canaries::ANY_SYSTEM;
use daos_dsm_target::Host;
use daos_xstream::{
    Class, Clock, Env, Spawn, Time,
    rpc::{Request, Responder, Service, Status},
    timeout,
};
use serde::Serialize;

use super::{gathering, several::Links};

/// What other engines ask of this xstream.
pub struct Incoming<E: Env>(pub Rc<Links<E>>);

impl<E: Env> Service<E> for Incoming<E> {
    fn module(&self) -> u8 {
        module::ENGINE
    }

    fn name(&self) -> &'static str {
        "engine"
    }

    fn procedures(&self) -> &'static [(u8, &'static str)] {
        &[
            (procedure::ORDER, "order"),
            (procedure::QUESTION, "question"),
            (procedure::JOIN, "join"),
            (procedure::PEER, "peer"),
            (procedure::ENROL, "enrol"),
            (procedure::LEAVE, "leave"),
            (procedure::TIME, "time"),
            (procedure::WALL_CLOCK, "wall_clock"),
            (procedure::SUCCEED, "succeed"),
            (procedure::SEAT, "seat"),
            (procedure::ENROL_AT, "enrol_at"),
            (procedure::HOLDERS, "holders"),
            (procedure::PAUSED_POOLS, "paused_pools"),
            (procedure::WEAKNESSES, "weaknesses"),
            (procedure::HOSTED_PEER, "hosted_peer"),
            (procedure::RELAY, "relay"),
            (procedure::GATHER, "gather"),
        ]
    }

    fn call(&self, request: Request<'_>, responder: Responder<E>) {
        if !responder.credentials().is_some_and(|who| who.is_engine) {
            return responder.fail(Status::ACCESS_DENIED, "only engines of this system may ask this");
        }
        if !request.handle().is_nil() {
            let book = self.0.engines.book();
            responder.set_map_version(book.stamp());
            if !book.is_of(request.handle()) && !self.0.env.has_defect(ANY_SYSTEM) {
                return responder.fail(Status::NOT_LEADER, "this engine belongs to another system");
            }
        }
        let is_for_target = matches!(request.procedure(), procedure::ORDER | procedure::PEER);
        if is_for_target && request.target() != self.0.env.core().0 {
            return responder.fail(Status::BAD_TARGET, "this xstream serves another target");
        }
        let (links, procedure) = (self.0.clone(), request.procedure());
        let (flags, body) = (request.flags(), request.body.to_vec());
        self.0.env.scheduler().spawn(Class::Service, "engine", async move {
            let body = match long::body(&links.env, flags, body, &responder).await {
                Ok(body) => body,
                Err(status) => return responder.fail(status, ""),
            };
            let may_wait = matches!(procedure, procedure::ORDER | procedure::QUESTION);
            let end = if may_wait { responder.deadline() } else { Time::NEVER };
            let mut answer = pin!(links.answer(procedure, &body, responder.body_bytes_max()));
            match timeout(links.env.clock(), end, answer.as_mut()).await {
                Ok(Ok(body)) => responder.reply(&[&body]),
                Ok(Err(refusal)) => responder.fail(refusal.status, &refusal.message),
                // The place is free once the caller has given up. Work that has begun is finished.
                Err(_) => {
                    responder.fail(Status::TIMED_OUT, "");
                    drop(answer.await);
                }
            }
        });
    }
}

impl<E: Env> Links<E> {
    async fn answer(&self, procedure: u8, body: &[u8], bytes_max: usize) -> Result<Vec<u8>, Refusal> {
        fn bytes<T: Serialize>(answer: T) -> Vec<u8> {
            encode(&answer)
        }
        let leader = || {
            let not_here = || Refusal::new(Status::NOT_LEADER, "another engine leads the services");
            self.system().ok_or_else(not_here)
        };
        match procedure {
            procedure::ORDER => {
                let Told { number, life, order } = decode(body)?;
                let host = Host::of(&self.env).await;
                if life != host.life() {
                    return Err(Refusal::new(Status::TRY_AGAIN, "the engine has started again since"));
                }
                Ok(bytes(host.orders().leader_order(number, order).await?))
            }
            procedure::QUESTION => Ok(bytes(leader()?.advise_engine(decode(body)?).await?)),
            procedure::JOIN => {
                let present: Present = decode(body)?;
                if let (None, Some(first)) = (self.system(), present.join.targets.first()) {
                    self.seeking.borrow_mut().insert(present.join.rank, first.clone());
                }
                Ok(bytes(leader()?.membership.join(&present).await?))
            }
            procedure::LEAVE => {
                let (rank, life) = decode(body)?;
                leader()?.membership.engine_left(rank, life);
                Ok(bytes(()))
            }
            procedure::ENROL => Ok(bytes(leader()?.seats.enrol((decode(body)?, Vec::new())).await?)),
            procedure::ENROL_AT => Ok(bytes(leader()?.seats.enrol(decode(body)?).await?)),
            procedure::SEAT => Ok(bytes(leader()?.seats.answer_seat(decode(body)?).await?)),
            procedure::WEAKNESSES => leader()?.weak_data.note(decode(body)?).map(bytes),
            procedure::PAUSED_POOLS => leader()?.roster.paused_pools().map(bytes),
            procedure::HOLDERS => Ok(bytes(leader()?.cells.cell_holders(&decode(body)?).await?)),
            procedure::SUCCEED => Ok(bytes(leader()?.seats.succeed(&decode(body)?).await?)),
            procedure::TIME => {
                let epoch_us = Host::of(&self.env).await.time_us();
                Ok(bytes(TimeTold { rank: self.rank, epoch_us }))
            }
            procedure::WALL_CLOCK => Ok(bytes((self.rank, self.env.clock().wall().0 / 1_000_000))),
            procedure::PEER => {
                Ok(bytes(Host::of(&self.env).await.orders().peer_order(None, decode(body)?).await?))
            }
            procedure::RELAY => Ok(bytes(self.engines.relay(&decode::<Vec<_>>(body)?).await)),
            procedure::GATHER => {
                let request = decode(body)?;
                let gathered =
                    Box::pin(gathering::answer(&self.env, &self.engines, self.rank, &request)).await;
                Ok(bytes(gathered.fitted(bytes_max)))
            }
            procedure::HOSTED_PEER => {
                let (vpool, order) = decode(body)?;
                Ok(bytes(Host::of(&self.env).await.orders().peer_order(Some(vpool), order).await?))
            }
            _ => Err(Status::NO_SUCH_PROCEDURE.into()),
        }
    }
}
