use fuser::Errno;
use peermon_api::Error;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// An error number for the caller, and the reason for the `error` files.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) errno: Errno,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(errno: Errno, message: impl std::fmt::Display) -> Failure {
        Failure {
            errno,
            message: message.to_string(),
        }
    }

    pub(crate) fn invalid(message: impl std::fmt::Display) -> Failure {
        Failure::new(Errno::EINVAL, message)
    }

    pub(crate) fn closed() -> Failure {
        Failure::new(
            Errno::ECONNRESET,
            "the daemon ended the subscription; try again",
        )
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let errno = match error {
            Error::BadRequest(_) | Error::Ambiguous(_) => Errno::EINVAL,
            Error::Unauthorised(_) | Error::Forbidden(_) => Errno::EPERM,
            Error::NotFound(_) => Errno::ENOENT,
            Error::Conflict(_) => Errno::EEXIST,
            Error::TooMany(_) => Errno::EBUSY,
            Error::Unavailable(_) => Errno::EHOSTUNREACH,
        };
        Failure::new(errno, error)
    }
}
