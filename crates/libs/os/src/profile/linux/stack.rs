//! Captures the call stack of the current thread, with the unwinder that the standard library
//! links.
//!
//! Source: the Itanium C++ ABI, "Exception Handling", and the Linux Standard Base 5.0, "libgcc_s".
#![expect(
    unsafe_code,
    reason = "the unwinder has no safe interface that avoids allocations"
)]

use std::ffi::{c_int, c_void};
use std::slice::IterMut;

/// The maximum number of frames in a stack. Beyond it, the outermost frames are dropped.
pub const DEPTH_MAX: usize = 64;

/// An address within each function, the innermost first, padded with zeros.
pub type Stack = [usize; DEPTH_MAX];

/// Captures the stack of the current thread.
///
/// The first call in a process might allocate memory, which is not safe in a signal handler. So
/// call this once before installing a handler that uses it. Later calls do not allocate.
pub fn current() -> Stack {
    let mut stack = [0; DEPTH_MAX];
    let mut free_slots = stack.iter_mut();
    // SAFETY: `record_frame` gets the iterator that it expects, and only during this call.
    unsafe { _Unwind_Backtrace(record_frame, (&raw mut free_slots).cast()) };
    stack
}

/// The callback that the unwinder calls for each frame, the innermost first. Writes the frame's
/// address into the next free slot of the `Stack`, and ends the walk once there is none.
extern "C" fn record_frame(frame: *mut c_void, free_slots: *mut c_void) -> c_int {
    // SAFETY: `current` passes a pointer to an `IterMut`, and does not use it during the walk.
    let free_slots = unsafe { &mut *free_slots.cast::<IterMut<'_, usize>>() };
    let Some(slot) = free_slots.next() else {
        return END_OF_STACK;
    };
    // The unwinder sets this C boolean if a signal has interrupted the frame. The address is then
    // that of the interrupted instruction, and otherwise a return address.
    let mut is_interrupted = 0;
    // SAFETY: `frame` is the pointer that the unwinder passed to this callback.
    let address = unsafe { _Unwind_GetIPInfo(frame, &raw mut is_interrupted) };
    // A return address points just after its call, so it may belong to the next function.
    // Subtracting 1 moves it back into the call.
    *slot = if is_interrupted == 0 {
        address.saturating_sub(1)
    } else {
        address
    };
    CONTINUE
}

/// The callback's result that makes the unwinder go on (`_URC_NO_REASON`).
const CONTINUE: c_int = 0;
/// The callback's result that makes the unwinder stop (`_URC_END_OF_STACK`).
const END_OF_STACK: c_int = 5;

unsafe extern "C" {
    fn _Unwind_Backtrace(
        visit: extern "C" fn(*mut c_void, *mut c_void) -> c_int,
        argument: *mut c_void,
    ) -> c_int;
    fn _Unwind_GetIPInfo(frame: *mut c_void, is_interrupted: *mut c_int) -> usize;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::linux::symbols;

    #[inline(never)]
    fn nested(depth: usize) -> Stack {
        // The test counts the frame of `current`, so the compiler must not inline it.
        let current: fn() -> Stack = std::hint::black_box(current);
        std::hint::black_box(if depth == 0 {
            current()
        } else {
            nested(depth - 1)
        })
    }

    #[test]
    fn a_stack_has_the_innermost_calls() {
        for (depth, expected) in [(2, 3), (100, DEPTH_MAX - 1)] {
            let stack = nested(depth);
            let names = symbols::names(&stack.into());
            let calls = stack
                .iter()
                .filter(|address| names[address].ends_with("tests::nested"));
            assert_eq!(calls.count(), expected, "{names:?}");
        }
    }
}
