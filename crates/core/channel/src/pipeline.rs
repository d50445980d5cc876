//! The per-series handlers: interval or window, range, condition, top-k and deadband.

use crate::HANDLER_BYTES_MAX;
use crate::plan::{Deadband, Handlers};
use crate::queue::Queue;
use crate::window::{Function, Window};
use peermon_expr::series::{Environment, Evaluator};
use peermon_model::{Instant, Point, Series, SeriesId, Timestamp};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Values kept for the percentiles of all series together. Larger windows are subsampled.
const PERCENTILE_VALUES_MAX: usize = 1 << 19;
/// The memory of a series in the maps of a source, which are about half full.
const STATE_BYTES: usize = 2 * size_of::<State>() + 64;
/// How early or late a sample may be and still count as on time, up to a tenth of the interval.
const JITTER_MAX: Duration = Duration::from_millis(100);

/// Where samples come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The latest samples when the subscription starts.
    Initial,
    /// The sample bus.
    Bus,
    /// A sampler that runs at the subscription's interval.
    Sampler,
}

/// What the last handlers need, and where they put samples.
pub(crate) struct Sink<'a> {
    pub(crate) environment: Environment<'a>,
    pub(crate) filter: Option<&'a Evaluator>,
    pub(crate) queue: &'a mut Queue,
}

#[derive(Debug)]
pub(crate) struct Pipeline {
    handlers: Handlers,
    states: BTreeMap<SeriesId, State>,
    /// The memory of `states`, without the values of percentiles.
    states_bytes: usize,
    /// The values that percentiles have received in this period.
    percentile_values: usize,
    series_max: usize,
    dropped: u64,
    period_ends: Instant,
    /// When the first held sample is overdue.
    release_at: Instant,
}

#[derive(Debug)]
struct State {
    output: Arc<Series>,
    memory_bytes: usize,
    window: Window,
    /// When the interval allows the next sample.
    due: Instant,
    /// The newest sample that arrived before `due`.
    held: Option<(Timestamp, f64)>,
    /// The sample that competes in the next ranking.
    candidate: Option<(Timestamp, f64)>,
    /// The last sample sent, unless it has been marked stale.
    sent: Option<(Timestamp, f64)>,
    /// Whether the state remains only to handle the last samples of a series that has ended.
    has_ended: bool,
}

impl Pipeline {
    pub(crate) fn new(handlers: Handlers, series_max: usize, now: Instant) -> Self {
        let period_ends = match (handlers.function, handlers.top) {
            (Some(_), _) => now + handlers.period,
            (None, Some(_)) => now,
            (None, None) => Instant::NEVER,
        };
        Pipeline {
            handlers,
            states: BTreeMap::new(),
            states_bytes: 0,
            percentile_values: 0,
            series_max,
            dropped: 0,
            period_ends,
            release_at: Instant::NEVER,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        // A vector can be twice as large as its contents.
        let values = 2 * self.percentile_values.min(PERCENTILE_VALUES_MAX);
        self.states_bytes + values * size_of::<f64>()
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.period_ends.min(self.release_at)
    }

    pub(crate) fn handle_point(
        &mut self,
        now: Instant,
        point: &Point,
        origin: Origin,
        sink: &mut Sink<'_>,
    ) {
        let (handlers, id, count) = (&self.handlers, point.series.id, self.states.len());
        if point.is_end() {
            return self.end(id, sink);
        }
        let is_full = count >= self.series_max || self.states_bytes >= HANDLER_BYTES_MAX;
        if is_full && !self.states.contains_key(&id) {
            self.dropped += 1;
            return;
        }
        let state = self.states.entry(id).or_insert_with(|| {
            let state = State::new(handlers, &point.series);
            self.states_bytes += state.memory_bytes;
            state
        });

        let age = match origin {
            Origin::Initial => sink.environment.now.since(point.time),
            Origin::Bus | Origin::Sampler => Duration::ZERO,
        };
        if let Some(function) = handlers.function {
            if age <= handlers.period {
                self.percentile_values += usize::from(matches!(function, Function::Percentile(_)));
                let values_max = PERCENTILE_VALUES_MAX / count.max(1);
                state
                    .window
                    .add(function, handlers.period, point, values_max);
            }
            return;
        }

        let sample = (point.time, point.value);
        if let Some(pace) = handlers.pace.filter(|_| origin != Origin::Sampler) {
            if now + jitter(pace) < state.due {
                state.held = Some(sample);
                self.release_at = self.release_at.min(state.due + jitter(pace));
                return;
            }
            state.advance(now.before(age), pace);
        }
        state.held = None;
        state.filter(handlers, sample, sink);
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant, sink: &mut Sink<'_>) {
        if let Some(pace) = self.handlers.pace.filter(|_| now >= self.release_at) {
            self.release_held(now, pace, sink);
        }
        if now < self.period_ends {
            return;
        }

        self.percentile_values = 0;
        let period = self.handlers.period;
        self.period_ends = (self.period_ends + period).max(now + period / 2);
        if let Some(function) = self.handlers.function {
            for state in self.states.values_mut() {
                if let Some(sample) = state.window.finish(function) {
                    state.filter(&self.handlers, sample, sink);
                }
            }
        }
        if let Some(top) = self.handlers.top {
            self.send_top(top, sink);
        }
    }

    /// Marks expired series as stale, once their last samples have been handled.
    pub(crate) fn retain(&mut self, exists: impl Fn(SeriesId) -> bool, sink: &mut Sink<'_>) {
        self.states.retain(|id, state| {
            let keep = state.has_pending_samples() || (!state.has_ended && exists(*id));
            if !keep {
                self.states_bytes -= state.memory_bytes;
                state.mark_stale(sink);
            }
            keep
        });
    }

    fn end(&mut self, id: SeriesId, sink: &mut Sink<'_>) {
        let Some(state) = self.states.get_mut(&id) else {
            return;
        };
        state.has_ended = true;
        if !state.has_pending_samples() {
            self.states_bytes -= state.memory_bytes;
            state.mark_stale(sink);
            self.states.remove(&id);
        }
    }

    fn release_held(&mut self, now: Instant, pace: Duration, sink: &mut Sink<'_>) {
        self.release_at = Instant::NEVER;
        for state in self.states.values_mut() {
            if let Some(sample) = state.held.take_if(|_| now >= state.due) {
                state.advance(now, pace);
                state.filter(&self.handlers, sample, sink);
            } else if state.held.is_some() {
                self.release_at = self.release_at.min(state.due + jitter(pace));
            }
        }
    }

    fn send_top(&mut self, top: usize, sink: &mut Sink<'_>) {
        let states = self.states.values_mut();
        let mut ranking: Vec<_> = states
            .filter_map(|state| Some((state.candidate?, state)))
            .collect();
        ranking
            .sort_by(|((_, a), _), ((_, b), _)| a.is_nan().cmp(&b.is_nan()).then(b.total_cmp(a)));

        for (rank, (sample, state)) in ranking.into_iter().enumerate() {
            if rank >= top {
                state.mark_stale(sink);
            } else if !state.has_sent(sample) {
                state.send(&self.handlers, sample, sink);
            }
        }
    }
}

impl State {
    fn new(handlers: &Handlers, input: &Arc<Series>) -> State {
        let output = match handlers.function {
            Some(function) => Arc::new(function.output(input)),
            None => Arc::clone(input),
        };
        let copy_bytes = handlers.function.map_or(0, |_| output.memory_bytes());
        State {
            output,
            memory_bytes: STATE_BYTES + copy_bytes,
            window: Window::default(),
            due: Instant::ZERO,
            held: None,
            candidate: None,
            sent: None,
            has_ended: false,
        }
    }

    fn has_pending_samples(&self) -> bool {
        self.held.is_some() || !self.window.is_empty()
    }

    fn has_sent(&self, (time, value): (Timestamp, f64)) -> bool {
        self.sent
            .is_some_and(|sent| sent.0 == time && sent.1.to_bits() == value.to_bits())
    }

    /// Schedules the next sample. Jitter does not accumulate, and a pause earns no burst.
    fn advance(&mut self, now: Instant, pace: Duration) {
        let is_on_time = now <= self.due + jitter(pace) * 2;
        self.due = if is_on_time {
            self.due + pace
        } else {
            now + pace
        };
    }

    fn filter(&mut self, handlers: &Handlers, sample: (Timestamp, f64), sink: &mut Sink<'_>) {
        let holds = |filter: &Evaluator| {
            filter.evaluate_for(&self.point(sample), sink.environment) == Some(1.0)
        };
        let is_in_range = (handlers.range.as_ref()).is_none_or(|range| range.contains(&sample.1));
        if !(is_in_range && sink.filter.is_none_or(holds)) {
            self.candidate = None;
            self.mark_stale(sink);
        } else if handlers.top.is_some() {
            self.candidate = Some(sample);
        } else {
            self.send(handlers, sample, sink);
        }
    }

    fn send(&mut self, handlers: &Handlers, sample: (Timestamp, f64), sink: &mut Sink<'_>) {
        if let Some((deadband, (_, last))) = handlers.deadband.zip(self.sent) {
            let threshold = match deadband {
                Deadband::Absolute(amount) => amount,
                Deadband::Relative(ratio) => ratio * last.abs(),
            };
            let is_small = last.is_finite() && (sample.1 - last).abs() <= threshold;
            if is_small || sample.1.to_bits() == last.to_bits() {
                return;
            }
        }
        self.sent = Some(sample);
        sink.queue.push(self.point(sample));
    }

    fn mark_stale(&mut self, sink: &mut Sink<'_>) {
        if let Some((time, _)) = self.sent.take() {
            sink.queue.push(Point::end(Arc::clone(&self.output), time));
        }
    }

    fn point(&self, (time, value): (Timestamp, f64)) -> Point {
        Point {
            series: Arc::clone(&self.output),
            time,
            value,
        }
    }
}

fn jitter(pace: Duration) -> Duration {
    (pace / 10).min(JITTER_MAX)
}
