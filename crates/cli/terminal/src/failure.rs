use std::io;

/// The error type of all commands.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A message that states the problem and the next step.
    #[error("{0}")]
    Message(String),
    /// Standard output was closed, as in `peermon nodes | head -1`. The command exits with 0.
    #[error("standard output was closed")]
    OutputClosed,
}

impl Failure {
    /// Creates a failure with the given message.
    pub fn new(message: impl Into<String>) -> Self {
        Failure::Message(message.into())
    }
}

/// Converts errors on the standard streams. For other I/O, build a message that names the file.
impl From<io::Error> for Failure {
    fn from(e: io::Error) -> Self {
        match e.kind() {
            io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::Message(format!(
                "cannot write output: {e}; check the destination file or pipe"
            )),
        }
    }
}

impl From<peermon_api::Error> for Failure {
    fn from(e: peermon_api::Error) -> Self {
        Failure::Message(e.to_string())
    }
}
