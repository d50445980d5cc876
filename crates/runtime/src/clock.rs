//! Wall-clock time.

use peermon_model::Timestamp;

/// Returns the wall-clock time, which follows the other nodes if this machine's clock is wrong.
pub fn now() -> Timestamp {
    Timestamp(0) + peermon_platform::clock::unix_time()
}

/// Returns the time by this machine's own clock, to compare it with others.
pub fn system_time() -> Timestamp {
    Timestamp(0) + peermon_platform::clock::system_time()
}
