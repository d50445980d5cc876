//! Small tools that both evaluation and delivery use.

pub mod fairness;
pub mod hash;
pub mod size;
