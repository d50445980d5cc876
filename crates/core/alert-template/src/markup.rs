//! Keeps values from becoming links, mentions or formatting in a chat service.

/// An invisible character. It separates two others that together would be markup.
const BREAK: char = '\u{200b}';

/// The language in which a service reads the output of a template.
///
/// In HTML, every value that a template inserts is escaped. In the other languages, only those that pass through the
/// template function `plainText` are, as in the default templates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Markup {
    /// Plain text.
    #[default]
    Text,
    /// HTML. Values that pass through `safeHtml` are not escaped.
    Html,
    /// Markdown with escapes by backslash, as in Discord and ntfy.
    Markdown,
    /// Slack's `mrkdwn`, and the Markdown of the services that imitate Slack.
    Slack,
    /// The Markdown and HTML of Microsoft Teams, whose clients do not agree on what a backslash means.
    Teams,
    /// Telegram's parse mode `Markdown`.
    TelegramMarkdown,
    /// Telegram's parse mode `MarkdownV2`.
    TelegramMarkdownV2,
}

impl Markup {
    /// Returns `text` in a form that the service shows without interpreting it. A bare URL can still be selected.
    ///
    /// HTML is returned as it is, because a template escapes it when it writes the value.
    pub fn escape(self, text: &str) -> String {
        match self {
            Markup::Text | Markup::Html => text.into(),
            Markup::Markdown => rewrite(text, escape_markdown),
            Markup::Slack => rewrite(text, |place, output| match place.character {
                '&' => output.push_str("&amp;"),
                '<' => output.push_str("&lt;"),
                '>' => output.push_str("&gt;"),
                _ => disarm(place, output),
            }),
            Markup::Teams => rewrite(text, disarm),
            Markup::TelegramMarkdown => with_backslashes(text, "_*`["),
            Markup::TelegramMarkdownV2 => with_backslashes(text, "\\_*[]()~`>#+-=|{}.!"),
        }
    }
}

/// One character of a text, with its surroundings in its line.
struct Place {
    character: char,
    previous: Option<char>,
    next: Option<char>,
    /// Whether it is the first visible character after a line break, where it could start a heading, list or quotation.
    starts_line: bool,
    is_in_url: bool,
    /// Whether it is `*`, `_` or `~`, and its line has another of them that could end the formatting.
    has_partner: bool,
}

impl Place {
    /// Returns whether it can start or end bold, italic or crossed-out text.
    fn is_delimiter(&self) -> bool {
        let is_between =
            |test: fn(char) -> bool| self.previous.is_some_and(test) && self.next.is_some_and(test);
        match self.character {
            '*' => !is_between(char::is_whitespace),
            '~' => !self.is_in_url,
            '_' => !self.is_in_url && !is_between(char::is_alphanumeric),
            _ => false,
        }
    }

    fn starts_block(&self) -> bool {
        self.starts_line && "#>-+=".contains(self.character)
    }

    /// Returns whether it starts a mention such as `@channel`. Inside a word, it belongs to an address.
    fn starts_mention(&self) -> bool {
        self.character == '@'
            && !self.previous.is_some_and(char::is_alphanumeric)
            && self.next.is_some_and(|next| !next.is_whitespace())
    }
}

/// Calls `write` for each character of `text` but the line breaks.
fn rewrite(text: &str, write: impl Fn(&Place, &mut String)) -> String {
    let mut output = String::with_capacity(text.len());
    for (number, line) in text.split('\n').enumerate() {
        output.extend((number > 0).then_some('\n'));
        let paired =
            ['*', '_', '~'].map(|mark| (line.find(mark) != line.rfind(mark)).then_some(mark));
        let indentation = line.len() - line.trim_start().len();
        let mut is_in_url = false;
        for (at, character) in line.char_indices() {
            let rest = &line[at..];
            let previous = line[..at].chars().next_back();
            is_in_url &=
                character.is_ascii_alphanumeric() || "-._~:/?#@!$&+,;=%".contains(character);
            is_in_url |= previous.is_none_or(char::is_whitespace)
                && (rest.starts_with("http://") || rest.starts_with("https://"));
            let place = Place {
                character,
                previous,
                next: rest.chars().nth(1),
                starts_line: number > 0 && at == indentation,
                is_in_url,
                has_partner: paired.contains(&Some(character)),
            };
            write(&place, &mut output);
        }
    }
    output
}

fn escape_markdown(place: &Place, output: &mut String) {
    if "\\`|[]<".contains(place.character) || place.is_delimiter() || place.starts_block() {
        output.push('\\');
    }
    output.push(place.character);
    output.extend((place.starts_mention() && !place.is_in_url).then_some(BREAK));
}

/// Writes a character for a language that has no escapes. Sequences are separated, and delimiters are replaced with
/// characters that look like them.
fn disarm(place: &Place, output: &mut String) {
    output.extend(place.starts_block().then_some(BREAK));
    let is_formatting = place.has_partner && place.is_delimiter();
    output.push(match place.character {
        '*' if is_formatting => '∗',
        '_' if is_formatting => '＿',
        '~' if is_formatting => '∼',
        other => other,
    });

    let starts_sequence = match (place.character, place.next) {
        // A link, or the definition of one.
        (']', Some('(' | '[' | ':')) => true,
        // A tag of HTML.
        ('<', Some(next)) => next.is_ascii_alphabetic() || "/!?".contains(next),
        // A function of adaptive cards, such as `{{DATE(...)}}`.
        ('{', Some('{')) => true,
        _ => place.starts_mention() && !place.is_in_url,
    };
    output.extend(starts_sequence.then_some(BREAK));
}

fn with_backslashes(text: &str, special: &str) -> String {
    let mut output = String::with_capacity(text.len());
    for character in text.chars() {
        output.extend(special.contains(character).then_some('\\'));
        output.push(character);
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_values_and_urls_are_unchanged() {
        let text = "/mnt/scratch_1 is 93 % full (ops@example.org)\nhttps://wiki/~ops/_a_#b";
        for markup in [Markup::Markdown, Markup::Slack, Markup::Teams] {
            assert_eq!(markup.escape(text), text, "{markup:?}");
        }
    }

    #[test]
    fn markup_is_escaped() {
        // `¦` stands for the invisible character.
        for (markup, text, expected) in [
            (Markup::Markdown, r"\[a](b) <@1>", r"\\\[a\](b) \<@¦1>"),
            (Markup::Markdown, "*a* __b\n # c", "\\*a\\* \\_\\_b\n \\# c"),
            (Markup::Slack, "<!here> & @all", "&lt;!here&gt; &amp; @¦all"),
            (Markup::Slack, "[a](b) *c* d*e\n*", "[a]¦(b) ∗c∗ d∗e\n*"),
            (Markup::Teams, "<a href=x> 1 < 2", "<¦a href=x> 1 < 2"),
            (
                Markup::Teams,
                "{{DATE(x)}}\n# _a_",
                "{¦{DATE(x)}}\n¦# ＿a＿",
            ),
            (Markup::Teams, "http://a/[b](c)", "http://a/[b]¦(c)"),
            (Markup::TelegramMarkdown, "a_1 [b](c)", r"a\_1 \[b](c)"),
            (Markup::TelegramMarkdownV2, "a_1.b-c", r"a\_1\.b\-c"),
        ] {
            assert_eq!(markup.escape(text).replace(BREAK, "¦"), expected);
        }
    }
}
