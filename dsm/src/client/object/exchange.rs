//! One request to a target: it is repeated until it is answered, and follows the pool map meanwhile.

use std::time::Duration;

use daos_xstream::{
    Access, Address, Env, IoBuffer, RemoteBuffer, Time, boxed,
    rpc::{Call, Opcode, OrderedCall, Reply, RpcError, Status},
    timeout,
};
use uuid::Uuid;

use super::{ObjectAddress, ObjectIo};
use crate::{
    client::{
        DsmError,
        caller::{Patience, Verdict, connections::Hold, judge},
    },
    rpc::{
        module,
        object::{CALL_PLACE, set_call, set_gathered},
        object_procedure as procedure,
    },
};

impl<E: Env> ObjectIo<E> {
    /// Sends a request until it is answered, and lends `bulk` out for each attempt.
    ///
    /// An address by value can make the compiler copy the whole future twice. So these functions borrow it.
    #[inline]
    pub(super) fn exchange(
        &self,
        at: &ObjectAddress,
        procedure: u8,
        bulk: Option<(IoBuffer, Access)>,
        encode: &dyn Fn(&mut Vec<u8>, Option<RemoteBuffer>),
    ) -> impl Future<Output = (Option<IoBuffer>, Result<Reply, DsmError>)> {
        self.exchange_after(None, at, procedure, bulk, encode)
    }

    /// The same for a call that has `spent` some of its time.
    ///
    /// Only the first attempt of `UPDATE_IF_STAGED` is one. The others are `UPDATE_STAGED`, with the same call number.
    pub(super) async fn exchange_after(
        &self,
        spent: Option<&Duration>,
        at: &ObjectAddress,
        mut procedure: u8,
        mut bulk: Option<(IoBuffer, Access)>,
        encode: &dyn Fn(&mut Vec<u8>, Option<RemoteBuffer>),
    ) -> (Option<IoBuffer>, Result<Reply, DsmError>) {
        let mut at = *at;
        if !self.is_mapped(at) {
            match self.learn_growth(at).await {
                Ok(ordinal) => at.ordinal = ordinal,
                Err(error) => return (bulk.map(|(buffer, _)| buffer), Err(error)),
            }
        }
        let changes = procedure::changes(procedure);
        let mut shown = None;
        if self.container.may_be_copy() {
            match self.container.epoch_to_read(changes).await {
                Ok(epoch) => {
                    shown = epoch.filter(|_| {
                        matches!(procedure, procedure::FETCH | procedure::QUERY | procedure::ENUMERATE)
                    });
                }
                Err(error) => return (bulk.map(|(buffer, _)| buffer), Err(error)),
            }
        }
        if changes
            && self.needs_check()
            && let Err(error) = self.check_open(at).await
        {
            return (bulk.map(|(buffer, _)| buffer), Err(error));
        }
        let ordered =
            if changes { Some(OrderedCall::begin(self.container.caller().endpoint()).await) } else { None };
        let mut body = self.shared.scratch.borrow_mut().pop().unwrap_or_default();
        let mut patience = self.container.caller().patience();
        if let Some(spent) = spent {
            patience.spend(*spent);
        }
        // Kept until the call has ended: a repetition has the same number.
        let call = match (changes && self.container.is_timed()).then(|| self.shared.calls.begin()).transpose()
        {
            Ok(call) => call,
            Err(error) => return (bulk.map(|(buffer, _)| buffer), Err(error)),
        };
        let is_transaction = procedure == procedure::TRANSACT;
        let encode = |body: &mut Vec<u8>, remote| {
            encode(body, remote);
            if let Some(shown) = shown {
                crate::rpc::history::limit_epoch(body, shown);
            }
            if let Some(call) = &call {
                let place = if is_transaction { 0 } else { CALL_PLACE };
                set_call(body, place, call.number());
                if self.container.stores_gathered() && !is_transaction {
                    set_gathered(body, true);
                }
            }
        };
        // An attempt may have been carried out, or still be.
        let mut in_doubt = false;
        let (mut wait, mut handle) = (None, self.handle_for(changes));
        let result = loop {
            let timing = (&patience, ordered.as_ref());
            let error =
                match self.attempt((&at, &handle), procedure, &mut bulk, &encode, &mut body, timing).await {
                    Ok(reply) => break Ok(reply),
                    Err(error) => error,
                };
            tracing::debug!(ordinal = at.ordinal, procedure, %error, "an attempt has failed");
            let wait = wait.get_or_insert_with(|| self.container.caller().wait());
            self.name_target(wait, at.ordinal as usize);
            wait.failed(&error);
            patience.allow_for_stalls();
            let verdict = match &error {
                RpcError::Refused {
                    status: Status::STALE_MAP | Status::WRONG_RANK | Status::BAD_TARGET,
                    ..
                } => {
                    self.shared.lost.set(true);
                    patience.hurry();
                    Verdict::Again
                }
                error => judge(error),
            };
            if procedure == procedure::UPDATE_IF_STAGED {
                procedure = procedure::UPDATE_STAGED;
            }
            match verdict {
                // Its engine may stand still, and another one serve in its place.
                Verdict::Again if matches!(error, RpcError::TimedOut) => self.shared.lost.set(true),
                Verdict::Again if patience.is_time_to_look() => self.shared.lost.set(true),
                Verdict::Again => {}
                Verdict::Reconnect => self.forget(at.ordinal),
                Verdict::Final if self.has_moved(at.ordinal, &error).await => self.forget(at.ordinal),
                Verdict::Final if error.status() == Status::BAD_HANDLE => {
                    let refusal = self.refusal(at.ordinal, error.clone());
                    let resumed = self.container.resume(handle, refusal.clone()).await;
                    // The target knows the number of a change only together with its handle.
                    if resumed.is_err() || changes && in_doubt || self.handle_for(changes) == handle {
                        break Err(resumed.err().unwrap_or(refusal));
                    }
                    handle = self.handle_for(changes);
                }
                Verdict::Final => break Err(self.refusal(at.ordinal, error)),
            }
            in_doubt |= !error.nothing_changed();
            // The map is looked at before the next attempt: it may say that the target is out.
            if self.shared.lost.get() {
                match self.look_around_until(at, patience.deadline()).await {
                    Ok(()) => {}
                    // Only a repetition with the same number can tell whether the change was made. It goes to the same target:
                    // a restart of its engine makes a new map, too.
                    Err(DsmError::StaleMap { version }) if in_doubt && call.is_some() => {
                        at.map_version = version
                    }
                    Err(error) => break Err(error),
                }
            }
            if let Err(error) = patience.pause(error).await {
                break Err(wait.named(error));
            }
        };
        if let Some(ordered) = ordered {
            if let Err(DsmError::TimedOut { .. }) = result {
                ordered.expire().await;
            }
            ordered.end();
        }
        body.clear();
        self.shared.scratch.borrow_mut().push(body);
        let result = result.map_err(|error| if in_doubt { error.late() } else { error });
        (bulk.map(|(buffer, _)| buffer), result)
    }

    pub(super) async fn attempt(
        &self,
        (at, handle): (&ObjectAddress, &Uuid),
        procedure: u8,
        bulk: &mut Option<(IoBuffer, Access)>,
        encode: &impl Fn(&mut Vec<u8>, Option<RemoteBuffer>),
        body: &mut Vec<u8>,
        (patience, ordered): (&Patience<'_, E>, Option<&OrderedCall<'_, E>>),
    ) -> Result<Reply, RpcError> {
        let (hold, rank, target) = self.target(at.ordinal, patience.deadline()).await?;
        let peer = hold.peer();
        let call = Call {
            opcode: Opcode::new(module::OBJECT, procedure),
            rank,
            target,
            map_version: at.map_version,
            handle: *handle,
            flags: 0,
            timeout: patience.attempt(),
        };
        let endpoint = self.container.caller().endpoint();
        let _waiting = self.wait_for(at.ordinal, procedure);
        let lent = match bulk.take_if(|_| procedure != procedure::UPDATE_IF_STAGED) {
            None => None,
            Some((buffer, access)) => match endpoint.expose(peer, buffer, access) {
                Ok((exposed, remote)) => Some((exposed, remote, access)),
                Err((buffer, error)) => {
                    *bulk = Some((buffer, access));
                    return Err(error);
                }
            },
        };
        body.clear();
        encode(body, lent.as_ref().map(|(_, remote, _)| *remote));
        let result = match ordered {
            Some(ordered) => ordered.attempt(peer, &call, &[body], patience.attempt_end()).await,
            None if !self.fits_message(body.len()) => {
                Box::pin(self.call_long(peer, &call, procedure, body)).await
            }
            None => endpoint.call(peer, &call, &[body]).await,
        };
        if let Some((exposed, _, access)) = lent {
            *bulk = Some((endpoint.withdraw(exposed, result.is_ok()), access));
        }
        result
    }

    /// Connection, rank and index of a target.
    pub(super) async fn target(&self, ordinal: u32, deadline: Time) -> Result<(Hold, u32, u32), RpcError> {
        let map = self.follow_map();
        let Some(target) = map.targets().get(ordinal as usize) else {
            return Err(RpcError::Refused {
                status: Status::INVALID,
                map_version: map.version(),
                message: format!("the pool has no target of ordinal {ordinal}"),
            });
        };
        if target.is_lost() {
            return Err(RpcError::Refused {
                status: Status::MEDIA_FAILED,
                map_version: map.version(),
                message: format!("vpool {ordinal} of the pool is lost: its last replica was given up"),
            });
        }
        let hold = match self.shared.ways.hold(ordinal as usize) {
            Some(hold) => hold,
            None => {
                let hold = self.connect(ordinal, target, deadline).await?;
                let latency = self.container.caller().latency_at(&target.addresses);
                self.shared.ways.connected(ordinal as usize, &hold, latency);
                self.container.note_connection(ordinal, &target.addresses, &hold);
                hold
            }
        };
        Ok((hold, target.id.rank, target.id.index))
    }

    /// Whether a target is elsewhere by now, whose media have failed: another engine may serve what it had.
    #[boxed]
    async fn has_moved(&self, ordinal: u32, error: &RpcError) -> bool {
        if !matches!(error, RpcError::Refused { status: Status::MEDIA_FAILED | Status::READ_ONLY, .. }) {
            return false;
        }
        let place = self.addresses(ordinal);
        self.container.pool().refresh_map().await.is_ok() && self.addresses(ordinal) != place
    }

    /// A full level is named, because the rest of its pool may have room.
    #[cold]
    fn refusal(&self, ordinal: u32, mut error: RpcError) -> DsmError {
        if let RpcError::Refused { status: Status::NO_SPACE, message, .. } = &mut error
            && let Some(level @ 1..) =
                self.container.pool().map().targets().get(ordinal as usize).map(|target| target.id.level())
        {
            *message += &format!(" (in the pool's part for rd_fac {level}, which daos pool query shows)");
        }
        DsmError::from_rpc(error)
    }

    pub(super) fn addresses(&self, ordinal: u32) -> Option<Vec<Address>> {
        Some(self.container.pool().map().targets().get(ordinal as usize)?.addresses.clone())
    }

    fn forget(&self, ordinal: u32) {
        self.shared.lost.set(true);
        if let Some(peer) = self.shared.ways.disconnected(ordinal as usize) {
            self.container.caller().forget(peer);
        }
    }

    /// The calls to the service end with the call that they are made for.
    #[boxed]
    async fn look_around_until(&self, at: ObjectAddress, deadline: Time) -> Result<(), DsmError> {
        timeout(self.env().clock(), deadline, self.look_around(at)).await.unwrap_or(Ok(()))
    }

    /// After trouble with a target: tells the service that this handle's owner lives, and looks at the pool map. Trouble
    /// with the service is left to the next attempt.
    async fn look_around(&self, at: ObjectAddress) -> Result<(), DsmError> {
        match self.container.epoch_query().await {
            Ok(_) => {}
            Err(error @ DsmError::Refused { .. }) => return Err(error),
            Err(_) => return Ok(()),
        }
        match self.container.pool().refresh_map().await {
            Ok(map) => {
                self.shared.lost.set(false);
                match map.version() > at.map_version && at.map_version != 0 {
                    true => Err(DsmError::StaleMap { version: map.version() }),
                    false => Ok(()),
                }
            }
            // Without a map there is no way on. Somebody has to connect again.
            Err(error) if error.status() == Status::BAD_HANDLE => Err(error),
            Err(error @ DsmError::BadReply(_)) => Err(error),
            Err(_) => Ok(()),
        }
    }
}
