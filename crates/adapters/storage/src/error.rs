use rusqlite::ErrorCode;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error reading or writing the store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// SQLite failed.
    #[error(transparent)]
    Database(#[from] rusqlite::Error),
    /// The directory is not accessible.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A row contains malformed JSON.
    #[error("malformed row: {0}")]
    Json(#[from] serde_json::Error),
    /// The labels of a series are malformed.
    #[error("malformed labels: {0}")]
    Labels(postcard::Error),
    /// A newer version of peermon wrote the file.
    #[error("the file has the newer schema version {0}; upgrade peermon or move the file away")]
    NewerSchema(u32),
    /// A query exceeded its limit.
    #[error(
        "the query matches more than {0} points; use a longer step, a shorter range or fewer series"
    )]
    TooManyPoints(usize),
}

impl Error {
    /// Returns whether the file is damaged and should be [recovered](crate::recover).
    pub fn is_corruption(&self) -> bool {
        match self {
            Error::Database(error) => matches!(
                error.sqlite_error_code(),
                Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
            ),
            Error::Json(_) | Error::Labels(_) => true,
            _ => false,
        }
    }
}
