//! Regular expressions with the syntax and meaning that they have in Prometheus.

mod syntax;
#[cfg(test)]
mod tests;
mod tree;

use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::captures;
use regex_automata::{Input, Span};
use regex_syntax::hir::{Hir, Look};
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

/// The memory of a pattern and one search, besides its [allowance](Pattern::allowance). It is enough for `.{0,1000}` or
/// `\pL{30}`.
const MEMORY_BYTES_MAX: usize = 1 << 20;
/// A character of a list takes one state, of about 100 bytes.
const ALLOWANCE_PER_BYTE: usize = 128;
const ALLOWANCE_BYTES_MAX: usize = 7 << 20;
/// Parsing takes 16 bytes for each of these. It is enough for a list of 2,000 host names of 100 characters.
pub(crate) const TEXT_BYTES_MAX: usize = 256 << 10;
/// The part of that memory which does not depend on the pattern.
const BASE_BYTES: usize = 2 << 10;
/// A search has two sets of states and a stack, and two copies of each group's bounds in each state.
const SEARCH_BYTES_PER_STATE: usize = 32;
const SEARCH_BYTES_PER_BOUND: usize = 2 * size_of::<usize>();
/// A longer text is matched by a lazy DFA, whose time does not depend on the pattern, with a cache of this size.
const SHORT_TEXT_BYTES: usize = 48;
const DFA_CACHE_BYTES: usize = 32 << 10;
/// The number of patterns in [`RECENT`], and the memory of each.
const RECENT_MAX: usize = 32;
const RECENT_BYTES_MAX: usize = 16 << 10;

/// The last results of [`Pattern::matcher`], newest first. The queries of a dashboard repeat a few
/// patterns, and compiling one costs more than a small query.
static RECENT: Mutex<VecDeque<(String, Pattern)>> = Mutex::new(VecDeque::new());

/// A regular expression in the [syntax of RE2](https://github.com/google/re2/wiki/Syntax), as Go
/// implements it.
///
/// `\d`, `\s`, `\w` and `\b` are about ASCII, and `(?i)` folds the case of all of Unicode. A search
/// takes time in proportion to the length of the text times [`Pattern::steps`]. Clones share their
/// memory.
///
/// ```
/// use peermon_model::Pattern;
///
/// assert!(Pattern::matcher("(?i)zürich")?.is_match("ZÜRICH"));
/// let address = Pattern::anchored(r"(?P<host>.+):\d+")?;
/// assert_eq!(address.replace_all("db:5432", |found| found.expand("$host")), "db");
/// # Ok::<(), peermon_model::PatternError>(())
/// ```
#[derive(Clone)]
pub struct Pattern(Arc<Compiled>);

struct Compiled {
    machine: PikeVM,
    /// The number and name of each named group. Names can repeat.
    names: Vec<(usize, String)>,
    steps: usize,
    memory_bytes: usize,
    /// The memory of a search, which the next one reuses.
    cache: Mutex<Option<Cache>>,
    /// Made for the first long text. It is `None` if the pattern is too large for it.
    dfa: OnceLock<Option<Box<LazyDfa>>>,
}

/// Why a [`Pattern`] is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PatternError {
    /// The pattern is not in RE2's syntax.
    #[error("{problem}: `{text:.40}`")]
    Syntax {
        /// What is wrong.
        problem: &'static str,
        /// The pattern from the start of the mistake.
        text: String,
    },
    /// The pattern would take too much memory or time.
    #[error("it is too large; use fewer or smaller lists, repetitions, groups and Unicode classes")]
    TooLarge,
}

/// How much of a text a pattern must match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Part,
    /// As with Prometheus's `^(?s:...)$`, `.` then also matches a line break.
    Whole,
}

impl Pattern {
    /// Compiles a pattern that can match any part of a text.
    ///
    /// # Errors
    ///
    /// Fails if the syntax is invalid, or if the pattern has more than 2,000 [steps](Pattern::steps) or needs
    /// more memory than 1 MiB and its [allowance](Pattern::allowance).
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        Pattern::compile(text, Extent::Part, WhichCaptures::All)
    }

    /// Compiles a pattern that must match a whole text, and in which `.` matches a line break.
    ///
    /// # Errors
    ///
    /// The same as [`Pattern::new`].
    pub fn anchored(text: &str) -> Result<Pattern, PatternError> {
        Pattern::compile(text, Extent::Whole, WhichCaptures::All)
    }

    /// Like [`Pattern::anchored`], but saves memory by capturing only the whole match.
    ///
    /// # Errors
    ///
    /// The same as [`Pattern::new`].
    pub fn matcher(text: &str) -> Result<Pattern, PatternError> {
        let recent = || RECENT.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, pattern)) = recent().iter().find(|(known, _)| known == text) {
            return Ok(pattern.clone());
        }

        let pattern = Pattern::compile(text, Extent::Whole, WhichCaptures::Implicit)?;
        if pattern.memory_bytes() <= RECENT_BYTES_MAX {
            let mut recent = recent();
            recent.truncate(RECENT_MAX - 1);
            recent.push_front((text.into(), pattern.clone()));
        }
        Ok(pattern)
    }

    fn compile(text: &str, extent: Extent, groups: WhichCaptures) -> Result<Pattern, PatternError> {
        let keeps_order = matches!(groups, WhichCaptures::All);
        let parsed = syntax::parse(text, extent == Extent::Whole, keeps_order)?;
        let bytes_max = MEMORY_BYTES_MAX + Pattern::allowance(text.len());
        let hir = match extent {
            Extent::Part => parsed.hir,
            Extent::Whole => Hir::concat(vec![
                Hir::look(Look::Start),
                parsed.hir,
                Hir::look(Look::End),
            ]),
        };

        let config = thompson::Config::new()
            .nfa_size_limit(Some(bytes_max))
            .which_captures(groups);
        let nfa = thompson::Compiler::new()
            .configure(config)
            .build_from_hir(&hir)
            .map_err(|_| PatternError::TooLarge)?;

        let bounds = nfa.group_info().slot_len();
        let per_state = SEARCH_BYTES_PER_STATE + bounds * SEARCH_BYTES_PER_BOUND;
        let memory_bytes =
            BASE_BYTES + text.len() + nfa.memory_usage() + nfa.states().len() * per_state;
        if memory_bytes > bytes_max {
            return Err(PatternError::TooLarge);
        }
        Ok(Pattern(Arc::new(Compiled {
            machine: PikeVM::new_from_nfa(nfa).map_err(|_| PatternError::TooLarge)?,
            names: parsed.names,
            steps: parsed.steps,
            memory_bytes,
            cache: Mutex::new(None),
            dfa: OnceLock::new(),
        })))
    }

    /// Returns the memory that patterns with this much text may take beyond a fixed limit, up to 7 MiB.
    ///
    /// It gives room to a long list, but not to a short pattern that expands.
    pub fn allowance(text_bytes: usize) -> usize {
        text_bytes
            .saturating_mul(ALLOWANCE_PER_BYTE)
            .min(ALLOWANCE_BYTES_MAX)
    }

    /// Returns a pattern that matches exactly `text`.
    pub fn escape(text: &str) -> String {
        regex_syntax::escape(text)
    }

    /// Returns whether the pattern matches.
    pub fn is_match(&self, text: &str) -> bool {
        if text.len() > SHORT_TEXT_BYTES
            && let Some(dfa) = self
                .0
                .dfa
                .get_or_init(|| LazyDfa::new(self.0.machine.get_nfa()))
            && let Some(is_match) = dfa.is_match(text)
        {
            return is_match;
        }
        self.search(|machine, cache| machine.is_match(cache, text))
    }

    /// Returns the first match.
    pub fn captures<'a>(&'a self, text: &'a str) -> Option<Captures<'a>> {
        self.captures_from(text, 0)
    }

    /// Returns the matches that do not overlap. As in Go, an empty match directly after another one
    /// is left out. Each search can read the rest of the text.
    pub fn captures_iter<'a>(&'a self, text: &'a str) -> impl Iterator<Item = Captures<'a>> {
        std::iter::successors(self.captures(text), move |previous| {
            let end = previous.range().end;
            match self.captures_from(text, end)? {
                repeated if repeated.range().end == end => {
                    let skipped = text[end..].chars().next()?;
                    self.captures_from(text, end + skipped.len_utf8())
                }
                found => Some(found),
            }
        })
    }

    /// Returns `text` with the result of `replace` in the place of each match.
    pub fn replace_all(
        &self,
        text: &str,
        mut replace: impl FnMut(&Captures<'_>) -> String,
    ) -> String {
        let mut result = String::new();
        let mut end = 0;
        for found in self.captures_iter(text) {
            result += &text[end..found.range().start];
            result += &replace(&found);
            end = found.range().end;
        }
        result + &text[end..]
    }

    /// Returns the number of characters, classes, assertions and groups, with repetitions written out. Of the
    /// entries of a list that begin with different characters, only the longest counts.
    pub fn steps(&self) -> usize {
        self.0.steps
    }

    /// Returns the memory of the pattern and one search, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes
    }

    fn captures_from<'a>(&'a self, text: &'a str, start: usize) -> Option<Captures<'a>> {
        let mut groups = self.0.machine.create_captures();
        let input = Input::new(text).range(start..);
        self.search(|machine, cache| machine.search(cache, &input, &mut groups));
        Some(Captures {
            whole: groups.get_match()?.span(),
            groups,
            names: &self.0.names,
            text,
        })
    }

    fn search<T>(&self, run: impl FnOnce(&PikeVM, &mut Cache) -> T) -> T {
        let machine = &self.0.machine;
        match self.0.cache.try_lock() {
            Ok(mut cache) => run(machine, cache.get_or_insert_with(|| machine.create_cache())),
            // Another thread is searching, and can take long.
            Err(_) => run(machine, &mut machine.create_cache()),
        }
    }
}

/// Keeps an exporter's long labels from taking the time of the rules that match them.
struct LazyDfa {
    dfa: DFA,
    cache: Mutex<dfa::Cache>,
}

impl LazyDfa {
    fn new(nfa: &thompson::NFA) -> Option<Box<LazyDfa>> {
        // It gives up where it would be no faster, as it does in the regex crate.
        let config = DFA::config()
            .cache_capacity(DFA_CACHE_BYTES)
            .minimum_cache_clear_count(Some(3))
            .minimum_bytes_per_state(Some(10));
        let dfa = DFA::builder()
            .configure(config)
            .build_from_nfa(nfa.clone())
            .ok()?;
        let cache = Mutex::new(dfa.create_cache());
        Some(Box::new(LazyDfa { dfa, cache }))
    }

    /// Returns `None` if it has given up, or if another thread is using it.
    fn is_match(&self, text: &str) -> Option<bool> {
        let mut cache = self.cache.try_lock().ok()?;
        let found = self
            .dfa
            .try_search_fwd(&mut cache, &Input::new(text).earliest(true));
        Some(found.ok()?.is_some())
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pattern").finish_non_exhaustive()
    }
}

/// One match of a [`Pattern`], and its groups.
#[derive(Debug)]
pub struct Captures<'a> {
    text: &'a str,
    whole: Span,
    groups: captures::Captures,
    names: &'a [(usize, String)],
}

impl<'a> Captures<'a> {
    /// Returns the bytes of the text that matched.
    pub fn range(&self) -> Range<usize> {
        self.whole.range()
    }

    /// Returns the text that matched.
    pub fn as_str(&self) -> &'a str {
        &self.text[self.range()]
    }

    /// Returns the text of a group, if it took part in the match. Group 0 is the whole match.
    pub fn get(&self, number: usize) -> Option<&'a str> {
        if number >= self.groups.group_len() {
            return None;
        }
        self.text.get(self.groups.get_group(number)?.range())
    }

    /// Replaces `$1`, `$name` and `${name}` in `template` with the text of that group, and `$$` with
    /// `$`, like Go's `Regexp.Expand`. A name is as long as possible, and an unknown group is empty.
    pub fn expand(&self, template: &str) -> String {
        self.expand_until(template, usize::MAX)
    }

    /// Like [`Captures::expand`], for the name or value of a label. It stops expanding once the result
    /// is too long for any [`LabelSet`](crate::LabelSet).
    pub fn expand_label(&self, template: &str) -> String {
        self.expand_until(template, crate::LabelSet::BYTES_MAX)
    }

    fn expand_until(&self, template: &str, length: usize) -> String {
        let mut result = String::new();
        let mut rest = template;
        while result.len() <= length
            && let Some((before, after)) = rest.split_once('$')
        {
            result += before;
            if let Some((name, after)) = split_reference(after) {
                result += self.named(name).unwrap_or_default();
                rest = after;
            } else {
                result.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        result + rest
    }

    fn named(&self, name: &str) -> Option<&'a str> {
        match name.parse() {
            Ok(number) if name == "0" || !name.starts_with('0') => self.get(number),
            _ => {
                let mut groups = self.names.iter().filter(|(_, one)| one == name);
                groups.find_map(|(number, _)| self.get(*number))
            }
        }
    }
}

/// Splits the text after a `$` into the name of a group and what follows it.
fn split_reference(text: &str) -> Option<(&str, &str)> {
    let braced = text.strip_prefix('{');
    let text = braced.unwrap_or(text);
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    let (name, mut rest) = text.split_at(end.unwrap_or(text.len()));
    if braced.is_some() {
        rest = rest.strip_prefix('}')?;
    }
    (!name.is_empty()).then_some((name, rest))
}
