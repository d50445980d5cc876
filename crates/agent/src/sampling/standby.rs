//! Lets a thread do work that can hang, while another is ready to go on in its place.

use peermon_platform::Alarm;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The post of a thread that sleeps until work is overdue. `T` is what it needs to go on.
pub(super) struct Standby<T> {
    state: Mutex<State<T>>,
    overdue: Alarm,
}

struct State<T> {
    /// What the working thread has left here.
    deposit: Option<T>,
    /// Counts the deposits, so that a thread that was replaced does not take a later one.
    deposits: u64,
    is_staffed: bool,
    is_closed: bool,
}

impl<T> Standby<T> {
    pub(super) fn new() -> io::Result<Self> {
        let state = State {
            deposit: None,
            deposits: 0,
            is_staffed: false,
            is_closed: false,
        };
        Ok(Standby {
            state: Mutex::new(state),
            overdue: Alarm::new()?,
        })
    }

    /// Makes sure that a thread will call [`Standby::wait`], and returns whether one will. If the post is vacant,
    /// `recruit` must find that thread or return `false`.
    pub(super) fn staff(&self, recruit: impl FnOnce() -> bool) -> bool {
        let mut state = self.lock();
        state.is_staffed = state.is_staffed || recruit();
        state.is_staffed
    }

    /// Takes the post if it is vacant. The caller must then call [`Standby::wait`].
    pub(super) fn volunteer(&self) -> bool {
        !std::mem::replace(&mut self.lock().is_staffed, true)
    }

    /// Runs `work` and returns `value`, unless the standby has taken that after `timeout`.
    pub(super) fn cover(&self, value: T, timeout: Duration, work: impl FnOnce()) -> Option<T> {
        let mut state = self.lock();
        state.deposit = Some(value);
        state.deposits += 1;
        let number = state.deposits;
        self.overdue.set(timeout);
        drop(state);

        work();

        let mut state = self.lock();
        let is_own = state.deposits == number;
        let value = state.deposit.take_if(|_| is_own)?;
        self.overdue.clear();
        Some(value)
    }

    /// Blocks until work is overdue, and leaves the post. Returns `None` once that is closed.
    pub(super) fn wait(&self) -> Option<T> {
        while !self.lock().is_closed {
            self.overdue.wait();
            let mut state = self.lock();
            if let Some(value) = state.deposit.take() {
                state.is_staffed = false;
                return Some(value);
            }
        }
        None
    }

    /// Ends the present and all later waits.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.overdue.set(Duration::ZERO);
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn only_overdue_work_loses_its_value() -> io::Result<()> {
        let standby = &Standby::new()?;
        assert!(!standby.staff(|| false));
        assert!(standby.staff(|| true));
        assert!(standby.staff(|| unreachable!("the post is staffed")));
        assert_eq!(standby.cover(1, Duration::MAX, || ()), Some(1));

        let (release, released) = channel();
        std::thread::scope(|scope| {
            let hang = move || released.recv().expect("the test sends");
            let hung = scope.spawn(|| standby.cover(2, Duration::ZERO, hang));
            assert_eq!(standby.wait(), Some(2));
            assert!(standby.volunteer() && !standby.volunteer());

            let recover = || {
                release.send(()).expect("the work waits");
                assert_eq!(hung.join().expect("no panic"), None);
            };
            assert_eq!(standby.cover(3, Duration::MAX, recover), Some(3));

            let waiting = scope.spawn(|| standby.wait());
            standby.close();
            assert_eq!(waiting.join().expect("no panic"), None);
        });
        Ok(())
    }
}
