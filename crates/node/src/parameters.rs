//! Validates the repeatable parameters of queries.

use peermon_api::Error;
use peermon_expr::Expression;

/// Maximum repetitions of one query parameter. Typical queries have two or three.
pub const EXPRESSIONS_MAX: usize = 16;

/// Parses and compiles the expressions of a parameter. Errors are prefixed with its name.
///
/// # Errors
///
/// Fails if an expression is invalid or there are too many.
pub fn compile_all<T>(
    name: &str,
    values: &[String],
    compile: impl Fn(&Expression) -> Result<T, peermon_expr::Error>,
) -> Result<Vec<T>, Error> {
    check_count(name, values)?;
    values
        .iter()
        .map(|t| {
            t.parse::<Expression>()
                .and_then(|e| compile(&e))
                .map_err(|e| bad_parameter(name, &e))
        })
        .collect()
}

/// Checks how often a parameter is given.
///
/// # Errors
///
/// Fails if there are more than [`EXPRESSIONS_MAX`] values.
pub fn check_count(name: &str, values: &[String]) -> Result<(), Error> {
    if values.len() > EXPRESSIONS_MAX {
        return Err(Error::BadRequest(format!(
            "{name} is given {} times; the maximum is {EXPRESSIONS_MAX}",
            values.len()
        )));
    }
    Ok(())
}

pub(crate) fn bad_parameter(name: &str, reason: &dyn std::fmt::Display) -> Error {
    Error::BadRequest(format!("{name}: {reason}"))
}
