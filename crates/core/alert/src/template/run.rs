//! The state of one expansion, and what the functions of templates have in common.

use super::TemplateError;
use crate::zone::Zone;
use gotmpl::Value;
use peermon_model::Timestamp;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The state of one expansion.
pub(super) struct Run {
    pub(super) dialect: &'static Dialect,
    /// Whether values are escaped as they are printed.
    pub(super) is_html: bool,
    pub(super) now: Timestamp,
    pub(super) zones: Arc<BTreeMap<String, Zone>>,
    work: AtomicUsize,
    memory: AtomicUsize,
    pub(super) failure: OnceLock<TemplateError>,
}

impl Run {
    pub(super) fn new(dialect: &'static Dialect) -> Run {
        Run {
            dialect,
            is_html: false,
            now: Timestamp(0),
            zones: Arc::default(),
            work: AtomicUsize::new(0),
            memory: AtomicUsize::new(0),
            failure: OnceLock::new(),
        }
    }

    /// Returns the error of the function that ended the expansion.
    pub(super) fn failure(&self) -> Option<TemplateError> {
        self.failure.get().cloned()
    }

    pub(super) fn spend(&self, work: usize) -> Result<(), TemplateError> {
        add(&self.work, work, self.dialect.work_max)
    }

    /// Counts memory for a new value. It is never returned, because a variable may keep the value.
    pub(super) fn allocate(&self, bytes: usize) -> Result<(), TemplateError> {
        add(&self.memory, bytes, self.dialect.memory_max)
    }
}

fn add(total: &AtomicUsize, amount: usize, max: usize) -> Result<(), TemplateError> {
    let before = total.fetch_add(amount.min(max), Ordering::Relaxed);
    if before.saturating_add(amount) > max {
        return Err(TemplateError::Limit);
    }
    Ok(())
}

/// A kind of template, with its functions and limits.
pub(super) struct Dialect {
    /// Declares its variables.
    pub(super) prelude: &'static str,
    pub(super) functions: &'static [(&'static str, Function)],
    /// Whether its values have methods, such as `.Alerts.Firing`.
    pub(super) has_methods: bool,
    pub(super) template_bytes_max: usize,
    pub(super) output_bytes_max: usize,
    /// The iterations of all loops together.
    pub(super) iterations_max: u64,
    /// The work of one expansion, counted in bytes handled.
    pub(super) work_max: usize,
    /// The size of all values that one expansion makes.
    pub(super) memory_max: usize,
}

/// A function, by the arguments that it takes.
#[derive(Clone, Copy)]
pub(super) enum Function {
    Number(fn(f64) -> String),
    Text(fn(&str) -> String),
    Any(fn(&Run, &[Value]) -> Outcome),
}

pub(super) type Outcome = Result<Value, TemplateError>;

pub(super) fn invalid(problem: impl Into<String>) -> TemplateError {
    TemplateError::Execution(problem.into())
}

pub(super) fn texts<const N: usize>(arguments: &[Value]) -> Result<[&str; N], TemplateError> {
    let texts: Option<Vec<&str>> = arguments.iter().map(Value::as_str).collect();
    texts
        .and_then(|texts| texts.try_into().ok())
        .ok_or_else(|| invalid(format!("needs {N} text argument(s)")))
}
