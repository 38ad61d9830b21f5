//! Making a call: from what C has passed to a future where the client is, and back to a number.

use std::{
    ffi::c_int,
    future::{Future, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    ptr,
    rc::Rc,
    task::Poll,
};

use futures_util::FutureExt;

use crate::{
    events::{Event, Flight, note_unlaunched},
    fault::{Fault, Style},
    library,
    world::World,
};

/// What is done where the client is.
pub trait Call: AsyncFnOnce(Rc<World>) -> Result<(), Fault> + Send + 'static {}

impl<T: AsyncFnOnce(Rc<World>) -> Result<(), Fault> + Send + 'static> Call for T {}

/// Runs something that fails if it panics.
pub fn unless_panic<T>(call: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or(Err(Fault::MISC))
}

/// Runs what C has called, and says what became of it.
pub fn guarded(style: Style, call: impl FnOnce() -> Result<(), Fault>) -> c_int {
    unless_panic(call).map_or_else(|fault| fault.code(style), |()| 0)
}

/// A future that fails if it panics. Else nobody would hear of it, and others would wait for what it was to do.
fn caught<T>(future: impl Future<Output = Result<T, Fault>>) -> impl Future<Output = Result<T, Fault>> {
    AssertUnwindSafe(future).catch_unwind().map(|outcome| outcome.unwrap_or(Err(Fault::MISC)))
}

/// Makes a call that waits until it is done, or has an event for that. `prepare` looks at the arguments, while they are there;
/// what it refuses goes to [`Flight::refuse`].
///
/// # Safety
///
/// The event is null, or of the caller, who leaves it alone until it is done.
pub unsafe fn begin<C: Call>(
    style: Style,
    event: *mut Event,
    prepare: impl FnOnce() -> Result<C, Fault>,
) -> c_int {
    let code = guarded(style, || {
        let (call, threads) = match unless_panic(|| Ok((prepare()?, library::threads()?))) {
            Ok(prepared) => prepared,
            Err(fault) if event.is_null() => return Err(fault),
            Err(fault) => {
                // SAFETY: the caller says so.
                let flight = unsafe { Flight::begin(event, style, library::threads().ok()) };
                return flight.map_err(|_| fault)?.refuse(fault);
            }
        };
        if event.is_null() {
            return threads.call(|world| caught(async move { call(world).await }));
        }
        // SAFETY: the caller says so.
        let flight = unsafe { Flight::begin(event, style, Some(threads.clone())) }?;
        let queue = flight.queue();
        let launch = |world: Rc<World>| async move {
            let own = world.clone();
            let mut rest = Box::pin(caught(async move { call(own).await }));
            // The request is made now, whenever somebody asks for the answer.
            match poll_fn(|context| Poll::Ready(rest.as_mut().poll(context))).await {
                Poll::Ready(Ok(())) => flight.end(Ok(())),
                Poll::Ready(Err(fault)) => return flight.refuse(fault),
                Poll::Pending => world.spawn(async move { flight.end(rest.await) }),
            }
            Ok(())
        };
        threads.call_holding(launch, &|| queue.as_ref().is_some_and(|queue| queue.hold()))
    });
    if code != 0 {
        // SAFETY: the caller says so, and this call has not launched the event.
        unsafe { note_unlaunched(event, code) };
    }
    code
}

/// The same without an event.
pub fn wait<C: Call>(style: Style, prepare: impl FnOnce() -> Result<C, Fault>) -> c_int {
    // SAFETY: there is no event.
    unsafe { begin(style, ptr::null_mut(), prepare) }
}
