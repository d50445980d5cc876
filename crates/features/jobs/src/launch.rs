//! Makes and checks the records of `peermon run`.

use peermon_api::Error;
use peermon_job_report::{JobRequest, JobState, Launch};
use peermon_model::Timestamp;
use peermon_node::turns::Ticket;

/// Returns what identifies a job. Another user may copy its ID. The keys of one ID are adjacent.
pub(crate) fn key(launch: &Launch) -> String {
    key_of(&launch.id, &launch.user)
}

/// Returns the [`key`] of the job that has this ID and owner.
pub(crate) fn key_of(id: &str, user: &str) -> String {
    format!("{id} {user}")
}

/// Returns the record of a job that has waited until `time`.
pub(crate) fn to_launch(ticket: &Ticket, time: Timestamp) -> Launch {
    let request = ticket.request();
    Launch {
        id: ticket.id.clone(),
        name: ticket.name.clone(),
        user: ticket.user.clone(),
        state: JobState::Waiting,
        request: JobRequest {
            cpus: request.cpus as u32,
            memory: request.mem as u64,
            gpus: request.gpus as u32,
            gpu_share: ticket.query.gpu_share.unwrap_or(0.0) as u64,
        },
        submitted: ticket.submitted,
        start: ticket.submitted,
        end: time.max(ticket.submitted),
        node_count: ticket.query.n as u32,
        ..Launch::default()
    }
}

/// Checks the texts that a client has chosen.
pub(crate) fn check(launch: &Launch) -> Result<(), Error> {
    if launch.is_valid() {
        return Ok(());
    }
    Err(Error::BadRequest(
        "`id` must be `run-` and eight hexadecimal digits, and `name` at most 256 bytes".into(),
    ))
}
