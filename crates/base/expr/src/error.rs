use std::fmt;
use std::ops::Range;

/// Maximum width of a source excerpt, chosen to fit a terminal.
const EXCERPT_CHARS_MAX: usize = 100;

/// A byte range in the source. All spans compare equal, so that tree comparison ignores positions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl PartialEq for Span {
    fn eq(&self, _: &Span) -> bool {
        true
    }
}

impl Span {
    /// Creates a span. Offsets fit in `u32` because of [`crate::limits::LENGTH_MAX`].
    pub(crate) fn new(start: usize, end: usize) -> Span {
        Span {
            start: start as u32,
            end: end as u32,
        }
    }

    pub(crate) fn to(self, end: Span) -> Span {
        Span {
            start: self.start,
            end: end.end,
        }
    }

    pub(crate) fn range(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// A parser or checker error before the source text is attached.
#[derive(Debug)]
pub(crate) struct Diagnostic {
    pub(crate) span: Span,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
}

impl Diagnostic {
    pub(crate) fn new(span: Span, message: impl Into<String>) -> Diagnostic {
        Diagnostic {
            span,
            message: message.into(),
            hint: None,
        }
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Diagnostic {
        self.hint = Some(hint.into());
        self
    }

    pub(crate) fn into_error(self, text: &str) -> Error {
        Error {
            text: text.into(),
            span: self.span,
            message: self.message.into(),
            hint: self.hint.map(Into::into),
        }
    }
}

/// A syntax or type error.
///
/// `Display` prints up to four lines: the column and message, the source line, carets under the
/// error, and a hint.
#[derive(Clone, PartialEq, Debug)]
pub struct Error {
    text: Box<str>,
    span: Span,
    message: Box<str>,
    hint: Option<Box<str>>,
}

impl Error {
    /// Creates an error for the bytes `span` of `text`. Used by other languages,
    /// such as PromQL.
    pub fn new(text: &str, span: Range<usize>, message: impl Into<String>) -> Error {
        Diagnostic::new(Span::new(span.start, span.end), message).into_error(text)
    }

    /// Adds a hint on how to fix the error.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Error {
        self.hint = Some(hint.into().into());
        self
    }

    /// Returns the byte range of the error. It is empty for an unexpected end of input.
    pub fn range(&self) -> Range<usize> {
        self.span.range()
    }

    /// Returns the one-line message, without the position.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the hint, if any.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Returns the 1-based column, in characters.
    pub fn column(&self) -> usize {
        let (line, start, _) = self.line();
        line[..start].chars().count() + 1
    }

    /// Returns the source line and the error's start and end offsets within it.
    fn line(&self) -> (&str, usize, usize) {
        let floor = |i: usize| self.text.floor_char_boundary(i.min(self.text.len()));
        let start = floor(self.span.start as usize);
        let end = floor(self.span.end as usize);
        let first = self.text[..start].rfind('\n').map_or(0, |i| i + 1);
        let last = self.text[start..]
            .find('\n')
            .map_or(self.text.len(), |i| start + i);
        (
            &self.text[first..last],
            start - first,
            end.clamp(start, last) - first,
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, start, end) = self.line();
        let before = line[..start].chars().count();
        let width = line[start..end].chars().count().max(1);

        // Show only the part of a long line that surrounds the error.
        let skipped = if before + width <= EXCERPT_CHARS_MAX {
            0
        } else {
            before.saturating_sub(EXCERPT_CHARS_MAX / 4)
        };
        let excerpt: String = line
            .chars()
            .skip(skipped)
            .take(EXCERPT_CHARS_MAX)
            .map(|c| if c.is_control() { ' ' } else { c })
            .collect();

        writeln!(f, "column {}: {}", before + 1, self.message)?;
        writeln!(f, "  {excerpt}")?;
        let width = width
            .min(EXCERPT_CHARS_MAX.saturating_sub(before - skipped))
            .max(1);
        write!(f, "  {}{}", " ".repeat(before - skipped), "^".repeat(width))?;
        match &self.hint {
            Some(hint) => write!(f, "\n  {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}
