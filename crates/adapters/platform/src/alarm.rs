//! A timer that one thread waits for, and that others can change without waking it.

use crate::clock::instant;
use crate::simulated;
use crate::thread::{block_on, block_on_within};
use rustix::fd::OwnedFd;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The longest delay. Clocks cannot represent every [`Duration`].
const DELAY_MAX: Duration = Duration::from_hours(24 * 365);

/// A timer for one waiting thread.
///
/// A thread that waits with a timeout must wake to learn of another one. An alarm lets a watchdog sleep for as long as
/// the work that it watches ends in time. It counts the time during which the host is suspended.
#[derive(Debug)]
pub struct Alarm(Timer);

#[derive(Debug)]
enum Timer {
    Kernel(OwnedFd),
    Simulated {
        due: Mutex<Option<Instant>>,
        changed: Notify,
    },
}

impl Alarm {
    /// Creates an alarm that is not set.
    ///
    /// # Errors
    ///
    /// Fails if the process has run out of file descriptors.
    pub fn new() -> io::Result<Alarm> {
        Ok(Alarm(match simulated() {
            Some(_) => Timer::Simulated {
                due: Mutex::default(),
                changed: Notify::new(),
            },
            None => Timer::Kernel(timerfd_create(
                TimerfdClockId::Boottime,
                TimerfdFlags::CLOEXEC,
            )?),
        }))
    }

    /// Makes the alarm ring after `delay`. This replaces the previous setting, even one that has rung but has not yet
    /// ended a wait.
    pub fn set(&self, delay: Duration) {
        // The kernel takes zero to mean never.
        self.replace(Some(delay.clamp(Duration::from_nanos(1), DELAY_MAX)));
    }

    /// Cancels the setting.
    pub fn clear(&self) {
        self.replace(None);
    }

    /// Blocks until the alarm rings. It can return earlier, for example after a signal.
    pub fn wait(&self) {
        match &self.0 {
            Timer::Kernel(timer) => drop(rustix::io::read(timer, &mut [0_u8; 8])),
            Timer::Simulated { due, changed } => loop {
                let setting = *lock(due);
                match setting.map(|time| time.saturating_duration_since(instant())) {
                    // A simulated timer would round the shortest delay up to a millisecond.
                    Some(remaining) if remaining <= Duration::from_nanos(1) => {
                        return *lock(due) = None;
                    }
                    Some(remaining) => drop(block_on_within(remaining, changed.notified())),
                    None => block_on(changed.notified()),
                }
            },
        }
    }

    fn replace(&self, delay: Option<Duration>) {
        match &self.0 {
            Timer::Kernel(timer) => {
                let setting = Itimerspec {
                    it_interval: Default::default(),
                    it_value: delay
                        .unwrap_or_default()
                        .try_into()
                        .expect("at most a year"),
                };
                timerfd_settime(timer, TimerfdTimerFlags::empty(), &setting)
                    .expect("the timer and the delay are valid");
            }
            Timer::Simulated { due, changed } => {
                *lock(due) = delay.map(|delay| instant() + delay);
                changed.notify_one();
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_setting_applies_to_a_thread_that_waits() -> io::Result<()> {
        let alarm = Alarm::new()?;
        for delay in [Duration::ZERO, Duration::from_millis(20)] {
            alarm.set(Duration::ZERO);
            alarm.clear();
            alarm.set(Duration::MAX);
            std::thread::scope(|scope| {
                let started = Instant::now();
                scope.spawn(|| alarm.set(delay));
                alarm.wait();
                assert!(started.elapsed() >= delay);
            });
        }
        Ok(())
    }
}
