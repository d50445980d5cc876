//! Gathers what was recorded within one saturation, and just before it.

use crate::history::{History, Read, Series, Wanted};
use crate::saturation::{self, Saturation};
use crate::signals::Signals;
use crate::{MINUTE, STEP, Times, length};
use futures_util::future::{join, join_all};
use peermon_api::{Error, ProcessesResponse};

/// The process lists that are read within a saturation.
const LISTS_MAX: i64 = 5;
/// The seconds between stored process lists.
const LIST_INTERVAL: i64 = 15;
/// Memory is a level, so a list from this many seconds before a shortage still shows who has it.
const MEMORY_LEAD: i64 = 30;
/// The seconds before a rise that show the earlier usage.
const BEFORE_SECONDS: i64 = 45;

/// One period on one node.
pub(crate) struct Scene<'a> {
    pub(crate) history: &'a dyn History,
    pub(crate) node: &'a str,
    pub(crate) signals: &'a Signals,
    pub(crate) times: Times,
    /// The process lists from that period with their times, oldest first.
    pub(crate) lists: Vec<(i64, ProcessesResponse)>,
    /// A period just before the usage began to rise.
    pub(crate) before: Option<Times>,
    /// A process list from that period, with its time.
    pub(crate) list_before: Option<(i64, ProcessesResponse)>,
}

/// Series during a [`Scene`], and before it.
pub(crate) struct Details {
    pub(crate) during: Vec<Series>,
    pub(crate) before: Vec<Series>,
    pub(crate) step: i64,
}

impl<'a> Scene<'a> {
    /// Reads the part `times` of a saturation.
    pub(crate) async fn of_saturation(
        history: &'a dyn History,
        node: &'a str,
        signals: &'a Signals,
        saturation: &Saturation,
        times: Times,
    ) -> Scene<'a> {
        let baseline = saturation::baseline(signals, saturation);
        let before = baseline.map(|time| time - STEP - BEFORE_SECONDS..time - STEP);
        let earlier = async {
            let before = before.as_ref()?;
            let list = history.processes(node, before.end - STEP).await?;
            (before.start..=before.end + STEP)
                .contains(&list.0)
                .then_some(list)
        };

        let lead = match saturation.resource() {
            crate::api::Resource::Memory => MEMORY_LEAD,
            _ => STEP,
        };
        let (lists, list_before) = join(read_lists(history, node, &times, lead), earlier).await;
        Scene {
            history,
            node,
            signals,
            times,
            lists,
            before,
            list_before,
        }
    }

    /// Reads a period in which nothing need have been saturated.
    pub(crate) async fn of_period(
        history: &'a dyn History,
        node: &'a str,
        signals: &'a Signals,
        times: Times,
        lead: i64,
    ) -> Scene<'a> {
        Scene {
            history,
            node,
            signals,
            lists: read_lists(history, node, &times, lead).await,
            times,
            before: None,
            list_before: None,
        }
    }

    /// Reads series of this node.
    pub(crate) async fn details(&self, metrics: &[&'static str]) -> Result<Details, Error> {
        let wanted = metrics.iter().copied().map(Wanted::from).collect();
        self.details_of(Some(self.node), wanted).await
    }

    /// Reads series of `node`, or else of all nodes.
    pub(crate) async fn details_of(
        &self,
        node: Option<&str>,
        wanted: Vec<Wanted>,
    ) -> Result<Details, Error> {
        // A multiple of a minute can be read from rollups.
        let step = match length(&self.times) / 30 {
            ..MINUTE => STEP,
            seconds => seconds / MINUTE * MINUTE,
        };
        let read = async |times: Option<&Times>, step| {
            let Some(times) = times else {
                return Ok(Vec::new());
            };
            let read = Read {
                node: node.map(String::from),
                wanted: wanted.clone(),
                times: times.start..times.end + LIST_INTERVAL + 1,
                step,
            };
            self.history.series(read).await
        };
        let reads = join(
            read(Some(&self.times), step),
            read(self.before.as_ref(), STEP),
        );
        let (during, before) = reads.await;
        Ok(Details {
            during: during?,
            before: before?,
            step,
        })
    }
}

/// Reads lists that are spread over `times`. One from more than `lead` seconds before them, or after them, is not used.
async fn read_lists(
    history: &dyn History,
    node: &str,
    times: &Times,
    lead: i64,
) -> Vec<(i64, ProcessesResponse)> {
    let count = (length(times) / STEP).clamp(1, LISTS_MAX);
    let middles =
        (0..count).map(|index| times.start + length(times) * (2 * index + 1) / (2 * count));
    // The nearest list to a short period can be after it.
    let early =
        (length(times) < LIST_INTERVAL && lead > STEP).then(|| times.start - LIST_INTERVAL / 2);
    let reads = middles
        .chain(early)
        .map(|time| history.processes(node, time));
    let lists = join_all(Vec::from_iter(reads)).await.into_iter().flatten();

    let mut lists =
        Vec::from_iter(lists.filter(|list| (times.start - lead..=times.end + 1).contains(&list.0)));
    lists.sort_by_key(|list| list.0);
    lists.dedup_by_key(|list| list.0);
    lists
}
