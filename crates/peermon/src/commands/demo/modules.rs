//! Runs the example anomaly detector in the demo cluster.

use super::cluster::Member;
use crate::Failure;
use peermon_api::ConnectionExt;
use peermon_modules::api::DeployModule;

const ANOMALY: &[u8] = include_bytes!("../../../../../examples/modules/anomaly.wasm");

pub(super) fn seed(member: &Member) -> Result<(), Failure> {
    member
        .client()?
        .call(&DeployModule::new("anomaly", ANOMALY))?;
    Ok(())
}
