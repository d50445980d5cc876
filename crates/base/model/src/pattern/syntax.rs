//! Translates RE2's syntax into the intermediate form of `regex-syntax`.
//!
//! That crate's own syntax refuses `\Q`, `\_`, octal escapes, literal braces and `[\w-.]`. It gives
//! another meaning to `\w`, `\d`, `\s`, `\b` and `\<`, and to `[`, `&&`, `--` and `~~` in a class.

use super::tree::{Builder, Item, Tree};
use super::{PatternError, TEXT_BYTES_MAX};
use regex_syntax::hir::{
    Capture, Class, ClassUnicode, ClassUnicodeRange, Dot, Hir, HirKind, Look, Repetition,
};

/// This bounds the work of a search for each byte of its text.
const STEPS_MAX: usize = 2_000;
/// The parser and the compiler recurse for each group.
const DEPTH_MAX: usize = 50;
/// The ranges of all classes, which bounds the work of parsing. `\pL` has about 700.
const RANGES_MAX: usize = 20_000;
/// RE2's limit on the numbers in `{1,2}`.
const COUNT_MAX: u32 = 1_000;
/// These contain all characters that have another case. Folding visits each character of a class,
/// so it is given only these.
pub(super) const CASED: [(char, char); 6] = [
    ('A', '\u{2dff}'),
    ('\u{a640}', '\u{abff}'),
    ('\u{fb00}', '\u{ff5f}'),
    ('\u{10400}', '\u{118ff}'),
    ('\u{16e40}', '\u{16eff}'),
    ('\u{1e900}', '\u{1e95f}'),
];

pub(super) struct Parsed {
    pub(super) hir: Hir,
    /// The number and name of each named group.
    pub(super) names: Vec<(usize, String)>,
    pub(super) steps: usize,
}

/// Parses a pattern. Unless it `keeps_order`, the result only tells whether a whole text matches.
pub(super) fn parse(
    text: &str,
    dot_matches_newline: bool,
    keeps_order: bool,
) -> Result<Parsed, PatternError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(PatternError::TooLarge);
    }
    let mut parser = Parser {
        rest: text,
        flags: Flags {
            dot_matches_newline,
            ..Flags::default()
        },
        groups: 0,
        names: Vec::new(),
        ranges: 0,
        builder: Builder::new(keeps_order),
        lists: 0,
    };
    let Tree { hir, steps } = parser.alternatives(0)?;
    if !parser.rest.is_empty() {
        return Err(mistake("unopened parenthesis", parser.rest));
    }

    if steps > STEPS_MAX {
        return Err(PatternError::TooLarge);
    }
    Ok(Parsed {
        hir,
        names: parser.names,
        steps,
    })
}

/// The flags `i`, `m`, `s` and `U`.
#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_newline: bool,
    is_lazy: bool,
}

struct Parser<'a> {
    rest: &'a str,
    flags: Flags,
    /// The capturing groups so far.
    groups: u32,
    names: Vec<(usize, String)>,
    /// The ranges of all classes so far.
    ranges: usize,
    builder: Builder,
    /// The alternatives that were made tries so far.
    lists: usize,
}

impl Parser<'_> {
    /// Consumes everything up to the end of the group.
    fn alternatives(&mut self, depth: usize) -> Result<Tree, PatternError> {
        if depth > DEPTH_MAX {
            return Err(PatternError::TooLarge);
        }
        let lists = self.lists;
        let mut alternatives = vec![self.sequence(depth)?];
        while self.eat("|") {
            self.builder.count()?;
            alternatives.push(self.sequence(depth)?);
        }

        // A trie within a trie would multiply the depth of the tree.
        let rows = Vec::from_iter(alternatives.iter().map(Vec::as_slice));
        if self.lists > lists || !Builder::is_list(rows.len()) {
            return self.builder.alternatives(&rows);
        }
        self.lists += 1;
        self.builder.list(rows, 0)
    }

    fn sequence(&mut self, depth: usize) -> Result<Vec<Item>, PatternError> {
        let mut items = Vec::new();
        let mut follows_repetition = false;
        while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
            let start = self.rest;
            let Some((min, max)) = self.repetition()? else {
                let count = items.len();
                self.item(depth, &mut items)?;
                // An empty `\Q\E` must not allow repetitions to nest without limit.
                follows_repetition &= items.len() == count;
                continue;
            };
            if std::mem::replace(&mut follows_repetition, true) {
                return Err(mistake("repetition of a repetition", start));
            }
            let repeated = items.pop();
            let repeated = repeated.ok_or_else(|| mistake("nothing to repeat", start))?;
            let Tree { hir, steps } = self.builder.sequence(&[repeated])?;
            let hir = Hir::repetition(Repetition {
                min,
                max,
                greedy: self.eat("?") == self.flags.is_lazy,
                sub: Box::new(hir),
            });
            let steps = steps.saturating_mul(max.unwrap_or(min).max(1) as usize);
            items.push(self.builder.item(hir, steps)?);
        }
        Ok(items)
    }

    /// Consumes an operator such as `+` or `{1,2}`, and returns its bounds. Any other brace is a
    /// literal.
    fn repetition(&mut self) -> Result<Option<(u32, Option<u32>)>, PatternError> {
        for (symbol, bounds) in [("*", (0, None)), ("+", (1, None)), ("?", (0, Some(1)))] {
            if self.eat(symbol) {
                return Ok(Some(bounds));
            }
        }
        let Some((min, max, rest)) = split_counts(self.rest) else {
            return Ok(None);
        };
        if !(min..=COUNT_MAX).contains(&max.unwrap_or(min)) {
            return Err(mistake("counts must ascend, up to 1000", self.rest));
        }
        self.rest = rest;
        Ok(Some((min, max)))
    }

    /// Consumes anything but an operator. Flags add nothing to `items`, and `\Q` adds each character.
    fn item(&mut self, depth: usize, items: &mut Vec<Item>) -> Result<(), PatternError> {
        if self.eat(r"\Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            items.extend(quoted.chars().map(|c| self.literal(c)));
        } else if self.rest.starts_with('(') {
            items.extend(self.group(depth)?);
        } else if self.rest.starts_with('[') {
            let class = Class::Unicode(self.bracket_class()?);
            items.push(self.builder.item(Hir::class(class), 1)?);
        } else if self.eat(".") {
            items.push(Item::Dot(match self.flags.dot_matches_newline {
                true => Dot::AnyChar,
                false => Dot::AnyCharExceptLF,
            }));
        } else if let Some(look) = self.assertion() {
            items.push(self.builder.item(Hir::look(look), 1)?);
        } else if let Some(class) = self.escaped_class()? {
            items.push(self.builder.item(Hir::class(Class::Unicode(class)), 1)?);
        } else {
            let c = self.character()?;
            items.push(self.literal(c));
        }
        Ok(())
    }

    fn assertion(&mut self) -> Option<Look> {
        let (start, end) = match self.flags.is_multiline {
            true => (Look::StartLF, Look::EndLF),
            false => (Look::Start, Look::End),
        };
        let assertions = [
            ("^", start),
            ("$", end),
            (r"\A", Look::Start),
            (r"\z", Look::End),
            (r"\b", Look::WordAscii),
            (r"\B", Look::WordAsciiNegate),
        ];
        let (_, look) = assertions.into_iter().find(|(text, _)| self.eat(text))?;
        Some(look)
    }

    /// Consumes a group. Returns `None` for `(?i)`, which sets flags for the rest of the outer group.
    fn group(&mut self, depth: usize) -> Result<Option<Item>, PatternError> {
        let start = self.rest;
        let outer_flags = self.flags;
        let mut number = None;
        if self.eat("(?P<") || self.eat("(?<") {
            let named = self.rest.split_once('>').filter(|(name, _)| is_name(name));
            let (name, rest) = named.ok_or_else(|| mistake(UNKNOWN_GROUP, start))?;
            self.rest = rest;
            self.groups += 1;
            number = Some(self.groups);
            self.names.push((self.groups as usize, name.into()));
        } else if self.eat("(?") {
            self.set_flags();
            if self.eat(")") {
                return Ok(None);
            }
            if !self.eat(":") {
                return Err(mistake(UNKNOWN_GROUP, start));
            }
        } else {
            self.eat("(");
            self.groups += 1;
            number = Some(self.groups);
        }

        let Tree { hir, steps } = self.alternatives(depth + 1)?;
        if !self.eat(")") {
            return Err(mistake("unclosed group", start));
        }
        self.flags = outer_flags;
        let hir = match number {
            Some(index) => Hir::capture(Capture {
                index,
                name: None,
                sub: Box::new(hir),
            }),
            None => hir,
        };
        let steps = steps.saturating_add(number.is_some().into());
        self.builder.item(hir, steps).map(Some)
    }

    /// Consumes flags such as `i-s`.
    fn set_flags(&mut self) {
        let mut value = true;
        loop {
            match self.rest.as_bytes() {
                [b'i', ..] => self.flags.ignores_case = value,
                [b'm', ..] => self.flags.is_multiline = value,
                [b's', ..] => self.flags.dot_matches_newline = value,
                [b'U', ..] => self.flags.is_lazy = value,
                [b'-', b'i' | b'm' | b's' | b'U', ..] if value => value = false,
                _ => return,
            }
            self.rest = &self.rest[1..];
        }
    }

    fn bracket_class(&mut self) -> Result<ClassUnicode, PatternError> {
        let start = self.rest;
        self.eat("[");
        let is_negated = self.eat("^");

        // These have been folded, and the ranges have not.
        let mut named = ClassUnicode::empty();
        let mut ranges = Vec::new();
        // A `]` in the first place is a member.
        loop {
            if self.rest.is_empty() {
                return Err(mistake("unclosed class", start));
            } else if let Some(class) = self.posix_class()? {
                named.union(&class);
            } else if let Some(class) = self.escaped_class()? {
                named.union(&class);
            } else {
                ranges.push(self.range()?);
            }
            if self.eat("]") {
                break;
            }
        }

        let mut class = self.finish_class(ClassUnicode::new(ranges), false)?;
        class.union(&named);
        if is_negated {
            class.negate();
        }
        Ok(class)
    }

    /// Consumes `a` or `a-z`.
    fn range(&mut self) -> Result<ClassUnicodeRange, PatternError> {
        let start = self.rest;
        let first = self.character()?;
        let mut last = first;
        if !self.rest.starts_with("-]") && self.eat("-") {
            last = self.character()?;
        }
        if last < first {
            return Err(mistake("descending range", start));
        }
        Ok(ClassUnicodeRange::new(first, last))
    }

    /// Consumes a class such as `[:alpha:]`, if one follows.
    fn posix_class(&mut self) -> Result<Option<ClassUnicode>, PatternError> {
        let start = self.rest;
        let Some((name, rest)) = start.strip_prefix("[:").and_then(|s| s.split_once(":]")) else {
            return Ok(None);
        };
        self.rest = rest;
        let (name, is_negated) = split_negation(name);
        let class = regex_syntax::ast::ClassAsciiKind::from_name(name)
            .and_then(|_| look_up(&format!("[[:{name}:]]")))
            .ok_or_else(|| mistake("unknown class", start))?;
        self.finish_class(class, is_negated).map(Some)
    }

    /// Consumes a class such as `\d`, `\PL` or `\p{Greek}`, if one follows.
    fn escaped_class(&mut self) -> Result<Option<ClassUnicode>, PatternError> {
        let start = self.rest;
        let [b'\\', letter, ..] = *start.as_bytes() else {
            return Ok(None);
        };
        let mut is_negated = letter.is_ascii_uppercase();
        let (definition, rest) = match letter.to_ascii_lowercase() {
            b'd' => ("[0-9]".into(), &start[2..]),
            b's' => (r"[\t\n\f\r ]".into(), &start[2..]),
            b'w' => ("[0-9A-Za-z_]".into(), &start[2..]),
            b'p' => {
                let (name, rest) = split_argument(&start[2..], 1).unwrap_or_default();
                let (name, has_caret) = split_negation(name);
                if !is_name(name) {
                    return Err(mistake("unknown class", start));
                }
                is_negated ^= has_caret;
                (format!(r"\p{{{name}}}"), rest)
            }
            _ => return Ok(None),
        };
        self.rest = rest;
        let class = look_up(&definition).ok_or_else(|| mistake("unknown class", start))?;
        self.finish_class(class, is_negated).map(Some)
    }

    /// Adds the other cases if the flags ask for that, and only then negates.
    fn finish_class(
        &mut self,
        mut class: ClassUnicode,
        is_negated: bool,
    ) -> Result<ClassUnicode, PatternError> {
        if self.flags.ignores_case {
            let ranges = CASED.map(|(first, last)| ClassUnicodeRange::new(first, last));
            let mut cased = ClassUnicode::new(ranges);
            cased.intersect(&class);
            cased.case_fold_simple();
            class.union(&cased);
        }
        if is_negated {
            class.negate();
        }
        self.ranges += class.ranges().len();
        if self.ranges > RANGES_MAX {
            return Err(PatternError::TooLarge);
        }
        Ok(class)
    }

    fn literal(&self, c: char) -> Item {
        match self.flags.ignores_case {
            true => Item::any_case(c),
            false => Item::Char(c),
        }
    }

    /// Consumes a character, or an escape that stands for one.
    fn character(&mut self) -> Result<char, PatternError> {
        let found = match self.rest.strip_prefix('\\') {
            Some(escape) => split_escape(escape),
            None => split_first(self.rest),
        };
        let (c, rest) = found.ok_or_else(|| match self.rest {
            "" => mistake("unclosed class", "["),
            text => mistake("unknown escape", text),
        })?;
        self.rest = rest;
        Ok(c)
    }

    /// Consumes `text` if it follows.
    fn eat(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

const UNKNOWN_GROUP: &str = "unknown flag or kind of group (RE2 has no lookaround)";

fn mistake(problem: &'static str, text: &str) -> PatternError {
    PatternError::Syntax {
        problem,
        text: text.into(),
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns the members of a class that is written in the library's syntax.
fn look_up(definition: &str) -> Option<ClassUnicode> {
    match regex_syntax::parse(definition).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(class)) => Some(class),
        // The library simplifies a class with one member.
        HirKind::Literal(literal) => {
            let (c, _) = split_first(str::from_utf8(&literal.0).ok()?)?;
            Some(ClassUnicode::new([ClassUnicodeRange::new(c, c)]))
        }
        _ => None,
    }
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut characters = text.chars();
    Some((characters.next()?, characters.as_str()))
}

fn split_negation(name: &str) -> (&str, bool) {
    name.strip_prefix('^')
        .map_or((name, false), |name| (name, true))
}

/// Splits off the text in braces, or else `length` bytes.
fn split_argument(text: &str, length: usize) -> Option<(&str, &str)> {
    match text.strip_prefix('{') {
        Some(braced) => braced.split_once('}'),
        None => text.split_at_checked(length),
    }
}

/// Splits off `{1}`, `{1,}` or `{1,2}`.
fn split_counts(text: &str) -> Option<(u32, Option<u32>, &str)> {
    let (counts, rest) = text.strip_prefix('{')?.split_once('}')?;
    Some(match counts.split_once(',') {
        None => (parse_count(counts)?, parse_count(counts), rest),
        Some((min, "")) => (parse_count(min)?, None, rest),
        Some((min, max)) => (parse_count(min)?, Some(parse_count(max)?), rest),
    })
}

fn parse_count(text: &str) -> Option<u32> {
    let is_number = matches!(text.as_bytes(), [b'0'] | [b'1'..=b'9', ..])
        && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(u32::MAX))
}

/// Splits the text after a backslash into the character that it stands for, and the rest.
fn split_escape(text: &str) -> Option<(char, &str)> {
    let (first, rest) = split_first(text)?;
    let c = match first {
        'a' => '\x07',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        'x' => {
            let (digits, rest) = split_argument(rest, 2)?;
            return Some((parse_code(digits, 16)?, rest));
        }
        '0'..='7' => {
            let digits = text
                .bytes()
                .take(3)
                .take_while(|b| matches!(b, b'0'..=b'7'));
            let (digits, rest) = text.split_at(digits.count());
            // RE2 has no back references, and refuses what looks like one.
            let is_octal = first == '0' || digits.len() > 1;
            return is_octal.then_some((parse_code(digits, 8)?, rest));
        }
        _ if first.is_ascii() && !first.is_ascii_alphanumeric() => first,
        _ => return None,
    };
    Some((c, rest))
}

fn parse_code(digits: &str, radix: u32) -> Option<char> {
    let code = u32::from_str_radix(digits, radix).ok();
    char::from_u32(code.filter(|_| !digits.starts_with('+'))?)
}
