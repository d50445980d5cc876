//! The limits that services put on the size of a text.

/// The greatest size of a text, in the unit in which its service counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// Bytes of UTF-8.
    Bytes(usize),
    /// Characters. Some services count an emoji as two, as UTF-16 does, so it counts as two for all.
    Characters(usize),
    /// Bytes of JSON, if the service writes all but letters, digits and common punctuation as `\uXXXX`.
    Json(usize),
}

impl Limit {
    pub(crate) fn fits(self, text: &str) -> bool {
        self.size(text) <= self.max()
    }

    /// Returns `text`, or as much of it as fits with an ellipsis.
    pub(crate) fn cut(self, text: &str) -> String {
        self.cut_with(text, "…")
    }

    /// Returns `text`, or as much of it as fits with `ending`. That takes at most half of the room.
    pub(crate) fn cut_with(self, text: &str, ending: &str) -> String {
        if self.fits(text) {
            return text.into();
        }
        let ending = self.prefix(ending, self.max() / 2);
        [self.prefix(text, self.max() - self.size(ending)), ending].concat()
    }

    /// Returns the text of `render` for the greatest count from 1 to `count_max` that fits. Texts must grow with the
    /// count.
    pub(crate) fn longest(
        self,
        count_max: usize,
        render: impl Fn(usize) -> String,
    ) -> Option<String> {
        let mut longest = None;
        let mut counts = 1..count_max + 1;
        while !counts.is_empty() {
            let count = counts.start.midpoint(counts.end);
            let text = render(count);
            if self.fits(&text) {
                longest = Some(text);
                counts.start = count + 1;
            } else {
                counts.end = count;
            }
        }
        longest
    }

    /// Returns the limit for a title that shares this one with a text.
    pub(crate) fn of_title(self) -> Limit {
        Limit::Bytes(self.max() / 4)
    }

    fn max(self) -> usize {
        let (Limit::Bytes(max) | Limit::Characters(max) | Limit::Json(max)) = self;
        max
    }

    fn size(self, text: &str) -> usize {
        text.chars().map(|character| self.size_of(character)).sum()
    }

    fn size_of(self, character: char) -> usize {
        match (self, character) {
            (Limit::Bytes(_), _) => character.len_utf8(),
            (Limit::Characters(_), _) => character.len_utf16(),
            (Limit::Json(_), '\n' | '\\') => 2,
            (Limit::Json(_), ' '..='~') if !"\"&'+<>`".contains(character) => 1,
            (Limit::Json(_), _) => 6 * character.len_utf16(),
        }
    }

    fn prefix(self, text: &str, size_max: usize) -> &str {
        let mut size = 0;
        let excess = text.char_indices().find(|(_, character)| {
            size += self.size_of(*character);
            size > size_max
        });
        excess.map_or(text, |(end, _)| &text[..end])
    }
}
