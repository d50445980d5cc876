//! How this node evaluates one series group, and how far the group's takeover has come.

use super::sharing::Overlap;
use crate::definition::compiled::series_group::SeriesGroup;
use crate::definition::compiled::{CompiledRule, QUERY_INTERVAL};
use crate::evaluation::buffer::Buffered;
use crate::evaluation::context::EvalContext;
use peermon_model::{Principal, Timestamp};
use std::collections::BTreeSet;
use std::time::Duration;

/// If a target takes longer than this to answer, its previous poller may have finished a scrape after the takeover had
/// read the windows.
const SLOW_POLL: Duration = Duration::from_secs(2);

/// The state of one series group of one rule on this node.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The number of the group's selected series on the bus.
    pub(super) series: usize,
    /// Since when the group has had no selected series on the bus.
    empty_since: Option<Timestamp>,
    /// The group's jobs that this node records.
    pub(super) jobs: BTreeSet<String>,
    pub(crate) producer: Option<Principal>,
    /// Whether the group has had a selected series from a producer other than the host or the daemon.
    pub(super) has_other_producer: bool,
    /// Whether another node can take the group over.
    pub(crate) can_move: bool,
    recorders: Recorders,
    source: Source,
    takeover: Takeover,
    /// Since when the group's queries have lacked inputs, so that its alerts and windows may be out of date.
    pub(super) incomplete_since: Option<Timestamp>,
    /// The time up to which queries have evaluated the group.
    pub(crate) evaluated: Timestamp,
    /// The tick that was due when this node last asked for a query of the group. It keeps the scheduled query from
    /// running twice for one tick.
    pub(super) asked: Option<Timestamp>,
    /// Whether the result of the rule's query in progress applies to the group.
    pub(super) is_in_query: bool,
    pub(super) news: News,
}

/// Which nodes record series of a group that the rule may select.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Recorders {
    ThisNode,
    Others,
    /// This node, unless a peer that has yet to list its jobs records some too.
    #[default]
    ProbablyThisNode,
    /// Other nodes, unless a peer that has yet to list its jobs has stopped recording them.
    ProbablyOthers,
}

/// Where the samples of a group's evaluations come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    /// The rule's buffer of samples from this node's bus.
    #[default]
    Buffer,
    /// Queries, because other nodes record some of the series, or the buffer does not give the same result yet.
    Queries,
    /// Queries, because the windows do not fit in the buffer.
    Store,
}

/// How far this node has come in reading a group's past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Takeover {
    #[default]
    Done,
    /// The first query is due or in progress.
    Waiting { since: Timestamp },
    /// A query lacked data. The group is evaluated with what there is, and the query is repeated at `retry_at`.
    Partial {
        since: Timestamp,
        retry_at: Timestamp,
    },
}

/// What has happened to a group since the last [`Progress::review`].
#[derive(Debug, Default)]
pub(super) struct News {
    /// Whether the group needs a takeover, for example because this node has begun to record one of its jobs.
    pub(super) is_new: bool,
    /// Whether a job of the group has moved to another node.
    pub(super) has_left: bool,
    /// When the first poll of a job that has moved here began, if that poll has ended.
    pub(super) first_poll: Option<Timestamp>,
}

/// Whether a query could read all the data that it needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Completeness {
    Complete,
    Partial,
    Failed,
}

impl Progress {
    pub(crate) fn is_in_query(&self) -> bool {
        self.is_in_query
    }

    /// Returns whether the group is evaluated by queries instead of this node's own samples.
    pub(crate) fn by_query(&self) -> bool {
        self.source != Source::Buffer
    }

    /// Returns whether the group's windows are read from the store, because they do not fit in the buffer.
    pub(crate) fn is_from_store(&self) -> bool {
        self.source == Source::Store
    }

    /// Returns whether another node records series of this group that the rule may select, as far as this node knows.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(
            self.recorders,
            Recorders::Others | Recorders::ProbablyOthers
        )
    }

    fn knows_recorders(&self) -> bool {
        matches!(self.recorders, Recorders::ThisNode | Recorders::Others)
    }

    /// Returns when the takeover began, if the series group can move and its takeover is unfinished.
    pub(crate) fn taken(&self) -> Option<Timestamp> {
        self.taking_since().filter(|_| self.can_move)
    }

    /// Returns whether the takeover has yet to read the series group's history completely.
    pub(crate) fn is_taking(&self) -> bool {
        self.takeover != Takeover::Done
    }

    /// Returns when the takeover began, if it has yet to read the series group's history completely.
    pub(crate) fn taking_since(&self) -> Option<Timestamp> {
        match self.takeover {
            Takeover::Done => None,
            Takeover::Waiting { since } | Takeover::Partial { since, .. } => Some(since),
        }
    }

    /// Returns whether the series group is waiting for the first query of its takeover to start or finish.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.takeover, Takeover::Waiting { .. })
    }

    pub(crate) fn has_series(&self) -> bool {
        self.series > 0
    }

    /// Returns whether the query in progress should fill the buffer with the series group's past samples.
    pub(crate) fn needs_windows(&self) -> bool {
        self.is_in_query && self.can_be_buffered()
    }

    /// Returns whether a replay could correct the group: other nodes may have recorded its series, and this node keeps
    /// timers or windows that follow from their past.
    pub(super) fn depends_on_past(&self, rule: &CompiledRule) -> bool {
        let has_windows = !rule.window().is_zero() && self.can_be_buffered();
        self.can_move && (rule.memory().is_some() || has_windows)
    }

    /// Returns whether the result of the query in progress decides the group's alerts. It does not if the group is about
    /// to be replayed, because it could confirm an alert that the replay would replace.
    pub(crate) fn awaits_result(&self) -> bool {
        self.is_in_query && self.by_query() && !self.news.is_new
    }

    fn can_be_buffered(&self) -> bool {
        !self.is_shared() && !self.is_from_store()
    }

    /// Returns whether the series group has no series on the bus and needs no query. An idle group can still have
    /// buffered samples and alerts.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_series() && !self.by_query() && !self.is_taking()
    }

    pub(super) fn is_takeover_due(&self, now: Timestamp) -> bool {
        let is_due = match self.takeover {
            Takeover::Done => false,
            Takeover::Waiting { .. } => true,
            Takeover::Partial { since, retry_at } => !(since..retry_at).contains(&now),
        };
        is_due && (self.has_series() || self.knows_recorders())
    }

    /// Returns whether the scheduled query for `tick` has yet to be asked for.
    pub(super) fn is_query_due(&self, tick: Timestamp) -> bool {
        let is_new_tick = match self.asked {
            Some(asked) => asked != tick,
            None => self.knows_recorders(),
        };
        self.by_query() && !self.is_waiting() && is_new_tick
    }

    /// Takes the group's [`News`], and decides whether it needs a takeover and where its samples come from. `overlap` says
    /// whether another node also records series of the group, and `buffered` which series the rule keeps in memory.
    /// `is_own` means that the group is about this node and cannot move, so no other node can have evaluated it.
    pub(super) fn review(
        &mut self,
        eval: &EvalContext<'_>,
        overlap: Overlap,
        buffered: Buffered,
        is_own: bool,
    ) {
        let now = eval.snapshot.wall.whole_millis();
        let news = std::mem::take(&mut self.news);
        let is_slow = |began| now.since(began) > SLOW_POLL;
        let may_lack_scrape = news.first_poll.is_some_and(is_slow) && !eval.rule.window().is_zero();
        let has_become_exclusive = self.is_shared() && overlap == Overlap::Exclusive;
        let is_new = news.is_new || may_lack_scrape || has_become_exclusive;
        if is_new && !is_own {
            self.takeover = Takeover::Waiting { since: now };
            self.is_in_query = false;
        }

        self.recorders = match overlap {
            Overlap::Exclusive => Recorders::ThisNode,
            Overlap::Shared => Recorders::Others,
            Overlap::Unknown if self.is_shared() => Recorders::ProbablyOthers,
            Overlap::Unknown => Recorders::ProbablyThisNode,
        };
        let wall = eval.snapshot.wall;
        self.empty_since = (!self.has_series()).then(|| self.empty_since.unwrap_or(wall));

        let was_by_query = self.by_query();
        self.source = self.choose_source(eval, buffered, is_own, was_by_query || is_new);
        if self.by_query() && !was_by_query {
            self.evaluated = now;
            self.asked = None;
        }
    }

    /// `is_unchecked` says that no query has shown yet that the buffer gives the right result.
    fn choose_source(
        &self,
        eval: &EvalContext<'_>,
        buffered: Buffered,
        is_own: bool,
        is_unchecked: bool,
    ) -> Source {
        let is_buffered = match buffered {
            Buffered::All => true,
            Buffered::BuiltIn => is_own && !self.has_other_producer,
            Buffered::Nothing => false,
        };
        let needs_no_check = match is_own {
            true => self.knows_recorders() && self.asked.is_none(),
            false => eval.rule.is_threshold() && self.has_series(),
        };
        if !is_buffered && self.may_have_samples(eval.rule, eval.snapshot.wall) {
            Source::Store
        } else if self.is_shared() || (is_unchecked && !needs_no_check) {
            Source::Queries
        } else {
            Source::Buffer
        }
    }

    /// Switches to the buffer after a query, if nothing else needs queries. `is_settled` says that the buffer gives a
    /// result that is at least as good as the query's.
    pub(super) fn choose_source_after_query(
        &mut self,
        rule: &CompiledRule,
        now: Timestamp,
        is_settled: bool,
    ) {
        self.source = match self.source {
            Source::Buffer => Source::Buffer,
            Source::Store if self.may_have_samples(rule, now) => Source::Store,
            _ if is_settled && self.recorders == Recorders::ThisNode => Source::Buffer,
            _ => Source::Queries,
        };
    }

    /// Ends the takeover of `group` after its query, or schedules a retry if the query lacked data that is still recent
    /// enough to matter.
    pub(super) fn finish_takeover(
        &mut self,
        rule: &CompiledRule,
        group: &SeriesGroup,
        now: Timestamp,
        completeness: Completeness,
    ) {
        let Some(since) = self.taking_since() else {
            return;
        };
        let useful_for = rule
            .memory()
            .unwrap_or_default()
            .saturating_add(rule.window() + 2 * rule.interval());
        if completeness == Completeness::Complete || now.since(since) >= useful_for {
            self.takeover = Takeover::Done;
            return;
        }
        tracing::debug!(
            rule = rule.name(),
            ?group,
            ?completeness,
            "a takeover lacks data, and will be repeated"
        );
        // Back off exponentially: wait for as long as the takeover has lasted so far.
        let retry_at = now + now.since(since).max(QUERY_INTERVAL);
        self.takeover = Takeover::Partial { since, retry_at };
    }

    /// Returns whether the series group was on the bus recently enough to have samples in the rule's window.
    fn may_have_samples(&self, rule: &CompiledRule, now: Timestamp) -> bool {
        self.empty_since
            .is_none_or(|time| now.since(time) <= rule.window())
    }
}
