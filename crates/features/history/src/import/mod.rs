//! Receives the history of a Prometheus, and makes one page of this node's log for each period.

pub mod api;
mod xor;

use crate::config::Config;
use crate::recording::holdings::{Held, ImportedNames};
use crate::seconds;
use crate::store::worker::Worker;
use api::{
    FinishImport, FinishedImport, ImportBatch, ImportPeriod, ImportSeries, ImportSize, ImportState,
    ImportStateQuery, ImportTotals, MeasureImport, PERIOD_SECONDS_MAX, SERIES_SAMPLES_MAX,
};
use data_encoding::BASE64;
use parking_lot::Mutex;
use peermon_api::{Caller, Error};
use peermon_model::{LabelSet, SeriesKey, labels_bytes, names};
use peermon_page_log::ImportId;
use peermon_runtime::{Context, Reservation, blocking, now};
use peermon_storage::{self as storage, ImportSizer, ImportedPage, import_id};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// An incomplete period is dropped after this long without a batch.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// How far ahead of this node's clock a period may end, in seconds, as for remote write.
const LEAD_MAX: i64 = 600;

#[derive(Clone)]
struct Imports {
    cx: Context,
    worker: Worker,
    held: Held,
    retention: [Duration; 3],
    waiting: Arc<Mutex<Option<Waiting>>>,
}

/// The period that waits for its next batch, and the task that drops it after a while.
type Waiting = (Upload, AbortOnDropHandle<()>);

/// A period of which some series have arrived.
struct Upload {
    position: Position,
    page: ImportedPage,
    names: ImportedNames,
    samples: u64,
}

/// The place of a batch in an import.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Position {
    id: ImportId,
    period: ImportPeriod,
    offset: u64,
}

pub(crate) fn register(cx: &Context, config: &Config, worker: &Worker, held: &Held) {
    let imports = Imports {
        cx: cx.clone(),
        worker: worker.clone(),
        held: held.clone(),
        retention: config.retention,
        waiting: Arc::default(),
    };
    cx.router.call(&imports, Imports::state);
    cx.router.call(&imports, Imports::measure);
    cx.router.call(&imports, Imports::receive);
    cx.router.call(&imports, Imports::finish);
}

impl Imports {
    async fn state(self, _: Caller, query: ImportStateQuery) -> Result<ImportState, Error> {
        let id = import_id(&query.origin);
        let read = self
            .worker
            .run(move |store| Ok((store.imported(id), store.free_bytes(), store.size_limit())));
        let (imported, free_bytes, size_max) = read.await?;
        let period = |Range { start, end }| ImportPeriod {
            from: start,
            to: end,
        };
        Ok(ImportState {
            node: self.cx.host.name(),
            imported: imported.into_iter().map(period).collect(),
            size_max,
            free_bytes,
            retention: self.retention.map(|period| period.as_secs()),
        })
    }

    async fn measure(self, caller: Caller, request: MeasureImport) -> Result<ImportSize, Error> {
        let mut sizer = ImportSizer::new(&check_period(request.period)?);
        let memory = self.reserve(&caller, &request.series)?;
        blocking(move || {
            let _memory = memory;
            let samples = decode(request.series, |key, samples| sizer.add(key, samples))?;
            let bytes = sizer.finish();
            Ok(ImportSize { samples, bytes })
        })
        .await?
    }

    async fn receive(self, caller: Caller, batch: ImportBatch) -> Result<ImportTotals, Error> {
        let memory = self.reserve(&caller, &batch.series)?;
        let mut upload = self.upload_for(&batch).await?;
        let upload = blocking(move || {
            let _memory = memory;
            upload.add(batch.series).map(|()| upload)
        });
        let upload = upload.await??;

        if !batch.is_last {
            self.keep(upload);
            return Ok(ImportTotals::default());
        }
        // A page must be advertised even if the client has gone meanwhile.
        let commit = peermon_platform::spawn(self.commit(upload, caller));
        let failed = |error| Error::Unavailable(format!("the import failed: {error}"));
        commit.await.map_err(failed)?
    }

    async fn finish(self, _: Caller, _: FinishImport) -> Result<FinishedImport, Error> {
        let finish = self.worker.run(|store| {
            store.finish_import();
            Ok(())
        });
        finish.await?;
        self.worker.maintain().await?;
        self.cx.history_imports.send_replace(());
        let unconfirmed = self.held.wait_until_known().await;
        Ok(FinishedImport { unconfirmed })
    }

    fn reserve(&self, caller: &Caller, series: &[ImportSeries]) -> Result<Reservation, Error> {
        let bytes = |one: &ImportSeries| {
            labels_bytes(&one.labels) + one.chunks.iter().map(String::len).sum::<usize>()
        };
        let mut memory = self.cx.memory.for_request(&caller.principal);
        memory.grow(series.iter().map(bytes).sum())?;
        Ok(memory)
    }

    /// Starts a period, or continues the one that waits for this batch.
    async fn upload_for(&self, batch: &ImportBatch) -> Result<Upload, Error> {
        let seconds = check_period(batch.period)?;
        let position = Position {
            id: import_id(&batch.origin),
            period: batch.period,
            offset: batch.offset,
        };
        if position.offset > 0 {
            let mut waiting = self.waiting.lock();
            let found = waiting.take_if(|(upload, _)| upload.position == position);
            return found.map(|(upload, _)| upload).ok_or_else(|| {
                let message = "the node no longer waits for this batch, because it has restarted \
                               or another import is running";
                Error::Conflict(message.into())
            });
        }

        let start = self
            .worker
            .run(move |store| store.start_import(position.id, seconds));
        Ok(Upload {
            position,
            page: start.await?,
            names: ImportedNames::default(),
            samples: 0,
        })
    }

    fn keep(&self, upload: Upload) {
        let waiting = Arc::clone(&self.waiting);
        let expiry = self.cx.spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            if waiting.lock().take().is_some() {
                tracing::info!("dropped an incomplete period of an import");
            }
        });
        *self.waiting.lock() = Some((upload, AbortOnDropHandle::new(expiry)));
    }

    async fn commit(self, upload: Upload, caller: Caller) -> Result<ImportTotals, Error> {
        let Upload {
            position,
            page,
            names,
            samples,
        } = upload;
        // Samples expire only once they have rollups, so an import must not outrun those.
        self.worker.maintain().await?;
        let commit = self
            .worker
            .run(move |store| store.commit_import(page, seconds(now())));
        let bytes = commit.await?;
        self.held.add_imported(names).await;
        self.worker.start_maintenance().await?;

        let ImportPeriod { from, to } = position.period;
        let principal = caller.principal;
        tracing::info!(%principal, from, to, samples, bytes, "imported history");
        Ok(ImportTotals { samples, bytes })
    }
}

impl Upload {
    fn add(&mut self, series: Vec<ImportSeries>) -> Result<(), Error> {
        let end = crate::timestamp(self.position.period.to.into());
        self.position.offset += series.len() as u64;
        self.samples += decode(series, |key, samples| {
            let count = self.page.add(key, samples)?;
            if count > 0 {
                self.names.add(key, end);
            }
            Ok(count)
        })?;
        Ok(())
    }
}

fn check_period(period: ImportPeriod) -> Result<Range<u32>, Error> {
    if !(1..=PERIOD_SECONDS_MAX).contains(&period.seconds()) {
        let message = format!("a period must have 1 to {PERIOD_SECONDS_MAX} seconds");
        return Err(Error::BadRequest(message));
    }
    if i64::from(period.to) > seconds(now()) + LEAD_MAX {
        let message = "the period is in the future; check the clocks of Prometheus and this node";
        return Err(Error::BadRequest(message.into()));
    }
    Ok(period.from..period.to)
}

/// Passes each series to `add` with its samples in order, and returns the sum of the results.
fn decode(
    series: Vec<ImportSeries>,
    mut add: impl FnMut(&SeriesKey, &[(i64, f64)]) -> Result<usize, storage::Error>,
) -> Result<u64, Error> {
    let mut total = 0;
    let mut samples = Vec::new();
    for ImportSeries { labels, chunks } in series {
        let size = LabelSet::check(&labels);
        let key = SeriesKey::from_labels(labels);
        let invalid = |cause: &dyn std::fmt::Display| {
            Error::BadRequest(format!("cannot import {:.80}: {cause}", key.metric))
        };
        if !names::is_valid(&key.metric) || size.is_err() {
            return Err(invalid(
                &"a series has no name, or too long a name or labels",
            ));
        }

        samples.clear();
        for chunk in chunks {
            let chunk = BASE64.decode(chunk.as_bytes()).map_err(|e| invalid(&e))?;
            xor::decode(&chunk, &mut samples).map_err(|e| invalid(&e))?;
            if samples.len() > SERIES_SAMPLES_MAX {
                return Err(invalid(&"a series has too many samples for one period"));
            }
        }
        // Chunks overlap if Prometheus has accepted samples out of order.
        samples.sort_by_key(|(time, _)| *time);
        samples.dedup_by_key(|(time, _)| *time);

        total += add(&key, &samples).map_err(|error| match error {
            storage::Error::Import(_) => invalid(&error),
            _ => Error::Unavailable(format!(
                "cannot write history: {error}; check the free space on the node's disk"
            )),
        })? as u64;
    }
    Ok(total)
}
