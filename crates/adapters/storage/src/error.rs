pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error reading or writing the store. The store remains usable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory or a file is not accessible.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Another process has opened the store.
    #[error("another daemon is using the directory")]
    Locked,
    /// Another version of peermon wrote a file.
    #[error("a file has the unknown format {0}; upgrade peermon or move the directory away")]
    UnknownFormat(u8),
    /// A page on the disk has a wrong checksum. [`Store::maintain`](crate::Store::maintain) removes it.
    #[error("a page is damaged")]
    Damaged,
    /// A page has the right checksums, but cannot be decoded.
    #[error("a page is malformed")]
    Malformed,
    /// A page from another node was not stored.
    #[error("a page was refused, because {0}")]
    Refused(&'static str),
    /// A query exceeded its limit.
    #[error(
        "the query matches more than {0} points; use a longer step, a shorter range or fewer series"
    )]
    TooManyPoints(usize),
    /// Imported history was not stored.
    #[error(transparent)]
    Import(#[from] ImportError),
}

/// The reason why imported history was not stored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// A series did not follow the previous one in [`import_order`](crate::import_order).
    #[error("the series are out of order, or one is repeated")]
    Unordered,
    /// The log already has a part of the period.
    #[error("a part of the period has been imported meanwhile")]
    Repeated,
    /// The size limit would delete other data.
    #[error("the history has reached its size limit; raise history.size_max")]
    Full,
    /// The log has the history of this many other servers.
    #[error("a node can hold the history of {0} servers; import this one on another node")]
    TooManyServers(usize),
}

impl<P, F> From<postcard::DeserializerError<P, F>> for Error {
    fn from(_: postcard::DeserializerError<P, F>) -> Error {
        Error::Malformed
    }
}
