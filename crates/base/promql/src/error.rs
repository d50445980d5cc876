//! The reasons why a query fails.

/// An error parsing or evaluating a query. The message names the problem and the next step.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum Error {
    /// The text is not a valid query. The message has a position and a caret.
    #[error("{0}")]
    Syntax(peermon_expr::Error),
    /// The query needs native histograms or an experimental feature of Prometheus.
    #[error("{0}")]
    Unsupported(peermon_expr::Error),
    /// The times are invalid, or the type of the query does not suit them.
    #[error("{0}")]
    Range(String),
    /// The data does not suit the query, as when a join matches several series.
    #[error("{0}")]
    Evaluation(String),
    /// The query needs more memory or work than its [`Budget`](crate::Budget) has.
    #[error("{0}")]
    Limit(String),
    /// The query ran out of time, or its caller has gone.
    #[error("the query took too long; select fewer series, a shorter range or a longer step")]
    Timeout,
    /// The [`Storage`](crate::Storage) failed.
    #[error("{0}")]
    Storage(String),
}

impl From<peermon_model::LabelsTooLarge> for Error {
    fn from(error: peermon_model::LabelsTooLarge) -> Error {
        Error::Limit(error.to_string())
    }
}
