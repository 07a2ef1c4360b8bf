//! Randomness and clocks of the operating system, per thread: a simulated thread draws from its
//! seed.
//!
//! Libraries below a node ask the system themselves: TLS for its key exchange, hash maps for their
//! keys, gossip for the choice of peers. Four C functions are therefore defined here, which take
//! precedence over the C library's: `getrandom`, `syscall` (some libraries make the raw call, which
//! the C library exports under this name), `clock_gettime` and `gettimeofday`. On a thread that called [`enter`],
//! the first two answer from a generator. The clocks follow the machine that runs. Between machines they return a fixed time, from
//! which tokio's paused clocks count. On every other thread all behave as usual.
//!
//! Only on Linux for x86-64 and ARM64. Elsewhere nothing is replaced, and runs of one seed differ.
#![allow(
    unsafe_code,
    reason = "replacing functions of the C library cannot be done otherwise; nothing else is in here"
)]

use std::cell::Cell;

thread_local! {
    /// State of the generator; without a destructor, so that it can be used at any moment of a
    /// thread's life.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
    static HAS_SIMULATED_CLOCKS: Cell<bool> = const { Cell::new(false) };
}

/// The reading of a simulated thread's clocks, in seconds: some time in 2026 as wall clock.
pub const FIXED_CLOCK_S: i64 = 1_790_000_000;

/// From now on this thread draws from `seed`, and time stands still for it.
pub fn enter(seed: u64) {
    enter_with_real_clocks(seed);
    HAS_SIMULATED_CLOCKS.set(true);
}

/// Like [`enter`], for a thread with timed waits. The kernel compares their deadlines with its own clock.
pub(super) fn enter_with_real_clocks(seed: u64) {
    STATE.set(Some(seed ^ 0x6a09_e667_f3bc_c908));
}

/// Whether randomness can be replaced on this machine.
#[must_use]
pub const fn is_supported() -> bool {
    cfg!(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))
}

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod interpose {
    use std::{
        arch::asm,
        ffi::{c_int, c_long, c_uint, c_void},
        time::Duration,
    };

    use super::{FIXED_CLOCK_S, HAS_SIMULATED_CLOCKS, STATE};
    use crate::machine::wall_clock;

    /// Fills `length` bytes from this thread's generator (splitmix64, Steele et al., 2014); `false`
    /// if it has none.
    ///
    /// # Safety
    /// `buffer` has space for `length` bytes.
    unsafe fn fill(buffer: *mut u8, length: usize) -> bool {
        let Some(mut state) = STATE.get() else { return false };
        for offset in 0..length {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut word = state;
            word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            // SAFETY: offset < length, and the caller guarantees the space.
            unsafe { buffer.add(offset).write((word >> 32) as u8) };
        }
        STATE.set(Some(state));
        true
    }

    /// The system call itself, as the kernel defines it: the result, or minus the error.
    ///
    /// # Safety
    /// As the system call.
    unsafe fn raw(number: c_long, arguments: [c_long; 6]) -> c_long {
        let [first, second, third, fourth, fifth, sixth] = arguments;
        let result;
        // SAFETY: the registers are those of the kernel's calling convention, and the two that it
        // overwrites are named.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            asm!("syscall", inlateout("rax") number => result, in("rdi") first, in("rsi") second, in("rdx") third,
                in("r10") fourth, in("r8") fifth, in("r9") sixth, lateout("rcx") _, lateout("r11") _,
                options(nostack));
        }
        // SAFETY: the registers are those of the kernel's calling convention, and it overwrites only the result.
        #[cfg(target_arch = "aarch64")]
        unsafe {
            asm!("svc 0", in("x8") number, inlateout("x0") first => result, in("x1") second, in("x2") third,
                in("x3") fourth, in("x4") fifth, in("x5") sixth, options(nostack));
        }
        result
    }

    fn checked(result: c_long) -> c_long {
        if (-4095..0).contains(&result) {
            // SAFETY: the address of this thread's errno is always valid.
            unsafe { *libc::__errno_location() = -result as c_int };
            return -1;
        }
        result
    }

    /// `getrandom(2)`.
    ///
    /// # Safety
    /// As the C function: `buffer` has space for `length` bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
        // SAFETY: passed on from the caller.
        unsafe {
            if fill(buffer.cast(), length) {
                return length as isize;
            }
            let arguments = [buffer as c_long, length as c_long, c_long::from(flags), 0, 0, 0];
            checked(raw(libc::SYS_getrandom, arguments)) as isize
        }
    }

    /// `syscall(2)`. The C function takes as many arguments as the call has; in both calling
    /// conventions the others are whatever the registers and the caller's frame hold, and the kernel
    /// ignores them.
    ///
    /// # Safety
    /// As the C function.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn syscall(
        number: c_long,
        first: c_long,
        second: c_long,
        third: c_long,
        fourth: c_long,
        fifth: c_long,
        sixth: c_long,
    ) -> c_long {
        // mimalloc seeds a thread's heap with this flag. Whether and when it does depends on other threads, so it must not shift the
        // numbers of a run.
        let is_for_run = number == libc::SYS_getrandom && third as c_uint != libc::GRND_NONBLOCK;
        // SAFETY: passed on from the caller.
        unsafe {
            if is_for_run && fill(first as *mut u8, second as usize) {
                return second;
            }
            checked(raw(number, [first, second, third, fourth, fifth, sixth]))
        }
    }

    /// `clock_gettime(2)`.
    ///
    /// # Safety
    /// As the C function: `time` is valid.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
        // SAFETY: passed on from the caller.
        unsafe {
            if HAS_SIMULATED_CLOCKS.get() {
                let of_machine = match clock {
                    libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => wall_clock::read(false),
                    libc::CLOCK_MONOTONIC
                    | libc::CLOCK_MONOTONIC_COARSE
                    | libc::CLOCK_MONOTONIC_RAW
                    | libc::CLOCK_BOOTTIME => wall_clock::read(true),
                    _ => None,
                };
                let now = of_machine.unwrap_or(Duration::from_secs(FIXED_CLOCK_S.cast_unsigned()));
                time.write(libc::timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: now.subsec_nanos().into() });
                return 0;
            }
            checked(raw(libc::SYS_clock_gettime, [c_long::from(clock), time as c_long, 0, 0, 0, 0])) as c_int
        }
    }

    /// `gettimeofday(2)`, which SQLite uses.
    ///
    /// # Safety
    /// As the C function: both arguments are valid or null.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn gettimeofday(time: *mut libc::timeval, zone: *mut c_void) -> c_int {
        // SAFETY: passed on from the caller.
        unsafe {
            if !HAS_SIMULATED_CLOCKS.get() || time.is_null() {
                return checked(raw(libc::SYS_gettimeofday, [time as c_long, zone as c_long, 0, 0, 0, 0])) as c_int;
            }
            let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
            clock_gettime(libc::CLOCK_REALTIME, &raw mut now);
            time.write(libc::timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1_000 });
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::hash_map::RandomState,
        hash::BuildHasher,
        thread,
        time::{Instant, SystemTime},
    };

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "to see that the clocks stand still")]
    fn a_thread_that_entered_draws_from_its_seed_and_time_stands_still() {
        if !is_supported() {
            return;
        }
        let draw = |seed| {
            thread::spawn(move || {
                enter(seed);
                let before = (Instant::now(), SystemTime::now());
                thread::yield_now();
                assert_eq!(before, (Instant::now(), SystemTime::now()));
                (RandomState::new().hash_one(1), rand::random::<u64>())
            })
            .join()
            .unwrap()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_allocator_that_seeds_itself_does_not_shift_the_numbers_of_a_run() {
        if !is_supported() {
            return;
        }
        let draw = |key_bytes: usize| {
            thread::spawn(move || {
                enter(1);
                let mut key = [0u8; 32];
                // SAFETY: `key` has space for that many bytes.
                unsafe { libc::syscall(libc::SYS_getrandom, key.as_mut_ptr(), key_bytes, libc::GRND_NONBLOCK) };
                RandomState::new().hash_one(1)
            })
            .join()
            .unwrap()
        };
        assert_eq!(draw(0), draw(32));
    }
}
