//! Answers what has changed between two epochs, in slices.
//!
//! # Invariants
//!
//! * A reply gets further than its request, or is an error.
//! * The target's own objects are never named. No comparison begins or pauses at one of their keys, which hold handles.

use std::rc::Rc;

use daos_dsm::{
    access::Capabilities,
    rpc::{
        control::{decode, encode},
        history::{DifferencesPage, DifferencesRequest, NamesPage, NamesRequest, Resume},
        object::OWN_CLASS,
        object_procedure,
    },
};
use daos_dsm_base::refusal::Refusal;
use daos_types::{Content, Epoch, NamesAnchor, ObjectId, Start};
use daos_vos::Comparison;
use daos_xstream::{
    Class, Env, Spawn,
    rpc::{Responder, Status},
};

use super::{Handle, ObjectService, Window, check_awaited, check_permitted};

/// Slices of the store that one reply is made of, at most.
const SLICES_MAX: usize = 256;
/// A reply ends when it names so much data. A mirror notes its progress between replies.
const DATA_BYTES_MAX: u64 = 256 << 20;
/// What a reply takes beside its entries.
const FRAME_BYTES: usize = 16;
/// Of a longer key the whole object is named.
const NAMED_KEY_BYTES_MAX: usize = 1024;

impl<E: Env> ObjectService<E> {
    /// Lists changed names, or differences.
    #[inline(never)]
    pub(super) fn compare(
        &self,
        handle: &Rc<Handle<E>>,
        procedure: u8,
        body: &[u8],
        window: Window,
        responder: Responder<E>,
    ) {
        let (env, handle, body) = (self.env.clone(), handle.clone(), body.to_vec());
        self.env.scheduler().spawn(Class::Foreground, "compare epochs", async move {
            let asked = Asked { env: &env, handle: &handle, responder: &responder };
            let answer = async {
                let (reply, epochs) = match procedure {
                    object_procedure::CHANGED_NAMES => {
                        let request: NamesRequest = decode(&body)?;
                        (encode(&asked.names(&request).await?), request.epochs)
                    }
                    _ => {
                        let request: DifferencesRequest = decode(&body)?;
                        (encode(&asked.differences(&request, window).await?), request.epochs)
                    }
                };
                // A crash could take the present state back.
                if epochs.contains(&Epoch::MAX) {
                    let _ = handle.container.pool().flush().await?;
                }
                Ok::<_, Refusal>(window.cut(reply, responder.body_bytes_max()))
            };
            match answer.await {
                Ok(reply) => responder.reply(&[&reply]),
                Err(refusal) => responder.fail(refusal.status, &refusal.message),
            }
        });
    }
}

struct Asked<'a, E: Env> {
    env: &'a E,
    handle: &'a Handle<E>,
    responder: &'a Responder<E>,
}

impl<E: Env> Asked<'_, E> {
    /// Reads a slice, once others have had their turn and its pages are in memory.
    async fn slice<R>(&self, read: impl Fn() -> Result<R, daos_vos::Error>) -> Result<R, Refusal> {
        if self.env.scheduler().should_yield() {
            self.env.scheduler().yield_now().await;
        }
        let checked = || {
            check_awaited(self.env, self.responder)?;
            check_permitted(self.handle, self.responder, Capabilities::READ)?;
            Ok(read()?)
        };
        self.handle.container.pool().paged_cold(checked).await
    }

    async fn names(&self, request: &NamesRequest) -> Result<NamesPage, Refusal> {
        let mut page = NamesPage { names: Vec::new(), next: request.anchor.clone() };
        for _ in 0..SLICES_MAX {
            let (mut names, next) =
                self.slice(|| self.handle.container.changed_names(request.epochs, &page.next)).await?;
            names.retain(|(object, _)| object.class() != OWN_CLASS);
            let mut longer = NamesPage { names: [&page.names[..], &names].concat(), next };
            // The first slice has to fit, so it may have to name objects in place of keys.
            for key_bytes_max in [NAMED_KEY_BYTES_MAX, 64, 0] {
                for (_, key) in &mut longer.names {
                    key.take_if(|key| key.len() >= key_bytes_max);
                }
                longer.names.sort_unstable();
                longer.names.dedup();
                if encode(&longer).len() <= self.responder.body_bytes_max() {
                    break;
                } else if page.next != request.anchor {
                    return Ok(page);
                } else if key_bytes_max == 0 {
                    return Ok(NamesPage { names: Vec::new(), next: NamesAnchor::Unknown });
                }
            }
            page = longer;
            if matches!(page.next, NamesAnchor::End | NamesAnchor::Unknown) {
                break;
            }
        }
        Ok(page)
    }

    async fn differences(
        &self,
        request: &DifferencesRequest,
        window: Window,
    ) -> Result<DifferencesPage, Refusal> {
        let room = self.responder.body_bytes_max().saturating_sub(FRAME_BYTES);
        let value_bytes_max = (request.value_bytes_max as usize).min(room * 3 / 4);
        let (mut room, entries_max) = window.limits((room, usize::MAX));
        let (mut page, mut data_bytes) = (DifferencesPage::default(), 0u64);
        let mut resumed: Option<Start> = None;
        for _ in 0..SLICES_MAX.min(entries_max) {
            let Some((start, reach)) = request.parts.get(page.done as usize) else { break };
            let asked =
                Comparison { epochs: request.epochs, among: request.among, value_bytes_max, bytes_max: room };
            let behind = behind_own(start);
            let start = resumed.as_ref().or(behind.as_ref()).unwrap_or(start);
            let (found, next) =
                self.slice(|| self.handle.container.differences(asked, start, *reach)).await?;
            for difference in found.into_iter().filter(|difference| difference.object.class() != OWN_CLASS) {
                let Some(left) =
                    room.checked_sub(difference.bytes_max()).filter(|_| data_bytes < DATA_BYTES_MAX)
                else {
                    return end(page, resumed, room);
                };
                if let Content::Data(range) = &difference.content {
                    data_bytes += range.end - range.start;
                }
                (room, page.resume, resumed) = (left, Resume::BehindLast, None);
                page.differences.push(difference);
                if page.differences.len() == entries_max {
                    return Ok(page);
                }
            }
            if next.is_none() {
                (page.done, page.resume) = (page.done + 1, Resume::Unchanged);
            }
            resumed = next.map(|next| behind_own(&next).unwrap_or(next));
        }
        end(page, resumed, room)
    }
}

/// For a place in one of the target's own objects: a place behind those, where no object is.
fn behind_own(place: &Start) -> Option<Start> {
    let (high, ..) = place.object.filter(|object| object.class() == OWN_CLASS)?.to_parts();
    let last = ObjectId::from_parts(high, u64::MAX, u64::MAX).expect("only the first word can be invalid");
    Some(Start { object: Some(last), ..Start::default() })
}

/// Ends a page. `reached` lies behind all that it has.
fn end(mut page: DifferencesPage, reached: Option<Start>, room: usize) -> Result<DifferencesPage, Refusal> {
    if let Some(reached) = reached.filter(|reached| reached.bytes_max() <= room) {
        assert!(
            behind_own(&reached).is_none_or(|behind| behind == reached),
            "a comparison pauses at a key of the target's own, which holds a handle"
        );
        page.resume = Resume::At(reached);
    }
    match (page.done, &page.resume) {
        (0, Resume::Unchanged) => Err(Refusal::new(Status::TOO_LONG, "a key is longer than a reply")),
        _ => Ok(page),
    }
}
