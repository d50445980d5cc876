//! Claims: short-lived reservations for jobs whose load is not yet visible in a node's metrics.

use crate::{BestQuery, BestResponse, Call, ClaimView, Error, Role, Route, find_node};
use peermon_model::{Resources, Snapshot, limits};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A claim on GPUs waits for the claimed nodes to assign them.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Lists all active claims in the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ListClaims {}

impl Call for ListClaims {
    type Response = Vec<ClaimView>;
    const ROUTE: Route = Route::query("claims");
}

/// Creates or renews a claim.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClaimRequest {
    /// Name or ID of the node to claim. Mutually exclusive with `number`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Number of the claim to renew. It must have been created through this daemon.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<u16>,
    /// Resources and duration. Defaults to one CPU for 60 seconds. A renewal without resources
    /// keeps the previous ones.
    pub claim: ClaimTerms,
}

impl Call for ClaimRequest {
    type Response = ClaimView;
    const ROUTE: Route = Route::control("claims", Role::User).timeout(TIMEOUT);
}

/// Cancels a claim that was created through this daemon.
///
/// Only the claim's owner or an admin may cancel it.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelClaim {
    /// The claim's number.
    pub number: u16,
}

impl Call for CancelClaim {
    type Response = ClaimView;
    const ROUTE: Route = Route::control("claims/cancel", Role::User).timeout(TIMEOUT);
}

/// The resources and duration of a claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClaimTerms {
    /// Number of CPUs, in multiples of 1/8. Defaults to 1 if neither memory nor GPUs are claimed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// Memory in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem: Option<f64>,
    /// Number of GPUs. The node must have that many free, and assigns them to the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpus: Option<f64>,
    /// Seconds until the claim expires, from 1 to 600. Defaults to 60.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds: Option<f64>,
}

// Upper bounds imposed by the wire format.
const CPUS_MAX: f64 = 8191.0;
const MEM_MAX: f64 = 4e15;
const GPUS_MAX: f64 = 65_535.0;

impl ClaimTerms {
    /// Default duration of a claim. After 60 s, the load average reflects 63% of a new job's load.
    pub const DEFAULT_SECONDS: f64 = 60.0;

    /// Returns the requested resources, or `None` if none are specified.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if a value is out of range or all values are zero.
    pub fn amounts(&self) -> Result<Option<Resources>, Error> {
        let fields = [
            ("cpus", self.cpus, CPUS_MAX),
            ("mem", self.mem, MEM_MAX),
            ("gpus", self.gpus, GPUS_MAX),
        ];
        for (name, amount, max) in fields {
            if let Some(a) = amount.filter(|a| !(0.0..=max).contains(a)) {
                return Err(Error::BadRequest(format!(
                    "claimed {name} must be between 0 and {max}, got {a}"
                )));
            }
        }

        if fields.iter().all(|g| g.1.is_none()) {
            return Ok(None);
        }

        let amount = |i: usize| fields[i].1.unwrap_or(0.0);
        let amounts = Resources {
            cpus: amount(0),
            mem: amount(1),
            gpus: amount(2),
        };
        if amounts.is_empty() {
            return Err(Error::BadRequest(
                "the claim is empty; set cpus, mem or gpus, or cancel it".into(),
            ));
        }
        Ok(Some(amounts))
    }

    /// Returns the duration of the claim.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadRequest`] if the duration is out of range.
    pub fn duration(&self) -> Result<Duration, Error> {
        let seconds = self.seconds.unwrap_or(Self::DEFAULT_SECONDS);
        if !(1.0..=limits::CLAIM_SECONDS_MAX as f64).contains(&seconds) {
            let max = limits::CLAIM_SECONDS_MAX;
            return Err(Error::BadRequest(format!(
                "a claim must last 1 to {max} seconds, got {seconds}; renew it to keep it longer"
            )));
        }
        Ok(Duration::from_secs_f64(seconds))
    }
}

/// Selects the best nodes for a job and claims them in one step.
///
/// A daemon handles these requests in sequence, so each one sees the claims of the previous ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ChooseRequest {
    /// Requirements and ranking criteria.
    pub query: BestQuery,
    /// The claim to place on each node. Resources default to those in `query`.
    pub claim: ClaimTerms,
    /// Maximum number of nodes to claim, starting with the best. Defaults to all selected nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_nodes: Option<usize>,
}

impl Call for ChooseRequest {
    type Response = BestResponse;
    const ROUTE: Route = Route::control("best", Role::User).timeout(TIMEOUT);
}

impl ChooseRequest {
    /// Returns the resources to claim on each node: those in `claim`, or else those in `query`.
    ///
    /// A query without CPUs counts as one CPU. A small memory-only claim would barely affect the
    /// ranking, so concurrent callers would all select the same node.
    ///
    /// # Errors
    ///
    /// See [`ClaimTerms::amounts`].
    pub fn amounts(&self) -> Result<Resources, Error> {
        let q = &self.query;
        let requested = Resources {
            // Clamp oversized requests. Placement will report that no node is large enough.
            cpus: q
                .cpus
                .filter(|n| *n > 0)
                .map_or(1.0, |n| f64::from(n).min(CPUS_MAX)),
            mem: q.mem.filter(|m| *m > 0.0).map_or(0.0, |m| m.min(MEM_MAX)),
            gpus: f64::from(q.gpu_count()).min(GPUS_MAX),
        };
        Ok(self.claim.amounts()?.unwrap_or(requested))
    }
}

impl ClaimRequest {
    /// Resolves the node for a new claim.
    ///
    /// # Errors
    ///
    /// Fails if `node` is missing, `number` is also set, or `node` does not match exactly one node.
    pub fn target(&self, snapshot: &Snapshot) -> Result<peermon_model::NodeId, Error> {
        match (&self.node, self.number) {
            (Some(node), None) => find_node(snapshot, node).map(|n| n.record.id),
            _ => Err(Error::BadRequest(
                "specify either a node to claim or the number of a claim to renew".into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_default_to_the_query_then_to_one_cpu() {
        let check = |query: BestQuery, claim: ClaimTerms, expected: (f64, f64, f64)| {
            let a = ChooseRequest {
                query,
                claim,
                ..ChooseRequest::default()
            }
            .amounts()
            .expect("amounts");
            assert_eq!((a.cpus, a.mem, a.gpus), expected);
        };

        let requested = BestQuery {
            cpus: Some(4),
            mem: Some(8e9),
            ..BestQuery::default()
        };
        check(BestQuery::default(), ClaimTerms::default(), (1.0, 0.0, 0.0));
        check(
            BestQuery {
                cpus: Some(0),
                ..BestQuery::default()
            },
            ClaimTerms::default(),
            (1.0, 0.0, 0.0),
        );
        check(requested.clone(), ClaimTerms::default(), (4.0, 8e9, 0.0));
        check(
            BestQuery {
                cpus: Some(4_000_000),
                ..BestQuery::default()
            },
            ClaimTerms::default(),
            (8191.0, 0.0, 0.0),
        );
        check(
            BestQuery {
                gpus: Some(1),
                ..BestQuery::default()
            },
            ClaimTerms::default(),
            (1.0, 0.0, 1.0),
        );
        check(
            requested,
            ClaimTerms {
                cpus: Some(0.5),
                ..ClaimTerms::default()
            },
            (0.5, 0.0, 0.0),
        );
    }

    #[test]
    fn invalid_terms_name_the_field() {
        let check = |terms: ClaimTerms, expected: &str| {
            let e = terms
                .amounts()
                .and(terms.duration().map(drop))
                .expect_err(expected)
                .to_string();
            assert!(e.contains(expected), "{e}");
        };

        let defaults = ClaimTerms::default();
        check(
            ClaimTerms {
                cpus: Some(-1.0),
                ..defaults
            },
            "claimed cpus must be between 0 and 8191, got -1",
        );
        check(
            ClaimTerms {
                mem: Some(f64::NAN),
                ..defaults
            },
            "claimed mem",
        );
        check(
            ClaimTerms {
                gpus: Some(1e9),
                ..defaults
            },
            "claimed gpus",
        );
        check(
            ClaimTerms {
                cpus: Some(0.0),
                mem: Some(0.0),
                ..defaults
            },
            "the claim is empty",
        );
        check(
            ClaimTerms {
                seconds: Some(0.5),
                ..defaults
            },
            "1 to 600 seconds, got 0.5",
        );
        check(
            ClaimTerms {
                seconds: Some(f64::INFINITY),
                ..defaults
            },
            "renew it",
        );
    }
}
