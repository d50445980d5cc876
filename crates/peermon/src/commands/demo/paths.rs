//! Gives the demo cluster a latency mesh.

use super::cluster::Member;
use crate::Failure;
use peermon_api::ConnectionExt;
use peermon_paths::api::{MeshSchedule, SetMeshSchedule};

pub(super) fn seed(member: &Member) -> Result<(), Failure> {
    Ok(member.client()?.call(&SetMeshSchedule {
        name: "demo".into(),
        schedule: Some(MeshSchedule {
            nodes: "all".into(),
            zones: false,
            interval_seconds: 10,
        }),
    })?)
}
