//! Inputs that reach a run without passing through its environment: random numbers and clocks of
//! the C library.
//!
//! Hash maps of libraries take their keys from `getrandom`, and their order of iteration is
//! visible. Runtimes with a paused clock start it at the real time, whose fraction of a millisecond
//! decides which of two timers ends first. Both functions are replaced here, for the whole program:
//! on request, the numbers are always the same, and the clocks stand still for the thread that executes a run.
#![allow(unsafe_code, reason = "symbols of the C library are replaced")]

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};

use libc::{CLOCK_BOOTTIME, CLOCK_MONOTONIC, CLOCK_REALTIME, clockid_t, size_t, ssize_t, timespec};

thread_local! {
    static STANDS_STILL: Cell<bool> = const { Cell::new(false) };
}

static IS_FIXED: AtomicBool = AtomicBool::new(false);

/// Makes the random numbers of this process predictable, for good.
pub fn fix_random_numbers() {
    IS_FIXED.store(true, Ordering::Relaxed);
}

/// Time that a stopped clock shows: long after any duration that is subtracted from it.
const SHOWN: timespec = timespec { tv_sec: 1_767_225_600, tv_nsec: 0 };

/// Stops the clocks for this thread until it is dropped.
pub struct StoppedClocks(());

/// Stops the clocks for this thread, except those of processor time.
#[inline(never)]
pub fn stop_clocks() -> StoppedClocks {
    STANDS_STILL.set(true);
    StoppedClocks(())
}

impl Drop for StoppedClocks {
    fn drop(&mut self) {
        STANDS_STILL.set(false);
    }
}

/// Fills `length` bytes at `buffer` with the same sequence of numbers in every process (SplitMix64,
/// by Steele, Lea and Flood), after [`fix_random_numbers`].
///
/// # Safety
/// Same contract as the C library's function: `buffer` is writable for `length` bytes.
// SAFETY: the symbol replaces the C library's function of the same name, with
// its signature and its contract: all of the buffer is filled.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: size_t, flags: u32) -> ssize_t {
    if !IS_FIXED.load(Ordering::Relaxed) {
        // SAFETY: the system call has the same contract.
        return isize::try_from(unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) }).unwrap_or(-1);
    }
    for at in 0..length {
        let mut mixed = (at as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // SAFETY: `at` lies within the buffer, which the caller vouches for.
        unsafe { buffer.add(at).write(mixed.to_le_bytes()[7]) };
    }
    isize::try_from(length).unwrap_or(isize::MAX)
}

/// Reads a clock, or returns [`SHOWN`] while it is stopped.
///
/// # Safety
/// Same contract as the C library's function: `time` is writable.
// SAFETY: the symbol replaces the C library's function of the same name, with its signature and its
// contract. The kernel answers for all clocks that are not stopped.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let tells_time = matches!(clock, CLOCK_REALTIME | CLOCK_MONOTONIC | CLOCK_BOOTTIME);
    // A thread that ends has no thread-local variables any more, and executes no run.
    if tells_time && STANDS_STILL.try_with(Cell::get).unwrap_or(false) {
        // SAFETY: the caller vouches for `time`.
        unsafe { time.write(SHOWN) };
        return 0;
    }
    // SAFETY: the system call has the same contract.
    let result = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    c_int::try_from(result).unwrap_or(-1)
}
