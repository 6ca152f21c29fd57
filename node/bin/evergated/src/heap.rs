//! Keeps the resident memory of a member close to what it uses.

#![allow(unsafe_code)] // the allocator has no safe interface

use evergate_config::Config;
use evergate_tasks::Task;
use std::{
    alloc::{GlobalAlloc, Layout, System},
    panic::resume_unwind,
    ptr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The system's allocator, except that each large block is a mapping of its own.
///
/// Such a block is resident only where it was written, and goes back to the system when it is
/// freed. glibc does the same only while it has no free memory of that size. After a large file was
/// parsed, it would keep the buffers of snapshots, and write zeros to over 20 MB that sled and the
/// data plane hardly use.
struct MapLarge;

#[global_allocator]
static ALLOCATOR: MapLarge = MapLarge;

/// The size of a block whose release shows that a large job is ending, such as parsing a document
/// or taking a snapshot.
const JOB_BLOCK: usize = 2 << 20;

/// Whether such a block was freed lately.
static JOB_IS_ENDING: AtomicBool = AtomicBool::new(false);

/// Whether a block is mapped. No system has pages below 4 KiB, so a mapping has that alignment.
fn is_mapped(size: usize, align: usize) -> bool {
    size >= 128 << 10 && align <= 4 << 10
}

/// Maps so many bytes of zeros. Returns null if the system refuses.
fn map(size: usize) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: a new mapping, at an address of the kernel's choice, affects no other memory.
    mapping(unsafe { libc::mmap(ptr::null_mut(), size, access, flags, -1, 0) })
}

/// The result of `mmap` or `mremap`, with null for a failure.
fn mapping(result: *mut libc::c_void) -> *mut u8 {
    match result == libc::MAP_FAILED {
        true => ptr::null_mut(),
        false => result.cast(),
    }
}

// SAFETY: the layout alone decides where a block comes from, and callers pass the same layout to
// every call for that block. So each block returns to its source, under the callers' contract.
unsafe impl GlobalAlloc for MapLarge {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match is_mapped(layout.size(), layout.align()) {
            true => map(layout.size()),
            // SAFETY: the caller has the same contract.
            false => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match is_mapped(layout.size(), layout.align()) {
            true => map(layout.size()),
            // SAFETY: the caller has the same contract.
            false => unsafe { System.alloc_zeroed(layout) },
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_mapped(layout.size(), layout.align()) {
            JOB_IS_ENDING.fetch_or(layout.size() >= JOB_BLOCK, Ordering::Relaxed);
            // SAFETY: the block is a mapping of this size, which the caller no longer uses.
            unsafe { libc::munmap(block.cast(), layout.size()) };
        } else {
            // SAFETY: the caller has the same contract.
            unsafe { System.dealloc(block, layout) };
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let (former, align) = (layout.size(), layout.align());
        // SAFETY: the caller guarantees that the block has this layout, and that the new size is
        // valid with its alignment. Only bytes that both blocks have are copied.
        unsafe {
            match (is_mapped(former, align), is_mapped(size, align)) {
                (false, false) => System.realloc(block, layout, size),
                (true, true) => mapping(libc::mremap(
                    block.cast(),
                    former,
                    size,
                    libc::MREMAP_MAYMOVE,
                )),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(size, align));
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(block, moved, former.min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// Loads a configuration so that it lies close together in memory.
///
/// Parsing takes ten times the memory of its result, and leaves the result scattered over all those
/// pages. So it runs on a thread, to which glibc gives a heap of its own, and the result is copied
/// from there. The thread has ended when this returns.
pub(crate) fn compactly(
    load: impl FnOnce() -> anyhow::Result<Config> + Send,
) -> anyhow::Result<Config> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the caller waits for the thread, and takes its panic"
    )]
    let loaded = thread::scope(|scope| scope.spawn(load).join());
    let loaded = loaded.unwrap_or_else(|panic| resume_unwind(panic))?;
    let mut copy = loaded.clone();
    // A clone would share these with the original.
    let (from, to) = (&loaded.policy, &mut copy.policy);
    to.connections = from.connections.iter().cloned().collect();
    to.secrets = from.secrets.iter().cloned().collect();
    let users = from.users.iter();
    to.users = users.map(|(n, user)| (n.clone(), user.clone())).collect();
    to.access.rules = Vec::from_iter(from.access.rules.iter().cloned()).into();
    drop(loaded);
    return_free_memory();
    Ok(copy)
}

/// Lets threads share one of glibc's arenas per CPU instead of eight, so that one can reuse what
/// another frees, which saves a twentieth of the memory with 10,000 IKE SAs. With `realtime`, each
/// thread has its own instead: one that keeps leases must not wait for an ordinary one.
pub(crate) fn limit_arenas(realtime: bool) {
    #[cfg(target_env = "gnu")]
    {
        let processors = thread::available_parallelism().map_or(2, usize::from);
        let arenas = if realtime { 1 << 16 } else { processors.max(2) };
        let arenas = libc::c_int::try_from(arenas).unwrap_or(libc::c_int::MAX);
        // SAFETY: the call only sets a parameter, and touches no existing memory.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, arenas);
        }
    }
}

/// Returns free memory to the system after each large job, in at most a hundredth of the time.
///
/// The threads that keep leases must have [arenas of their own](limit_arenas).
pub(crate) async fn return_memory_of_jobs() -> ! {
    const PAUSE: Duration = Duration::from_secs(1);
    loop {
        sleep(PAUSE).await;
        if JOB_IS_ENDING.swap(false, Ordering::Relaxed) {
            // The job frees its small blocks meanwhile.
            sleep(PAUSE).await;
            let began = Instant::now();
            let _ = Task::contained("heap")
                .spawn_blocking(return_free_memory)
                .await;
            sleep(began.elapsed() * 100).await;
        }
    }
}

/// Returns free memory to the system. Parsing a large file takes several times the memory of its
/// policy. The threads of one arena after the other wait meanwhile, if they allocate.
pub(crate) fn return_free_memory() {
    #[cfg(target_env = "gnu")]
    evergate_host::swap::unlocked_for(|| {
        // SAFETY: the call touches only memory that is free.
        unsafe {
            libc::malloc_trim(0);
        }
    });
}

#[cfg(test)]
mod tests {
    const MIB: usize = 1 << 20;

    #[test]
    fn a_block_keeps_its_bytes_from_the_heap_to_a_mapping_and_back() {
        let pattern = Vec::from_iter((0..=250).cycle().take(100_000));
        let mut block = pattern.clone();
        for size in [120_000, MIB, 64 * MIB, MIB, 120_000] {
            block.resize(size, 255);
            block.shrink_to_fit();
            assert!(block.starts_with(&pattern) && block.ends_with(&[255]));
        }
    }

    #[test]
    fn a_large_block_of_zeros_is_not_resident_although_the_heap_has_room() {
        let mut small = Vec::from_iter((0..8000).map(|_| vec![1_u8; 1000]));
        // The last block keeps the heap from shrinking.
        let _last = small.pop();
        drop(small);
        let zeros = vec![0_u8; MIB];
        let mut pages = [0_u8; MIB / 4096];
        // SAFETY: the range is allocated, and `pages` has a byte for each of its pages.
        let result =
            unsafe { libc::mincore(zeros.as_ptr().cast_mut().cast(), MIB, pages.as_mut_ptr()) };
        assert_eq!(result, 0);
        assert!(pages.iter().all(|page| page & 1 == 0));
    }
}
