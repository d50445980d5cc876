//! The state that the stages share: [`evaluator`] for a node, and [`scope`] and [`task`] for one query.

pub(crate) mod catalogue_cache;
pub(crate) mod evaluator;
pub(crate) mod kept_steps;
pub(crate) mod probes;
pub(crate) mod scope;
pub(crate) mod shared;
pub(crate) mod silent;
pub(crate) mod task;
pub(crate) mod witness;
