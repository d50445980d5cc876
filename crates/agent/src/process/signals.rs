//! Signal handling with the self-pipe trick: the handler sets a flag and writes to a socket that
//! the event loop polls.

use rustix::fd::{AsFd, BorrowedFd};
use signal_hook::SigId;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The action that a signal requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// SIGTERM or SIGINT: leave the cluster and exit.
    Stop,
    /// SIGHUP: reload the configuration and cluster keys.
    Reload,
}

const SIGNALS: &[(i32, Signal)] = &[
    (SIGTERM, Signal::Stop),
    (SIGINT, Signal::Stop),
    (SIGHUP, Signal::Reload),
];

/// Installed signal handlers, which are unregistered on drop.
#[derive(Debug)]
pub(crate) struct Signals {
    reader: UnixStream,
    raised: Vec<(Arc<AtomicBool>, Signal)>,
    ids: Vec<SigId>,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;

        let mut signals = Signals {
            reader,
            raised: Vec::new(),
            ids: Vec::new(),
        };
        for (number, signal) in SIGNALS {
            let flag = Arc::new(AtomicBool::new(false));
            // Register the flag first so that it is set before the loop wakes.
            signals
                .ids
                .push(signal_hook::flag::register(*number, Arc::clone(&flag))?);
            signals.ids.push(signal_hook::low_level::pipe::register(
                *number,
                writer.try_clone()?,
            )?);
            signals.raised.push((flag, *signal));
        }
        Ok(signals)
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }

    /// Returns and clears a pending signal. `Stop` takes priority over `Reload`.
    pub(crate) fn take(&mut self) -> Option<Signal> {
        while matches!(self.reader.read(&mut [0; 64]), Ok(n) if n > 0) {}
        self.raised
            .iter()
            .find(|(flag, _)| flag.swap(false, Ordering::SeqCst))
            .map(|(_, s)| *s)
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        for id in self.ids.drain(..) {
            signal_hook::low_level::unregister(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_signal_is_returned_once() {
        let mut signals = Signals::install().expect("signals");
        assert_eq!(signals.take(), None);
        signal_hook::low_level::raise(SIGHUP).expect("raise signal");
        assert_eq!(
            (signals.take(), signals.take()),
            (Some(Signal::Reload), None)
        );

        signal_hook::low_level::raise(SIGTERM).expect("raise signal");
        signal_hook::low_level::raise(SIGHUP).expect("raise signal");
        assert_eq!(
            (signals.take(), signals.take(), signals.take()),
            (Some(Signal::Stop), Some(Signal::Reload), None)
        );
    }
}
