//! Questions and lists of which very much may have to be looked at: in slices, with others having their turn in between.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        object::{EPOCH_NOW, Enumerate, ObjectRequest, Procedure, QueryReply, flags},
        object_procedure,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_vos::Error;
use daos_xstream::{Class, Clock, Env, Spawn, rpc::Responder};
use zerocopy::IntoBytes;

use super::{
    Access, Handle, ObjectService, Part, Waiting, Window, check, check_awaited, check_permitted,
    enumerate::{self, COLD_ENTRIES_MAX, ENTRIES_MAX},
    fail, hold_key,
    reading::Reading,
    scans::Scan,
};

/// The answer to a query, and the time that it has asked for.
type Queried = (QueryReply, Option<[u8; 8]>);

impl<E: Env> ObjectService<E> {
    /// Answers a question about an object: at once, but for one of which very much has to be looked at.
    pub(super) fn query(
        &self,
        handle: &Rc<Handle<E>>,
        request: &ObjectRequest<'_>,
        body: &[u8],
        responder: Responder<E>,
    ) {
        let mut course = enumerate::Course::default();
        let Ok(answer) = handle.container.pool().attempt(|| self.look_at(handle, request, &mut course))
        else {
            let waiting = Waiting { procedure: object_procedure::QUERY, body: body.to_vec(), responder };
            return self.wait_for_pages(handle.clone(), waiting, |handle, body| {
                if let Ok(request) = ObjectRequest::parse(Procedure::Query, body) {
                    let _ = enumerate::query(&handle.container, &request, &mut enumerate::Course::default());
                }
            });
        };
        match answer {
            Ok(Some((reply, time))) => {
                let reply = reply.with_uncut_for(handle.settling.uncut_for(self.env.clock()));
                let newest = || {
                    let own = handle.settling.newest(handle.container_uuid(), request.object(), Part::Object);
                    own.max(super::width::newest(handle, request))
                };
                Reading::new(handle, newest, responder)
                    .reply(&[reply.as_bytes(), time.as_slice().as_flattened()]);
            }
            Err(error) => fail(responder, &error),
            Ok(None) => {
                let (handle, body, service) = (handle.clone(), body.to_vec(), self.clone());
                self.env.scheduler().spawn(Class::Foreground, "look for a visible key", async move {
                    match query_in_slices(&service, &handle, &body, &responder).await {
                        Ok((reply, time)) => {
                            let newest = || handle.container.pool().changed();
                            Reading::new(&handle, newest, responder)
                                .reply(&[reply.as_bytes(), time.as_slice().as_flattened()]);
                        }
                        Err(refusal) => responder.fail(refusal.status, &refusal.message),
                    }
                });
            }
        }
    }

    /// One slice of a query.
    fn look_at(
        &self,
        handle: &Handle<E>,
        request: &ObjectRequest<'_>,
        course: &mut enumerate::Course,
    ) -> Result<Option<Queried>, Error> {
        let Some(reply) = enumerate::query(&handle.container, request, course)? else { return Ok(None) };
        let time = request.has(flags::TIME).then(|| self.time_of_change(handle, request)).transpose()?;
        Ok(Some((reply, time.map(u64::to_le_bytes))))
    }

    /// When an object was changed last, in milliseconds since 1970. Only the present of a timed container has such a time; otherwise 0.
    fn time_of_change(&self, handle: &Handle<E>, request: &ObjectRequest<'_>) -> Result<u64, Error> {
        let is_present = handle.is_timed() && request.epoch() == EPOCH_NOW;
        let (true, Ok(now)) = (is_present, self.target.shared.epoch_now()) else { return Ok(0) };
        // Epochs stay ahead of a clock that was set back. Whole seconds give the same answer from one query to the next.
        let ahead_ms = now.0.saturating_sub(self.env.clock().wall().0 / 1_000_000) / 1000 * 1000;
        Ok(handle.container.newest_change(request.object())?.0.saturating_sub(ahead_ms))
    }

    /// Answers a request for a list: at once, but where very much below one entry has to be looked at.
    pub(super) fn enumerate(
        &self,
        handle: &Rc<Handle<E>>,
        body: &[u8],
        window: Window,
        responder: Responder<E>,
    ) {
        if handle.is_timed()
            && let Ok(Enumerate { object: Some(object), dkey, .. }) = Enumerate::parse(body)
        {
            let container = handle.container_uuid();
            let (holds, key) = (&handle.transactions.holds, hold_key(container, object, Part::Object));
            if !holds.are_none() && holds.is_held(&key) {
                return self.wait_for(handle.clone(), vec![key], window.waiting(body, responder));
            }
            if !self
                .target
                .pools
                .admits(handle.pool, &Access { container, handle: handle.uuid, object, dkey, changes: false })
            {
                return self.wait_at_gate(handle.clone(), window.waiting(body, responder));
            }
        }
        let room = responder.body_bytes_max();
        let page = move |handle: &Handle<E>, body: &[u8], entries_max| {
            let request = Enumerate::parse(body)?;
            let start = &mut enumerate::start(&request)?;
            let page =
                enumerate::enumerate(&handle.container, &request, start, window.limits((room, entries_max)))?;
            Ok::<_, Refusal>(page.map(|page| (window.cut(page, room), request.object)))
        };
        if let Err(refusal) = check_permitted(handle, &responder, Capabilities::READ) {
            return responder.fail(refusal.status, &refusal.message);
        }
        let attempt = |most| handle.container.pool().attempt(|| page(handle, body, most));
        let Ok(answer) = attempt(ENTRIES_MAX).or_else(|_| attempt(COLD_ENTRIES_MAX)) else {
            let waiting = window.waiting(body, responder);
            let body = body.to_vec();
            let rehearse = move |handle: &Handle<E>, _: &[u8]| drop(page(handle, &body, COLD_ENTRIES_MAX));
            return self.wait_for_pages(handle.clone(), waiting, rehearse);
        };
        match answer {
            Ok(Some((reply, object))) => {
                let newest = || match object {
                    Some(object) => handle.settling.newest(handle.container_uuid(), object, Part::Object),
                    None => handle.container.pool().changed(),
                };
                Reading::new(handle, newest, responder).reply(&[&reply]);
            }
            Err(refusal) => responder.fail(refusal.status, &refusal.message),
            Ok(None) => {
                let (handle, body, service) = (handle.clone(), body.to_vec(), self.clone());
                self.env.scheduler().spawn(Class::Foreground, "look below an entry", async move {
                    match enumerate_in_slices(&service, &handle, &body, window, &responder).await {
                        Ok(reply) => {
                            let newest = || handle.container.pool().changed();
                            Reading::new(&handle, newest, responder).reply(&[&reply]);
                        }
                        Err(refusal) => responder.fail(refusal.status, &refusal.message),
                    }
                });
            }
        }
    }
}

/// Answers a query from where its last attempt has ended, and lets others have their turn again and again.
async fn query_in_slices<E: Env>(
    service @ ObjectService { env, target }: &ObjectService<E>,
    handle: &Handle<E>,
    body: &[u8],
    responder: &Responder<E>,
) -> Result<Queried, Refusal> {
    let request = ObjectRequest::parse(Procedure::Query, body)?;
    let scan = Scan::of(target, handle, (object_procedure::QUERY, body), Some(request.object())).await?;
    let scans = &handle.transactions.scans;
    let mut course = scans.reached(&scan).unwrap_or_default();
    loop {
        env.scheduler().yield_now().await;
        let slice = || {
            check_awaited(env, responder)?;
            check(handle, responder, &request, false)?;
            let mut next = course.clone();
            Ok::<_, Refusal>((service.look_at(handle, &request, &mut next)?, next))
        };
        let answer;
        (answer, course) = handle.container.pool().paged(slice).await?;
        if let Some(reply) = answer {
            scans.end(&scan);
            return Ok(reply);
        }
        scans.advance(&scan, &course);
    }
}

/// The same for a list.
async fn enumerate_in_slices<E: Env>(
    ObjectService { env, target }: &ObjectService<E>,
    handle: &Handle<E>,
    body: &[u8],
    window: Window,
    responder: &Responder<E>,
) -> Result<Vec<u8>, Refusal> {
    let request = Enumerate::parse(body)?;
    let scan = Scan::of(target, handle, (object_procedure::ENUMERATE, body), request.object).await?;
    let scans = &handle.transactions.scans;
    let mut course = scans.reached(&scan).unwrap_or(enumerate::Course::at(enumerate::start(&request)?));
    loop {
        env.scheduler().yield_now().await;
        let slice = || {
            check_awaited(env, responder)?;
            check_permitted(handle, responder, Capabilities::READ)?;
            let (mut next, limits) =
                (course.anchor.clone(), window.limits((responder.body_bytes_max(), COLD_ENTRIES_MAX)));
            Ok::<_, Refusal>((enumerate::enumerate(&handle.container, &request, &mut next, limits)?, next))
        };
        let page;
        (page, course.anchor) = handle.container.pool().paged(slice).await?;
        if let Some(reply) = page {
            scans.end(&scan);
            return Ok(window.cut(reply, responder.body_bytes_max()));
        }
        scans.advance(&scan, &course);
    }
}
