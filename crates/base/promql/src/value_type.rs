//! PromQL's types.

/// The type of an expression.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueType {
    /// A number.
    Scalar,
    /// A string.
    String,
    /// An instant vector: one value for each series.
    Vector,
    /// A range vector: the samples of each series in a window.
    Matrix,
}
