//! The live series of a node, indexed by ID, name, alias and the time at which they may expire.

use super::SeriesSpec;
use super::quota::{Charge, Quotas, Share};
use crate::{Alias, Aliases, Position};
use indexmap::IndexMap;
use peermon_api::Error;
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use peermon_model::names::{INSTANCE, NAME_LABEL, PUSHED_BY};
use peermon_model::{IdHasher, Instant, Point, Selector, Series, SeriesId, SeriesKey, Timestamp};
use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasherDefault;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// How long listeners cannot use a name after its last series from another producer has ended, so
/// that they cannot stand in for a target that is down.
const CLAIM_RETENTION: Duration = Duration::from_hours(24);
/// Names that are remembered in that way.
const ENDED_CLAIMS_MAX: usize = 10_000;
/// What the first series of a metric counts for its [`Family`] and [`Claim`].
const FAMILY_BYTES: usize = 200;
/// The time between passes over all names and producers, which free unused memory.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(20);

type Help = Arc<Cow<'static, str>>;

#[derive(Debug)]
pub(super) struct Registry {
    /// Mostly in the order of registration, which is that in which a producer usually publishes them.
    entries: IndexMap<SeriesId, Entry, BuildHasherDefault<IdHasher>>,
    aliases: Aliases<SeriesId>,
    families: BTreeMap<String, Family>,
    /// When to check each series for expiry. Samples do not move these times, which keeps them cheap.
    /// The series of a scrape share one. A check is void if its series has ended or has another time.
    checks: BTreeMap<Instant, Vec<SeriesId>>,
    /// The checks that have become void since all of those were last removed.
    void_checks: usize,
    claims: HashMap<String, Claim>,
    pub(super) quotas: Quotas,
    /// Series that have ended, and whose consumers are yet to be told.
    ended: Vec<Arc<Series>>,
    next_id: u64,
    cleaned: Instant,
}

#[derive(Debug)]
struct Entry {
    series: Arc<Series>,
    help: Help,
    charge: Charge,
    ttl: Duration,
    updated: Instant,
    /// Its time in [`Registry::checks`].
    check: Instant,
    latest: Option<(Timestamp, f64)>,
    /// The microseconds between its last two samples, or 0.
    interval: i64,
}

/// The series that have one metric name.
#[derive(Debug)]
struct Family {
    series: BTreeSet<ByKey>,
    /// The help text of the newest series, which the next one is likely to share.
    help: Help,
}

/// A series that is compared and looked up by its key.
#[derive(Debug)]
struct ByKey(Arc<Series>);

/// A metric name that listeners may use only with a `pushed_by` label, which alert rules ignore.
#[derive(Debug)]
struct Claim {
    producer: Principal,
    series: usize,
    changed: Instant,
}

/// Whether a series keeps listeners from using its name, is subject to that, or neither.
#[derive(PartialEq)]
enum Standing {
    Claims,
    Yields,
    Neutral,
}

impl Registry {
    pub(super) fn new(ledger: &Ledger) -> Registry {
        Registry {
            entries: IndexMap::default(),
            aliases: Aliases::default(),
            families: BTreeMap::new(),
            checks: BTreeMap::new(),
            void_checks: 0,
            claims: HashMap::new(),
            quotas: Quotas::new(ledger),
            ended: Vec::new(),
            next_id: 0,
            cleaned: Instant::default(),
        }
    }

    /// Implements [`Bus::register`](super::Bus::register).
    pub(super) fn register(
        &mut self,
        share: &Share,
        series_max: usize,
        spec: SeriesSpec,
        now: Instant,
    ) -> Result<Arc<Series>, Error> {
        let producer = &share.producer;
        let standing = Standing::of(&spec.key, Some(producer));
        let existing = self.find(&spec.key).cloned();
        if let Some(existing) = &existing {
            let owner = existing.producer.as_ref().expect("a registered series");
            if owner.owner() == producer.owner() {
                self.renew(existing.id, spec.ttl, now);
                return Ok(Arc::clone(existing));
            }
            // Whoever came first, the host's series belong to the host.
            let is_displaced = (producer.is_built_in() && !owner.is_built_in())
                || (standing == Standing::Claims && matches!(owner, Principal::Listener(_)));
            if !is_displaced {
                return Err(Error::Conflict(format!(
                    "{} belongs to {}; choose another name or add a label",
                    spec.key,
                    owner.describe()
                )));
            }
        }
        if standing == Standing::Yields
            && let Some(claim) = self.claims.get(&spec.key.metric)
        {
            return Err(Error::Conflict(format!(
                "{} is a metric of {}; choose another name",
                spec.key.metric,
                claim.producer.describe()
            )));
        }

        let family = self.families.get(&spec.key.metric);
        let (help, help_bytes) = match family.filter(|family| *family.help == spec.help) {
            Some(family) => (Arc::clone(&family.help), 0),
            None => (Arc::new(spec.help.clone()), spec.help.len()),
        };
        let name_bytes = family.map_or(FAMILY_BYTES + spec.key.metric.len(), |_| 0);
        self.next_id += 1;
        let series = Arc::new(Series {
            id: SeriesId(self.next_id),
            key: spec.key,
            unit: spec.unit,
            kind: spec.kind,
            has_own_time: spec.has_own_time,
            producer: Some(producer.clone()),
        });
        let charge = Charge::new(&series, help_bytes + name_bytes, share.target, series_max);
        self.quotas.add(&series, charge, series_max, now)?;

        if let Some(displaced) = existing {
            self.end(displaced.id, now);
        }
        if standing == Standing::Claims {
            self.claim(producer, &series.key.metric, now);
        }
        self.insert(Entry {
            series: Arc::clone(&series),
            help,
            charge,
            ttl: spec.ttl,
            updated: now,
            check: now + spec.ttl,
            latest: None,
            interval: 0,
        });
        Ok(series)
    }

    /// Returns a series with a new ID and without an entry, unless a live one has its key.
    pub(super) fn unregistered(&mut self, series: Series) -> Option<Arc<Series>> {
        self.next_id += 1;
        let id = SeriesId(self.next_id);
        self.find(&series.key)
            .is_none()
            .then(|| Arc::new(Series { id, ..series }))
    }

    pub(super) fn set_alias(&mut self, id: SeriesId, alias: Alias) {
        if self.contains(id) {
            self.aliases.insert(alias, id);
        }
    }

    /// Implements [`Bus::recall`](super::Bus::recall).
    pub(super) fn recall(
        &mut self,
        alias: Alias,
        ttl: Duration,
        now: Instant,
    ) -> Option<(Arc<Series>, Option<Timestamp>)> {
        let id = self.aliases.get(alias)?;
        self.renew(id, ttl, now);
        let Entry { series, latest, .. } = &self.entries[&id];
        Some((Arc::clone(series), latest.map(|(time, _)| time)))
    }

    /// Records the latest sample of a series, looking for it first at `position`. Returns `false` if the series has ended.
    #[inline]
    pub(super) fn record(&mut self, point: &Point, position: &mut Position, now: Instant) -> bool {
        let Some(entry) = position.find(&mut self.entries, &point.series.id) else {
            return false;
        };
        entry.updated = now;
        entry.interval = entry
            .latest
            .map_or(0, |(time, _)| point.time.0.saturating_sub(time.0));
        entry.latest = Some((point.time, point.value));
        true
    }

    /// Removes a series. Returns it if consumers have seen a sample of it.
    pub(super) fn remove(&mut self, id: SeriesId, now: Instant) -> Option<Arc<Series>> {
        let entry = self.entries.swap_remove(&id)?;
        self.aliases.remove(id);
        let series = entry.series;
        self.count_void_check();
        self.quotas.remove(&series, entry.charge, now);

        let name = &series.key.metric;
        let family = self.families.get_mut(name).expect("an indexed series");
        family.series.remove(&series.key);
        if family.series.is_empty() {
            self.families.remove(name);
        }
        if Standing::of(&series.key, series.producer.as_ref()) == Standing::Claims
            && let Some(claim) = self.claims.get_mut(name)
        {
            claim.series -= 1;
            claim.changed = now;
        }
        entry.latest.map(|_| series)
    }

    /// Ends the series that have had no sample for their lifetime.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(due) = self.checks.first_entry().filter(|first| *first.key() < now) {
            let (check, ids) = due.remove_entry();
            for id in ids {
                let Some(entry) = self
                    .entries
                    .get_mut(&id)
                    .filter(|entry| entry.check == check)
                else {
                    continue;
                };
                entry.check = entry.updated + entry.ttl;
                if entry.check < now {
                    self.end(id, now);
                } else {
                    self.checks.entry(entry.check).or_default().push(id);
                }
            }
        }
        if now.since(self.cleaned) >= CLEANUP_INTERVAL {
            self.cleaned = now;
            self.forget_unused(now);
        }
    }

    /// Returns the series that expired or were displaced since the previous call.
    pub(super) fn take_ended(&mut self) -> Vec<Arc<Series>> {
        std::mem::take(&mut self.ended)
    }

    /// Returns the latest sample of each series that `keep` accepts, sorted by name and then key.
    pub(super) fn latest(&self, keep: impl Fn(&Series) -> bool) -> Vec<Point> {
        let series = self.families.values().flat_map(|family| &family.series);
        let kept = series.filter(|series| keep(&series.0));
        kept.filter_map(|series| self.point(series)).collect()
    }

    /// Like [`Registry::latest`], for at least the series whose names a selector can match.
    pub(super) fn candidates(&self, selectors: &[Selector]) -> Vec<Point> {
        let mut families = BTreeMap::new();
        let mut prefixes = BTreeSet::new();
        for selector in selectors {
            match selector.possible_values(NAME_LABEL) {
                Some(names) => {
                    families.extend(names.iter().filter_map(|n| self.families.get_key_value(n)));
                }
                None => prefixes.extend(selector.name_prefixes()),
            }
        }
        for prefix in prefixes {
            let from = (Bound::Included(prefix), Bound::Unbounded);
            let following = self.families.range::<str, _>(from);
            families.extend(following.take_while(|(name, _)| name.starts_with(prefix)));
        }

        // A family is sorted by instance.
        let instance = match selectors {
            [only] => only
                .required_value(INSTANCE)
                .filter(|name| !name.is_empty()),
            _ => None,
        };
        let first = SeriesKey::new(instance.unwrap_or_default(), "");
        let series = families.values().flat_map(|family| {
            let following = family.series.range::<SeriesKey, _>(&first..);
            following.take_while(|series| instance.is_none_or(|name| series.0.key.target == name))
        });
        series.filter_map(|series| self.point(series)).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.families.keys()
    }

    pub(super) fn for_each_interval(&self, mut visit: impl FnMut(&Series, Option<Duration>)) {
        for ByKey(series) in self.families.values().flat_map(|family| &family.series) {
            let micros = self.entries[&series.id].interval;
            visit(
                series,
                (micros > 0).then(|| Duration::from_micros(micros as u64)),
            );
        }
    }

    pub(super) fn contains(&self, id: SeriesId) -> bool {
        self.entries.contains_key(&id)
    }

    pub(super) fn latest_time(&self, id: SeriesId) -> Option<Timestamp> {
        self.entries.get(&id)?.latest.map(|(time, _)| time)
    }

    pub(super) fn time_left(&self, id: SeriesId, now: Instant) -> Option<Duration> {
        let entry = self.entries.get(&id)?;
        Some((entry.updated + entry.ttl).since(now))
    }

    pub(super) fn help(&self, id: SeriesId) -> Option<Cow<'static, str>> {
        Some(Cow::clone(&self.entries.get(&id)?.help))
    }

    fn find(&self, key: &SeriesKey) -> Option<&Arc<Series>> {
        Some(&self.families.get(&key.metric)?.series.get(key)?.0)
    }

    fn point(&self, ByKey(series): &ByKey) -> Option<Point> {
        let (time, value) = self.entries[&series.id].latest?;
        Some(Point {
            series: Arc::clone(series),
            time,
            value,
        })
    }

    fn insert(&mut self, entry: Entry) {
        let series = &entry.series;
        let family = self.families.entry(series.key.metric.clone());
        let family = family.or_insert_with(|| Family {
            series: BTreeSet::new(),
            help: Arc::clone(&entry.help),
        });
        family.series.insert(ByKey(Arc::clone(series)));
        family.help = Arc::clone(&entry.help);
        self.checks.entry(entry.check).or_default().push(series.id);
        self.entries.insert(series.id, entry);
    }

    /// Gives a series a new lifetime. Returns `false` if it has ended.
    pub(super) fn renew(&mut self, id: SeriesId, ttl: Duration, now: Instant) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else {
            return false;
        };
        entry.ttl = ttl;
        entry.updated = now;
        if now + ttl < entry.check {
            entry.check = now + ttl;
            self.checks.entry(entry.check).or_default().push(id);
            self.count_void_check();
        }
        true
    }

    /// Keeps the void checks fewer than the series.
    fn count_void_check(&mut self) {
        self.void_checks += 1;
        if self.void_checks > self.entries.len() {
            self.void_checks = 0;
            self.checks.retain(|check, ids| {
                ids.retain(|id| {
                    self.entries
                        .get(id)
                        .is_some_and(|entry| entry.check == *check)
                });
                ids.shrink_to_fit();
                !ids.is_empty()
            });
        }
    }

    fn end(&mut self, id: SeriesId, now: Instant) {
        let series = self.remove(id, now);
        self.ended.extend(series);
    }

    /// Counts a series that claims its name. The first one ends the listeners' series of that name.
    fn claim(&mut self, producer: &Principal, name: &str, now: Instant) {
        if let Some(claim) = self.claims.get_mut(name) {
            claim.series += 1;
            return;
        }
        let claim = Claim {
            producer: producer.clone(),
            series: 1,
            changed: now,
        };
        self.claims.insert(name.into(), claim);

        let named = self.families.get(name).into_iter().flat_map(|f| &f.series);
        let yielding: Vec<_> = named
            .filter(|ByKey(s)| Standing::of(&s.key, s.producer.as_ref()) == Standing::Yields)
            .map(|ByKey(series)| series.id)
            .collect();
        for id in yielding {
            self.end(id, now);
        }
    }

    fn forget_unused(&mut self, now: Instant) {
        let mut ended = 0;
        self.claims.retain(|_, claim| {
            ended += usize::from(claim.series == 0);
            let is_recent = now.since(claim.changed) < CLAIM_RETENTION;
            claim.series > 0 || (is_recent && ended <= ENDED_CLAIMS_MAX)
        });
        self.claims.shrink_to(2 * self.claims.len());
        self.entries.shrink_to(2 * self.entries.len());
        self.aliases.shrink();
        self.quotas.forget_unused(now);
    }
}

impl Standing {
    fn of(key: &SeriesKey, producer: Option<&Principal>) -> Standing {
        match producer {
            _ if key.labels.contains_key(PUSHED_BY) => Standing::Neutral,
            Some(Principal::Listener(_)) => Standing::Yields,
            _ => Standing::Claims,
        }
    }
}

impl Borrow<SeriesKey> for ByKey {
    fn borrow(&self) -> &SeriesKey {
        &self.0.key
    }
}

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}

impl Eq for ByKey {}
