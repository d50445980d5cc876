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
    /// The query needs single samples for a time of which only rollups remain.
    #[error(
        "{subject} needs single samples, and only rollups remain of part of this period; {}",
        period_advice(*since)
    )]
    NeedsSamples {
        /// The function or subquery.
        subject: String,
        /// The time after which there are samples, if that is known.
        since: Option<crate::Millis>,
    },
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

fn period_advice(since: Option<crate::Millis>) -> String {
    let next_minute = |time: crate::Millis| peermon_model::Timestamp::from_millis(time + 59_999);
    match since.and_then(|time| next_minute(time).to_utc()) {
        Some(utc) => format!("it works for the time since {}", utc.strftime("%F %R UTC")),
        None => {
            "it works for more recent times, at most as far back as history.retention.raw".into()
        }
    }
}

impl From<peermon_model::LabelsTooLarge> for Error {
    fn from(error: peermon_model::LabelsTooLarge) -> Error {
        Error::Limit(error.to_string())
    }
}
