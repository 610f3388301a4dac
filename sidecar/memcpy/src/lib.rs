#![doc = include_str!("../README.md")]
#![cfg_attr(not(test), no_std)]

// The functions are in assembly, because the compiler turns a copy in Rust into a call of `memcpy`.
#[cfg(all(
    target_arch = "x86_64",
    target_os = "linux",
    any(test, target_env = "musl")
))]
core::arch::global_asm!(
    include_str!("x86_64.s"),
    is_replacement = const cfg!(target_env = "musl") as u8,
);

#[cfg(all(test, target_arch = "x86_64", target_os = "linux"))]
mod tests {
    unsafe extern "C" {
        fn tidings_memmove(to: *mut u8, from: *const u8, len: usize) -> *mut u8;
        fn tidings_memcmp(left: *const u8, right: *const u8, len: usize) -> i32;
    }

    /// Returns bytes that repeat at no distance that the tests use.
    fn noise(len: usize) -> Vec<u8> {
        let byte = |at: usize| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8;
        (0..len).map(byte).collect()
    }

    fn check_copy(before: &[u8], from: usize, to: usize, len: usize) {
        assert!(from.max(to) + len <= before.len());
        let expected = [&before[..to], &before[from..][..len], &before[to + len..]].concat();
        let mut after = before.to_vec();
        let start = after.as_mut_ptr();
        // SAFETY: Both ranges lie within `after`.
        let returned = unsafe { tidings_memmove(start.add(to), start.add(from), len) };
        assert_eq!(returned, start.wrapping_add(to));
        assert!(after == expected, "{len} bytes from {from} to {to}");
    }

    #[test]
    fn short_copies_change_only_their_target_however_the_ranges_overlap() {
        let before = noise(900);
        for len in 0..280 {
            (0..=600).for_each(|to| check_copy(&before, 301, to, len));
        }
    }

    #[test]
    fn long_copies_change_only_their_target_however_the_ranges_overlap() {
        for len in [2_047, 2_048, 2_049, 4_096, 70_001] {
            let (before, from) = (noise(3 * len + 200), len + 100);
            for distance in [0, 1, 15, 63, 64, 65, len - 1, len, len + 1] {
                check_copy(&before, from, from + distance, len);
                check_copy(&before, from, from - distance, len);
            }
        }
    }

    #[test]
    fn the_first_different_byte_within_the_length_decides_a_comparison() {
        let left = noise(80);
        for (len, at) in (0..80).flat_map(|len| (0..80).map(move |at| (len, at))) {
            for change in [1, 128, 255] {
                let mut right = left.clone();
                right[at] = right[at].wrapping_add(change);
                right[at + 1..].iter_mut().for_each(|byte| *byte = !*byte);
                // SAFETY: Both have more than `len` bytes.
                let order = unsafe { tidings_memcmp(left.as_ptr(), right.as_ptr(), len) };
                let expected = left[..len].iter().cmp(&right[..len]);
                assert_eq!(order.cmp(&0), expected, "{len} bytes, differing at {at}");
            }
        }
    }
}
