//! Keeps code that the daemon no longer runs out of its resident memory.
//!
//! The linker puts the functions of a running daemon next to each other (`crates/peermon/build.rs`),
//! so that few pages return after a release.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};

/// Unmaps the pages of the executable's code and constants. They stay in the page cache, from where
/// the next use maps them again. It does nothing if memory is locked.
pub(crate) fn release() {
    // SAFETY: The callback has the required signature, and ignores its data.
    unsafe { libc::dl_iterate_phdr(Some(release_segments), std::ptr::null_mut()) };
}

unsafe extern "C" fn release_segments(
    object: *mut libc::dl_phdr_info,
    _: usize,
    _: *mut c_void,
) -> c_int {
    // SAFETY: The C library passes a valid description of an object and of its program headers.
    let (base, headers) = unsafe {
        let object = &*object;
        let headers = std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into());
        (object.dlpi_addr as usize, headers)
    };
    let page = rustix::param::page_size();
    for header in headers {
        let start = base + header.p_vaddr as usize;
        let end = (start + header.p_filesz as usize) / page * page;
        let start = start.next_multiple_of(page);
        if header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0 && start < end {
            let address = std::ptr::without_provenance_mut(start);
            // SAFETY: These pages lie within a segment that is never written, so the file has their contents.
            unsafe { libc::madvise(address, end - start, libc::MADV_DONTNEED) };
        }
    }
    // The executable comes first. Other processes use most pages of the libraries too.
    1
}
