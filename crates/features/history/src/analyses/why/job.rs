//! Explains a job, for the jobs feature.

use super::reader::Reader;
use crate::reading::Queries;
use crate::reading::context::probes::QUICK_PROBE_TIMEOUT;
use peermon_api::history::HistorySource;
use peermon_api::{Caller, Error};
use peermon_model::NodeId;
use peermon_why::api::JobExplanation;
use peermon_why::job::{self, JobFacts};

pub(crate) async fn serve(
    queries: Queries,
    peer: NodeId,
    facts: JobFacts,
) -> Result<JobExplanation, Error> {
    if peer != queries.cx.host.id() {
        return Err(Error::BadRequest("only a node itself may ask this".into()));
    }
    let scope = queries
        .begin(&Caller::DAEMON, None, HistorySource::Auto)
        .await?;
    let reader = Reader::new(scope, QUICK_PROBE_TIMEOUT);
    let found = job::explain(&reader, &facts).await?;
    let (unanswered, gap) = reader.missing();
    Ok(JobExplanation {
        unanswered,
        gap,
        ..found
    })
}
