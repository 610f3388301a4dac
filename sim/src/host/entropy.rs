//! Replaces the random source of the operating system on threads that ask for it.
//!
//! All randomness in a node comes from libc's `getrandom` or from the system call of
//! that name: TLS keys and nonces, connection ids, the hash seeds of std, the
//! generators of `rand`. This module defines `getrandom` and `syscall`, which replace
//! libc's for the whole program. On a thread that called [`seed`] they return a stream
//! that depends on the seed alone. On any other thread they forward the call to libc.
//!
//! aws-lc would also mix the processor's jitter and random numbers into its generators, so
//! [`seed`] makes `getrandom` its only source.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::ffi::{CStr, c_int, c_long, c_uint, c_void};
use std::mem::{MaybeUninit, transmute};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use rand::Rng;
use rand_chacha::ChaCha8Rng;

thread_local! {
    static SOURCE: RefCell<Option<ChaCha8Rng>> = const { RefCell::new(None) };
}

/// Makes `source` the only source of randomness on this thread.
///
/// Call it first on a fresh thread. A thread that has drawn randomness before
/// keeps some of it in the generators of `rand` and in the hash seeds of std.
pub fn seed(source: ChaCha8Rng) {
    SOURCE.with_borrow_mut(|slot| *slot = Some(source));
    // Links aws-lc into a program that has no other use for it.
    aws_lc_rs::init();
    // SAFETY: the table has aws-lc's layout, and lives for ever.
    unsafe { override_entropy_source(&ENTROPY_SOURCE) };
}

/// aws-lc's `entropy_source_methods`, from `crypto/fipsmodule/rand/entropy/internal.h`.
#[repr(C)]
struct EntropySource {
    initialize: extern "C" fn(*mut c_void) -> c_int,
    zeroize_thread: extern "C" fn(*mut c_void),
    free_thread: extern "C" fn(*mut c_void),
    get_seed: GetEntropy,
    get_extra_entropy: Option<GetEntropy>,
    get_prediction_resistance: Option<GetEntropy>,
    id: c_int,
}

/// Fills the buffer, and returns 1 on success.
type GetEntropy = extern "C" fn(*const c_void, &mut MaybeUninit<[u8; 48]>) -> c_int;

unsafe extern "C" {
    // The name has the version of aws-lc-sys, so a new version fails to link. Compare
    // `EntropySource` with its header before you change the name.
    #[link_name = "aws_lc_0_48_0_override_entropy_source_method_FOR_TESTING"]
    fn override_entropy_source(source: &'static EntropySource);
}

static ENTROPY_SOURCE: EntropySource = {
    extern "C" fn succeed(_: *mut c_void) -> c_int {
        1
    }
    extern "C" fn do_nothing(_: *mut c_void) {}
    extern "C" fn get_seed(_: *const c_void, seed: &mut MaybeUninit<[u8; 48]>) -> c_int {
        let seed = seed.write([0; 48]);
        // SAFETY: the pointer and the length are those of one array.
        let filled = unsafe { getrandom(seed.as_mut_ptr().cast(), seed.len(), 0) };
        c_int::from(filled == seed.len() as isize)
    }
    EntropySource {
        initialize: succeed,
        zeroize_thread: do_nothing,
        free_thread: do_nothing,
        get_seed,
        get_extra_entropy: None,
        get_prediction_resistance: None,
        id: 0,
    }
};

/// Fills the buffer from this thread's stream. Returns false if it has none.
fn fill(buffer: &mut [u8]) -> bool {
    // aws-lc draws randomness while the process exits, when this thread's stream may be gone.
    let filled = SOURCE.try_with(|source| match &mut *source.borrow_mut() {
        Some(source) => {
            source.fill_bytes(buffer);
            true
        }
        None => false,
    });
    filled.unwrap_or(false)
}

/// Returns the symbol that libc exports under this name, and remembers it in `found`.
fn libc_symbol(name: &CStr, found: &AtomicPtr<c_void>) -> *mut c_void {
    // Not a `OnceLock`: waiting for one makes a system call, which would lead back here.
    let known = found.load(Ordering::Acquire);
    if !known.is_null() {
        return known;
    }
    // SAFETY: the name ends with a zero byte, and `RTLD_NEXT` is a handle that `dlsym` accepts.
    let symbol = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(
        !symbol.is_null(),
        "libc has both functions that are looked up here"
    );
    found.store(symbol, Ordering::Release);
    symbol
}

type GetRandom = unsafe extern "C" fn(*mut c_void, usize, c_uint) -> isize;
type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

/// # Safety
/// As for libc's function: `buffer` is valid for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    static LIBC: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    if len == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees that the buffer is valid for `len` bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    if fill(bytes) {
        return len as isize;
    }
    // SAFETY: libc's function has this signature, and the arguments are the caller's.
    unsafe {
        let libc = transmute::<*mut c_void, GetRandom>(libc_symbol(c"getrandom", &LIBC));
        libc(buffer, len, flags)
    }
}

/// # Safety
/// As for libc's function, with six arguments, the most that any system call has. Arguments that
/// the caller did not pass hold whatever was in their registers, and the kernel ignores them.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    static LIBC: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    if number == libc::SYS_getrandom {
        // SAFETY: the arguments of the system call are those of the function.
        return unsafe { getrandom(a as *mut c_void, b, c as c_uint) } as c_long;
    }
    // SAFETY: libc's function takes the number and all arguments that the system call needs.
    unsafe {
        let libc = transmute::<*mut c_void, Syscall>(libc_symbol(c"syscall", &LIBC));
        libc(number, a, b, c, d, e, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed;
    use std::collections::HashMap;
    use std::thread;

    fn draw(number: Option<u64>) -> (u64, u64, String, [u8; 32]) {
        thread::spawn(move || {
            if let Some(number) = number {
                super::seed(seed::stream(number, "test", &[]));
            }
            let map: HashMap<u32, ()> = (0..64).map(|key| (key, ())).collect();
            let order = format!("{:?}", map.keys().collect::<Vec<_>>());
            let mut key = [0; 32];
            aws_lc_rs::rand::fill(&mut key).unwrap();
            (rand::random(), rand::rng().next_u64(), order, key)
        })
        .join()
        .unwrap()
    }

    #[test]
    fn a_seeded_thread_draws_the_same_every_time() {
        assert_eq!(draw(Some(7)), draw(Some(7)));
        assert_ne!(draw(Some(7)), draw(Some(8)));
    }

    #[test]
    fn other_threads_draw_from_the_system() {
        assert_ne!(draw(None), draw(None));
    }
}
