//! Limits a remote command to its GPUs, and keeps them claimed while it runs.

use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_api::gpus::{AssignedGpu, ListGpus, visibility_variables};
use peermon_api::{
    BestNode, BestQuery, BestResponse, ClaimRequest, ClaimTerms, ClaimView, Connection,
    ConnectionExt, ListClaims,
};
use peermon_node::gpus::{pick, required};
use std::time::{Duration, Instant};

/// The time before a failed renewal is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Returns, for each selected node, the text to put before a shell command so that it sees only its
/// GPUs. The text is empty if `query` needs none, and works in POSIX shells, csh and fish.
///
/// # Errors
///
/// Fails if a node names no valid devices, because the command would then use any of them.
pub(crate) fn shell_prefixes(
    api: &dyn Connection,
    query: &BestQuery,
    response: &BestResponse,
) -> Result<Vec<String>, Failure> {
    let prefix = |(index, node): (usize, &BestNode)| -> Result<String, Failure> {
        if query.gpu_count() == 0 {
            return Ok(String::new());
        }
        let devices = match response.claims.get(index) {
            Some(claim) => claim.devices.clone(),
            None => unclaimed_devices(api, query, node)?,
        };
        shell_prefix(&node.name, &devices)
    };
    response.best.iter().enumerate().map(prefix).collect()
}

/// Returns the variables that limit a command to the `devices` of one node.
///
/// # Errors
///
/// The same as [`shell_prefixes`].
pub(crate) fn variables(
    node: &str,
    devices: &[AssignedGpu],
) -> Result<Vec<(&'static str, String)>, Failure> {
    let variables = visibility_variables(devices).filter(|all| !all.is_empty());
    variables.ok_or_else(|| {
        let node = sanitise(node);
        Failure::new(format!(
            "{node} named no usable GPUs; see `peermon gpus --nodes {node}`"
        ))
    })
}

/// Like [`shell_prefixes`], for the `devices` of one node.
pub(crate) fn shell_prefix(node: &str, devices: &[AssignedGpu]) -> Result<String, Failure> {
    // csh, which sets `$shell`, has no `export`.
    let set = |(name, value): &(&str, String)| {
        format!(r#"test -n "$shell" && setenv {name} {value} || export {name}={value}; "#)
    };
    Ok(variables(node, devices)?.iter().map(set).collect())
}

/// Returns GPUs that are free now. Without a claim, another job can get the same ones.
pub(crate) fn unclaimed_devices(
    api: &dyn Connection,
    query: &BestQuery,
    node: &BestNode,
) -> Result<Vec<AssignedGpu>, Failure> {
    let list = api.call(&ListGpus {
        nodes: Some(node.name.clone()),
    })?;
    Ok(pick(&list.gpus, &required(query)).unwrap_or_default())
}

/// A claim of a running command. It is renewed if it has GPUs, which a job may not use at once.
pub(crate) struct HeldClaim {
    claim: ClaimView,
    lifetime: Duration,
    expiry: Instant,
    renew_at: Option<Instant>,
}

impl HeldClaim {
    pub(crate) fn new(claim: &ClaimView) -> Self {
        let now = Instant::now();
        let left = Duration::from_secs_f64(claim.left_seconds.max(0.0));
        let lifetime = (claim.left_seconds + claim.age_seconds).round();
        HeldClaim {
            claim: claim.clone(),
            lifetime: Duration::from_secs_f64(lifetime.max(1.0)),
            expiry: now + left,
            renew_at: (claim.gpus > 0.0).then(|| now + left / 2),
        }
    }

    /// Renews the GPUs if that is due. By then the CPUs and memory show in the node's metrics.
    pub(crate) fn keep(&mut self, api: &dyn Connection, output: &mut Output<'_>) {
        let now = Instant::now();
        if self.renew_at.is_none_or(|at| now < at) {
            return;
        }
        let renewal = ClaimRequest {
            node: None,
            number: Some(self.claim.number),
            claim: ClaimTerms {
                gpus: Some(self.claim.gpus),
                seconds: Some(self.lifetime.as_secs_f64()),
                ..ClaimTerms::default()
            },
        };

        if self.is_listed(api) && api.call(&renewal).is_ok() {
            self.expiry = now + self.lifetime;
            self.renew_at = Some(now + self.lifetime / 2);
        } else if now < self.expiry {
            self.renew_at = Some(now + RETRY_PAUSE);
        } else {
            self.renew_at = None;
            let node = sanitise(&self.claim.node);
            let warning = format!(
                "warning: cannot renew the claim on the GPUs of {node}; see `peermon gpus --nodes \
                 {node}`"
            );
            output.hint(&warning).ok();
        }
    }

    /// Cancels the claim unless it has ended, as its number may have been reused.
    pub(crate) fn release(&mut self, api: &dyn Connection) {
        let now = Instant::now();
        if now < self.expiry && (self.claim.devices.is_empty() || self.is_listed(api)) {
            crate::claiming::release(api, [self.claim.number]);
        }
        self.expiry = now;
        self.renew_at = None;
    }

    /// Returns whether the claim still exists. A restarted daemon gives its number to another.
    fn is_listed(&self, api: &dyn Connection) -> bool {
        let ours = &self.claim;
        let is_same = |other: &ClaimView| {
            other.own
                && other.number == ours.number
                && other.node_id == ours.node_id
                && other.devices == ours.devices
        };
        api.call(&ListClaims {})
            .is_ok_and(|claims| claims.iter().any(is_same))
    }
}
