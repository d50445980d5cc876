//! Limits the heap and the temporary files of the statement that runs on the current thread.
//!
//! SQLite's own heap limit applies to the whole process, so a statement that reached it would make
//! the store fail. This module wraps SQLite's allocator and file system instead. Threads without a
//! [`Limiter`], such as that of the store, are not limited.

#![expect(unsafe_code, reason = "rusqlite has no interface to these hooks")]

use super::{Deadline, Reserve, SqlError};
use rusqlite::ffi;
use std::cell::RefCell;
use std::ffi::{CStr, c_int, c_void};
use std::sync::OnceLock;

/// The name of the virtual file system that counts writes.
pub(super) const FILE_SYSTEM: &CStr = c"limited";
/// The heap of one statement. Sorting and temporary tables move to files beyond about 2 MiB each.
pub(super) const HEAP_BYTES_MAX: usize = 16 << 20;
/// What one statement may write to temporary files, which is enough to group millions of rows.
pub(super) const FILE_BYTES_MAX: usize = 256 << 20;
/// The heap is reserved in steps, so that most allocations take no lock.
const STEP_BYTES: usize = 256 << 10;
/// The overhead of the system's allocator and of SQLite's size prefix.
const OVERHEAD_BYTES: usize = 24;

static ALLOCATOR: OnceLock<Allocator> = OnceLock::new();
static OPEN: OnceLock<Open> = OnceLock::new();
static FILE_METHODS: OnceLock<FileMethods> = OnceLock::new();

thread_local! {
    static USAGE: RefCell<Option<Usage>> = const { RefCell::new(None) };
}

/// Limits SQLite on the current thread until it is dropped.
pub(super) struct Limiter(());

struct Usage {
    deadline: Deadline,
    reserve: Reserve,
    heap: usize,
    reserved: usize,
    written: usize,
    is_enforced: bool,
    exceeded: Option<SqlError>,
}

impl Limiter {
    /// Starts counting. Allocations also fail after `deadline`, which ends work that SQLite does
    /// not interrupt, such as a long row of function calls.
    pub(super) fn start(deadline: Deadline, reserve: Reserve) -> Result<Limiter, SqlError> {
        if !install() {
            return Err(SqlError::Unlimited);
        }
        USAGE.set(Some(Usage {
            deadline,
            reserve,
            heap: 0,
            reserved: 0,
            written: 0,
            is_enforced: true,
            exceeded: None,
        }));
        Ok(Limiter(()))
    }

    /// Returns the first limit that the statement has exceeded.
    pub(super) fn exceeded(&self) -> Option<SqlError> {
        USAGE.with_borrow_mut(|usage| usage.as_mut()?.exceeded.take())
    }
}

impl Drop for Limiter {
    fn drop(&mut self) {
        USAGE.set(None);
    }
}

/// Runs `read` with allocations that are counted but cannot fail. Reading a value can allocate, and
/// rusqlite panics if that fails.
pub(super) fn infallibly<T>(read: impl FnOnce() -> T) -> T {
    let set_enforced = |is_enforced| {
        with_usage(|usage| {
            usage.is_enforced = is_enforced;
            Ok(())
        })
    };
    set_enforced(false);
    let value = read();
    set_enforced(true);
    value
}

/// Installs the hooks once, and returns whether they are in place. Call it before any other use of
/// SQLite, which cannot change its allocator afterwards.
fn install() -> bool {
    static INSTALLED: OnceLock<bool> = OnceLock::new();
    *INSTALLED.get_or_init(|| wrap_allocator().and_then(|()| wrap_file_system()).is_some())
}

impl Usage {
    fn allocate(&mut self, bytes: usize) -> Result<(), SqlError> {
        let heap = self.heap.saturating_add(bytes);
        if self.is_enforced {
            if self.deadline.has_passed() {
                return Err(SqlError::TimedOut);
            }
            if heap > HEAP_BYTES_MAX {
                return Err(SqlError::OutOfMemory);
            }
            if heap > self.reserved {
                let step = (heap - self.reserved).next_multiple_of(STEP_BYTES);
                (self.reserve)(step).map_err(SqlError::Refused)?;
                self.reserved += step;
            }
        }
        self.heap = heap;
        Ok(())
    }

    fn free(&mut self, bytes: usize) -> Result<(), SqlError> {
        self.heap = self.heap.saturating_sub(bytes);
        Ok(())
    }

    fn write(&mut self, bytes: usize) -> Result<(), SqlError> {
        self.written = self.written.saturating_add(bytes);
        if self.written > FILE_BYTES_MAX {
            return Err(SqlError::FilesTooLarge);
        }
        Ok(())
    }
}

/// Updates the usage of this thread, if it is limited, and returns whether that succeeded.
fn with_usage(update: impl FnOnce(&mut Usage) -> Result<(), SqlError>) -> bool {
    let updated = USAGE.try_with(|usage| {
        if let Some(usage) = &mut *usage.borrow_mut()
            && let Err(error) = update(usage)
        {
            usage.exceeded.get_or_insert(error);
            return false;
        }
        true
    });
    updated.unwrap_or(true)
}

/// The functions of SQLite's default allocator.
struct Allocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    reallocate: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

fn wrap_allocator() -> Option<()> {
    // SAFETY: The structure consists of nullable pointers.
    let mut methods: ffi::sqlite3_mem_methods = unsafe { std::mem::zeroed() };
    // SAFETY: The option takes a pointer to this structure. Other threads wait in `install`.
    let status = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods) };
    if status != ffi::SQLITE_OK {
        return None;
    }

    let original = Allocator {
        allocate: methods.xMalloc.replace(allocate)?,
        reallocate: methods.xRealloc.replace(reallocate)?,
        free: methods.xFree.replace(free)?,
        size: methods.xSize?,
    };
    ALLOCATOR.set(original).ok()?;
    // SAFETY: As above. SQLite copies the structure.
    let status = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
    (status == ffi::SQLITE_OK).then_some(())
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    if !with_usage(|usage| usage.allocate(bytes as usize + OVERHEAD_BYTES)) {
        return std::ptr::null_mut();
    }
    // SAFETY: The argument is passed on unchanged.
    unsafe { (ALLOCATOR.wait().allocate)(bytes) }
}

unsafe extern "C" fn reallocate(block: *mut c_void, bytes: c_int) -> *mut c_void {
    let original = ALLOCATOR.wait();
    // SAFETY: SQLite passes a live block of the original allocator.
    let before = unsafe { (original.size)(block) } as usize;
    let is_allowed = with_usage(|usage| match (bytes as usize).checked_sub(before) {
        Some(growth) => usage.allocate(growth),
        None => usage.free(before - bytes as usize),
    });
    if !is_allowed {
        return std::ptr::null_mut();
    }
    // SAFETY: The arguments are passed on unchanged.
    unsafe { (original.reallocate)(block, bytes) }
}

unsafe extern "C" fn free(block: *mut c_void) {
    let original = ALLOCATOR.wait();
    // SAFETY: SQLite passes a live block of the original allocator.
    let bytes = unsafe { (original.size)(block) } as usize;
    with_usage(|usage| usage.free(bytes + OVERHEAD_BYTES));
    // SAFETY: The argument is passed on unchanged.
    unsafe { (original.free)(block) }
}

type Open = unsafe extern "C" fn(
    *mut ffi::sqlite3_vfs,
    ffi::sqlite3_filename,
    *mut ffi::sqlite3_file,
    c_int,
    *mut c_int,
) -> c_int;

/// The methods of temporary files, which are the only files that a statement opens.
struct FileMethods {
    original: ffi::sqlite3_io_methods,
    limited: ffi::sqlite3_io_methods,
}

fn wrap_file_system() -> Option<()> {
    // SAFETY: A null name selects the default file system, which is a static structure.
    let mut copy = *unsafe { ffi::sqlite3_vfs_find(std::ptr::null()).as_ref() }?;
    copy.zName = FILE_SYSTEM.as_ptr();
    OPEN.set(copy.xOpen.replace(open)?).ok()?;
    // SAFETY: The structure is never freed.
    let status = unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(copy)), 0) };
    (status == ffi::SQLITE_OK).then_some(())
}

unsafe extern "C" fn open(
    file_system: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    granted_flags: *mut c_int,
) -> c_int {
    // SAFETY: The arguments are passed on unchanged, and `file_system` is a copy of the original.
    let status = unsafe { OPEN.wait()(file_system, name, file, flags, granted_flags) };
    if status != ffi::SQLITE_OK {
        return status;
    }

    // SAFETY: A successful open has initialised the file and its methods.
    let original = unsafe { *(*file).pMethods };
    let methods = FILE_METHODS.get_or_init(|| FileMethods {
        original,
        limited: ffi::sqlite3_io_methods {
            // The first version cannot map files into memory, which would bypass both limits.
            iVersion: 1,
            xWrite: Some(write),
            ..original
        },
    });
    // SAFETY: The methods are static, and all but one are those of the file.
    unsafe { (*file).pMethods = &raw const methods.limited };
    status
}

unsafe extern "C" fn write(
    file: *mut ffi::sqlite3_file,
    data: *const c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    match FILE_METHODS.wait().original.xWrite {
        Some(write) if with_usage(|usage| usage.write(bytes as usize)) => {
            // SAFETY: The arguments are passed on unchanged.
            unsafe { write(file, data, bytes, offset) }
        }
        _ => ffi::SQLITE_FULL,
    }
}
