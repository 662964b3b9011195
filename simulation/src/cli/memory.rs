//! Memory of the process that executes a run.
#![allow(unsafe_code, reason = "a system call without a wrapper")]

use std::process::Command;

/// Lets the child of `command` use huge pages, and keep them until it ends. That saves nearly all page faults.
pub(super) fn use_huge_pages(command: &mut Command) {
    // The allocator of this process has turned them off, and children inherit that. If the call fails, they are only slower.
    // SAFETY: the call takes no pointer, and changes no memory.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 0_usize, 0_usize, 0_usize, 0_usize) };
    command.envs([("MIMALLOC_ALLOW_THP", "1"), ("MIMALLOC_ALLOW_LARGE_OS_PAGES", "1"), ("MIMALLOC_PURGE_DELAY", "-1")]);
}
