//! Options and helpers for claiming the selected nodes.

use crate::Failure;
use crate::output::Output;
use crate::selection::{no_eligible_nodes, warn_if_busy};
use peermon_api::{
    BestQuery, BestResponse, CancelClaim, ChooseRequest, ClaimTerms, Connection, ConnectionExt,
    Error,
};

/// Claim options for commands that claim by default.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct ClaimArgs {
    /// Reserve the nodes for this long while the job starts [default: 60s]
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60",
        value_parser = parse_claim_seconds,
        help_heading = "Claims"
    )]
    pub(crate) claim: Option<f64>,
    /// Do not reserve the nodes
    #[arg(long, conflicts_with = "claim", help_heading = "Claims")]
    pub(crate) no_claim: bool,
}

/// Parses a claim duration such as `90` or `5m` into seconds, and checks its range.
pub(crate) fn parse_claim_seconds(text: &str) -> Result<f64, String> {
    let seconds = crate::duration::parse_seconds(text)?;
    ClaimTerms {
        seconds: Some(seconds),
        ..ClaimTerms::default()
    }
    .duration()
    .map_err(|e| e.to_string())?;
    Ok(seconds)
}

/// Builds a request that selects nodes and claims the first `max_nodes` of them.
pub(crate) fn choose_request(
    query: BestQuery,
    seconds: Option<f64>,
    max_nodes: Option<usize>,
) -> ChooseRequest {
    ChooseRequest {
        query,
        claim: ClaimTerms {
            seconds,
            ..ClaimTerms::default()
        },
        max_nodes,
    }
}

impl ClaimArgs {
    /// Selects the best nodes and claims them.
    ///
    /// # Errors
    ///
    /// Fails if no node is eligible. A rejected claim is an error only if `--claim` was given;
    /// otherwise this prints a hint and continues without it.
    pub(crate) fn choose(
        &self,
        service: &dyn Connection,
        query: &BestQuery,
        output: &mut Output<'_>,
    ) -> Result<BestResponse, Failure> {
        let request = choose_request(query.clone(), self.claim, None);
        let response = self.try_claim(service, &request, output)?;
        if response.best.is_empty() {
            return Err(no_eligible_nodes(service, query)?);
        }

        warn_if_busy(query, &response.best, output)?;
        Ok(response)
    }

    /// Like [`ClaimArgs::choose`], but returns an empty selection if no node is eligible.
    pub(crate) fn try_claim(
        &self,
        service: &dyn Connection,
        request: &ChooseRequest,
        output: &mut Output<'_>,
    ) -> Result<BestResponse, Error> {
        let query = &request.query;
        match (!self.no_claim).then(|| service.call(request)) {
            Some(Err(e)) if self.claim.is_none() && is_claim_error(&e, query) => {
                let hint = format!("Continuing without a claim (silence with --no-claim): {e}");
                output.hint(&hint).ok();
                service.call(query)
            }
            Some(result) => result,
            None => service.call(query),
        }
    }
}

/// Returns whether the same selection could succeed without claims.
fn is_claim_error(e: &Error, query: &BestQuery) -> bool {
    match e {
        Error::Unauthorised(_) | Error::Forbidden(_) => true,
        // In a burst of jobs, those without claims would share GPUs.
        Error::TooMany(_) | Error::Conflict(_) => query.gpu_count() == 0,
        _ => false,
    }
}

/// Runs `action` and cancels the claims in `response` if it fails, because no job will use them.
pub(crate) fn release_on_error<T>(
    service: &dyn Connection,
    response: &BestResponse,
    action: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    action().inspect_err(|_| release(service, response.claims.iter().map(|c| c.number)))
}

/// Cancels claims. Errors are ignored because claims expire anyway.
pub(crate) fn release(service: &dyn Connection, numbers: impl IntoIterator<Item = u16>) {
    for number in numbers {
        drop(service.call(&CancelClaim { number }));
    }
}
