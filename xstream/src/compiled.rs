//! Generic async code that is compiled once for each world.
//!
//! rustc compiles an async body again in every crate that awaits it. The exception is code behind an `#[inline(never)]`
//! function that a dependency has compiled with the same types. So a function gets [`#[boxed]`](crate::boxed), and one crate
//! below all programs names it to [`compile`].
//!
//! A boxed call costs one allocation, so fetches and updates of objects are not boxed. Boxing does not help a function
//! that is generic over a caller's own type, such as a closure: box the functions that it calls.

use std::{
    hint::black_box,
    pin::Pin,
    task::{Context, Poll},
};

/// Makes a future on the heap, and hides its type.
#[inline(never)]
pub fn on_heap<'a, R, F: Future<Output = R> + 'a>(
    make: impl FnOnce() -> F,
) -> Pin<Box<dyn Future<Output = R> + 'a>> {
    Box::pin(make())
}

/// Has the calling crate compile an async function, with all that it awaits. The function does not run.
pub fn compile<Arguments, F: AsyncFunction<Arguments>>(_function: F) {
    black_box(F::Future::poll as fn(Pin<&mut F::Future>, &mut Context<'_>) -> Poll<_>);
}

/// An async function of up to eight arguments.
pub trait AsyncFunction<Arguments> {
    /// What a call returns.
    type Future: Future;
}

macro_rules! async_functions {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<T: FnOnce($first, $($rest),*) -> R, R: Future, $first, $($rest),*> AsyncFunction<($first, $($rest),*)> for T {
            type Future = R;
        }
        async_functions!($($rest)*);
    };
}

async_functions!(A B C D E F G H);
