//! Keeps the memory of the process, with its keys, secrets and records, out of core dumps.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Sets the size limit of core dumps to 0, for this process and its children. Cannot be undone.
pub(crate) fn disable() -> io::Result<()> {
    // A sandbox may have set the limit already, and may forbid the call that sets it.
    if getrlimit(Resource::Core).maximum == Some(0) {
        return Ok(());
    }
    Ok(setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?)
}

/// Marks the process as not dumpable. This prevents dumps that the kernel pipes to a program, to which the size limit
/// does not apply. It also keeps debuggers of the same user from attaching.
#[cfg(target_os = "linux")]
pub(crate) fn protect_memory() -> io::Result<()> {
    use rustix::process::{DumpableBehavior, set_dumpable_behavior};
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn protect_memory() -> io::Result<()> {
    Ok(())
}
