//! The contents of the files that are in use, each kept current by a subscription.

use crate::failure::{Failure, Result};
use crate::layout::Item;
use crate::source::{Content, Source};
use crate::workers;
use fuser::Errno;
use parking_lot::{Condvar, Mutex};
use peermon_model::Timestamp;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Each subscription takes a thread and one of the user's streams. Further files are fetched on
/// every open, so that a scan of a large cluster neither fails nor evicts the files in use.
const SUBSCRIPTIONS_MAX: usize = 160;
/// Additional subscriptions for files with controls, whose windows and deadbands need to persist.
const RESERVED_SUBSCRIPTIONS: usize = 64;
/// The longest wait for a first sample, which keeps `open` under a second.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_millis(950);

pub(crate) struct Cache {
    slots: Mutex<HashMap<Item, Arc<Slot>>>,
    idle_timeout: Duration,
}

/// One subscription. It ends when it fails, is idle, or only its own thread refers to it.
pub(crate) struct Slot {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    content: Option<Result<Content>>,
    last_read: Instant,
}

impl Cache {
    pub(crate) fn new(idle_timeout: Duration) -> Arc<Cache> {
        Arc::new(Cache {
            slots: Mutex::default(),
            idle_timeout,
        })
    }

    /// Returns the cached contents and keeps their subscription alive.
    pub(crate) fn read(&self, item: &Item) -> Option<Arc<str>> {
        let slots = self.slots.lock();
        let mut state = slots.get(item)?.state.lock();
        state.last_read = Instant::now();
        Some(state.content.clone()?.ok()?.text)
    }

    pub(crate) fn sample_time(&self, item: &Item) -> Option<Timestamp> {
        let slots = self.slots.lock();
        let state = slots.get(item)?.state.lock();
        Some(state.content.clone()?.ok()?.time)
    }

    pub(crate) fn items(&self) -> Vec<Item> {
        self.slots.lock().keys().cloned().collect()
    }

    pub(crate) fn unsubscribe(&self, item: &Item) {
        self.slots.lock().remove(item);
    }

    /// Returns the item's subscription, starting it with `open` if there is none.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        item: &Item,
        has_controls: bool,
        open: impl FnOnce() -> Result<Box<dyn Source>> + Send + 'static,
    ) -> Result<Arc<Slot>> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(item) {
            return Ok(Arc::clone(slot));
        }

        let reserve = if has_controls {
            RESERVED_SUBSCRIPTIONS
        } else {
            0
        };
        let is_cached = slots.len() < SUBSCRIPTIONS_MAX + reserve;
        let slot = Arc::new(Slot {
            state: Mutex::new(State {
                content: None,
                last_read: Instant::now(),
            }),
            changed: Condvar::new(),
        });
        let cache = Arc::clone(self);
        let own_slot = Arc::clone(&slot);
        workers::spawn("subscription", move || {
            let result = open().and_then(|source| cache.follow(&own_slot, source, is_cached));
            // Failures are not cached: the next read subscribes again.
            cache
                .slots
                .lock()
                .retain(|_, slot| !Arc::ptr_eq(slot, &own_slot));
            if let Err(failure) = result {
                own_slot.store(Err(failure));
            }
        })?;

        if is_cached {
            slots.insert(item.clone(), Arc::clone(&slot));
        }
        Ok(slot)
    }

    fn follow(&self, slot: &Arc<Slot>, mut source: Box<dyn Source>, is_cached: bool) -> Result<()> {
        while Arc::strong_count(slot) > 1
            && slot.state.lock().last_read.elapsed() < self.idle_timeout
        {
            if let Some(content) = source.next()? {
                slot.store(Ok(content));
                if !is_cached {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Slot {
    /// Returns the contents, waiting up to [`FIRST_SAMPLE_TIMEOUT`] if there are none yet.
    pub(crate) fn wait(&self) -> Result<Arc<str>> {
        let mut state = self.state.lock();
        self.changed
            .wait_while_for(&mut state, |s| s.content.is_none(), FIRST_SAMPLE_TIMEOUT);
        let Some(content) = state.content.clone() else {
            return Err(Failure::new(
                Errno::ENODATA,
                "no sample has arrived yet; check the name, the control files and \
                 `peermon status NODE`",
            ));
        };
        Ok(content?.text)
    }

    fn store(&self, content: Result<Content>) {
        self.state.lock().content = Some(content);
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields at most one sample.
    struct Once(Option<Arc<str>>);

    impl Source for Once {
        fn next(&mut self) -> Result<Option<Content>> {
            if self.0.is_none() {
                std::thread::sleep(crate::TICK);
            }
            Ok(self.0.take().map(|text| Content {
                text,
                time: Timestamp(1),
            }))
        }
    }

    fn fetch(cache: &Arc<Cache>, index: usize, source: Result<Once>) -> Result<Arc<str>> {
        let item = Item::Channel(index.to_string().into());
        cache
            .subscribe(&item, false, || Ok(Box::new(source?)))?
            .wait()
    }

    #[test]
    fn files_beyond_the_limit_are_cached_only_if_they_have_controls() {
        let cache = Cache::new(Duration::from_mins(1));
        for index in 0..SUBSCRIPTIONS_MAX + 10 {
            assert_eq!(
                &*fetch(&cache, index, Ok(Once(Some("x".into())))).unwrap(),
                "x"
            );
        }
        assert_eq!(cache.items().len(), SUBSCRIPTIONS_MAX);

        let controlled = Item::Channel("controlled".into());
        cache
            .subscribe(&controlled, true, || Ok(Box::new(Once(None))))
            .unwrap();
        assert!(cache.items().contains(&controlled));
    }

    #[test]
    fn failed_subscription_is_retried_and_silent_one_times_out() {
        let cache = Cache::new(Duration::from_mins(1));
        assert_eq!(
            fetch(&cache, 0, Err(Failure::invalid("no")))
                .unwrap_err()
                .message,
            "no"
        );
        assert!(
            fetch(&cache, 0, Ok(Once(None)))
                .unwrap_err()
                .message
                .contains("no sample")
        );
    }
}
