//! One run of a daemon, and the machine as it sees it.

mod network;

use crate::disk::Disk;
use crate::usage::{self, Usage};
use crate::world::{Conditions, World, node_at};
use crate::{EPOCH, coroutine, elapsed, interpose, trace};
use parking_lot::Mutex;
use peermon_platform::{BoxFuture, HttpRequest, Machine, Stream};
use peermon_scenario::random::Random;
use std::collections::VecDeque;
use std::fs::File;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::sleep;

/// The uptime at which a daemon starts.
const BOOT_TIME: Duration = Duration::from_secs(20);
/// Linux's `dirty_expire_centisecs`.
const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Process {
    pub(crate) node: usize,
    pub(crate) world: Arc<World>,
    pub(crate) datagrams: Inbox<(Vec<u8>, SocketAddr)>,
    pub(crate) connections: Inbox<(Box<dyn Stream>, SocketAddr)>,
    /// It is never freed, because blocks of memory refer to it.
    pub(crate) usage: &'static Usage,
    this: Weak<Process>,
    started: Duration,
    agreed_boot_time: AtomicU64,
    random: Mutex<Random>,
    disk: Mutex<Disk>,
    /// While it is paused, the tasks that want to run.
    paused: Mutex<Option<Vec<Waker>>>,
    end: OnceLock<End>,
}

/// How a process ends. Its tasks then never run again, not even their destructors.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum End {
    /// The kernel closes its sockets, and keeps what it has written.
    Exit,
    PowerFailure,
}

impl Process {
    pub(crate) fn start(
        world: &Arc<World>,
        node: usize,
        random: Random,
        disk: Disk,
    ) -> Arc<Process> {
        let process = Arc::new_cyclic(|this| Process {
            node,
            world: Arc::clone(world),
            datagrams: Inbox::default(),
            connections: Inbox::default(),
            usage: Box::leak(Box::default()),
            this: this.clone(),
            started: elapsed(),
            agreed_boot_time: AtomicU64::new(0),
            random: random.into(),
            disk: disk.into(),
            paused: Mutex::default(),
            end: OnceLock::new(),
        });
        tokio::spawn(Arc::clone(&process).schedule());
        tokio::spawn(Arc::clone(&process).write_back());
        process
    }

    pub(crate) fn end(&self, end: End) -> io::Result<()> {
        self.end.get_or_init(|| end);
        let mut disk = self.disk.lock();
        if end == End::PowerFailure {
            disk.lose_power(&mut self.random.lock())?;
        }
        disk.release()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.get().is_some()
    }

    pub(crate) fn has_closed_sockets(&self) -> bool {
        self.end.get() == Some(&End::Exit)
    }

    /// Runs `work` as a part of this process.
    pub(crate) fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        usage::set_owner(self.usage);
        peermon_platform::enter(&(Arc::clone(self) as Arc<dyn Machine>), work)
    }

    fn conditions<T>(&self, read: impl FnOnce(&Conditions) -> T) -> T {
        read(&self.world.machines.borrow()[self.node].conditions)
    }

    async fn wait_until(&self, holds: fn(&Conditions) -> bool) {
        self.world
            .wait_until(|machines| holds(&machines[self.node].conditions))
            .await;
    }

    /// Pauses the process while it is suspended, and again and again while it is starved.
    async fn schedule(self: Arc<Self>) {
        while !self.has_ended() {
            self.wait_until(|now| now.is_suspended || now.is_starved)
                .await;
            *self.paused.lock() = Some(Vec::new());
            if !self.conditions(|now| now.is_suspended) {
                sleep(self.world.milliseconds(100..=3000)).await;
            }
            self.wait_until(|now| !now.is_suspended).await;
            let waiting = self.paused.lock().take();
            waiting.into_iter().flatten().for_each(Waker::wake);
            sleep(self.world.milliseconds(20..=200)).await;
        }
    }

    async fn write_back(self: Arc<Self>) {
        while !self.has_ended() {
            self.disk
                .lock()
                .write_back()
                .expect("the files can be read");
            sleep(WRITE_BACK_INTERVAL).await;
            self.wait_until(|now| !now.disk_hangs).await;
        }
    }
}

impl Machine for Process {
    fn agreed_boot_time(&self) -> &AtomicU64 {
        &self.agreed_boot_time
    }

    fn system_time(&self) -> Duration {
        let time = EPOCH + elapsed();
        let error = self.conditions(|now| now.clock_error);
        Duration::new(
            time.as_secs().saturating_add_signed(error),
            time.subsec_nanos(),
        )
    }

    fn uptime(&self) -> Duration {
        BOOT_TIME + elapsed() - self.started
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        let mut random = self.random.lock();
        bytes.fill_with(|| random.integer(0..=255) as u8);
    }

    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_ended() {
            return Poll::Pending;
        }
        if let Some(waiting) = &mut *self.paused.lock() {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        trace::set_node(self.node);
        usage::set_owner(self.usage);
        interpose::set_time(elapsed());
        Poll::Ready(())
    }

    fn thread(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        Box::pin(coroutine::Thread::new(work))
    }

    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        coroutine::block_on(future);
    }

    fn before_write(&self) -> io::Result<()> {
        match self.conditions(|now| now.is_disk_full) {
            true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => Ok(()),
        }
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        coroutine::block_on(pin!(async {
            sleep(self.world.milliseconds(1..=10)).await;
            self.wait_until(|now| !now.disk_hangs).await;
        }));
        self.disk.lock().sync(file)
    }

    fn send_datagram(&self, to: SocketAddr, payload: &[u8]) {
        self.usage.add_sent(payload.len());
        tokio::spawn(network::carry_datagram(
            Arc::clone(&self.world),
            self.node,
            node_at(to),
            payload.into(),
        ));
    }

    fn poll_datagram(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.datagrams.poll_ready(cx)
    }

    fn receive_datagram(&self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let (payload, from) = self.datagrams.pop()?;
        buffer[..payload.len()].copy_from_slice(&payload);
        Some((payload.len(), from))
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<io::Result<Box<dyn Stream>>> {
        let this = self.this.upgrade().expect("the caller has a reference");
        // The buffers are the kernel's, and the frozen tasks of a crashed peer keep them.
        let mut connecting = Box::pin(network::connect(this, node_at(to)));
        Box::pin(std::future::poll_fn(move |cx| {
            usage::uncharged(|| connecting.as_mut().poll(cx))
        }))
    }

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn Stream>, SocketAddr)> {
        ready!(self.connections.poll_ready(cx));
        Poll::Ready(self.connections.pop().expect("it is ready"))
    }

    fn resolve(&self, host: &str) -> Vec<std::net::IpAddr> {
        Vec::from_iter(self.conditions(|now| now.hosts.get(host).copied()))
    }

    fn http(&self, request: HttpRequest) -> BoxFuture<io::Result<(u16, Vec<u8>)>> {
        trace::note((self.node, &request.url, &request.body));
        let response = usage::uncharged(|| self.world.site.http(self.node, request));
        let latency = self.world.milliseconds(2..=40);
        Box::pin(async move {
            sleep(latency).await;
            response.await
        })
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}", self.node)
    }
}

/// The receive queue of a socket, which one task reads.
pub(crate) struct Inbox<T> {
    queue: Mutex<VecDeque<T>>,
    reader: Mutex<Option<Waker>>,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Inbox {
            queue: Mutex::default(),
            reader: Mutex::default(),
        }
    }
}

impl<T> Inbox<T> {
    pub(crate) fn push(&self, item: T) {
        self.queue.lock().push_back(item);
        if let Some(reader) = self.reader.lock().take() {
            reader.wake();
        }
    }

    fn pop(&self) -> Option<T> {
        self.queue.lock().pop_front()
    }

    fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        if self.queue.lock().is_empty() {
            *self.reader.lock() = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}
