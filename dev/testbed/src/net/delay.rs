//! Delay and reordering through a TUN device, for kernels without netem.
#![allow(unsafe_code)]

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Weak;
use std::time::{Duration, Instant};

/// The additional delay of a reordered packet.
const REORDER_DELAY: Duration = Duration::from_millis(6);

/// Creates a TUN device in the current network namespace.
pub(super) fn open(name: &str) -> io::Result<File> {
    let device = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());

    // SAFETY: `request` has the size of the `ifreq` that the kernel reads and writes.
    if unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(device)
}

/// Writes every packet back after `delay`, until `owner` is dropped.
pub(super) fn relay(
    mut device: File,
    delay: Duration,
    reorder_one_in: Option<u64>,
    owner: &Weak<()>,
) -> io::Result<()> {
    // Real-time priority, where it is allowed, keeps the delay steady on a busy machine.
    // SAFETY: the parameter outlives the call.
    unsafe {
        libc::sched_setscheduler(
            0,
            libc::SCHED_FIFO,
            &libc::sched_param { sched_priority: 1 },
        )
    };

    let mut queue: BTreeMap<(Instant, u64), Vec<u8>> = BTreeMap::new();
    let mut buffer = vec![0; 65536];
    let mut count = 0u64;
    while owner.strong_count() > 0 {
        while let Some(first) = queue
            .first_entry()
            .filter(|first| first.key().0 <= Instant::now())
        {
            device.write_all(&first.remove())?;
        }

        let wait = queue
            .keys()
            .next()
            .map_or(Duration::from_millis(100), |(due, _)| {
                due.saturating_duration_since(Instant::now())
            });
        if poll(
            &mut [PollFd::new(&device, PollFlags::IN)],
            Timespec::try_from(wait).ok().as_ref(),
        ) == Ok(1)
        {
            let length = device.read(&mut buffer)?;
            count += 1;
            let late = reorder_one_in.is_some_and(|period| count.is_multiple_of(period));
            queue.insert(
                (Instant::now() + delay + REORDER_DELAY * late.into(), count),
                buffer[..length].into(),
            );
        }
    }
    Ok(())
}
