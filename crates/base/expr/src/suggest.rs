//! Spelling suggestions for mistyped names.

use crate::limits::SUGGESTIONS_TRIED_MAX;
use peermon_model::limits::METRIC_NAME_BYTES_MAX;

/// Returns the closest candidate within an edit distance of a third of the length of `word`. The
/// first candidate wins a tie.
pub fn nearest<S: AsRef<str>>(word: &str, candidates: impl IntoIterator<Item = S>) -> Option<S> {
    if word.len() > METRIC_NAME_BYTES_MAX {
        return None;
    }

    let max_edits = (word.chars().count() / 3).max(1);
    let mut best: Option<(usize, S)> = None;
    for candidate in candidates.into_iter().take(SUGGESTIONS_TRIED_MAX) {
        // Each character that only one of them has takes an edit, and counting those is far cheaper.
        if surplus(word, candidate.as_ref()) > best.as_ref().map_or(max_edits, |b| b.0) {
            continue;
        }
        let edits = distance(word, candidate.as_ref());
        if edits <= max_edits && best.as_ref().is_none_or(|b| edits < b.0) {
            best = Some((edits, candidate));
        }
    }
    best.map(|b| b.1)
}

/// Returns the known name of which `word` is probably a mistyping: one within one edit, or two for a
/// long word. This is stricter than [`nearest`], for places where an unknown name can be valid.
pub fn mistyped<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = if word.len() < 12 { 1 } else { 2 };
    let known = known.into_iter();
    let similar = known.filter(|known| known.len().abs_diff(word.len()) <= edits_max);
    let (edits, known) = similar
        .map(|known| (strsim::osa_distance(word, known), known))
        .min()?;
    (1..=edits_max).contains(&edits).then_some(known)
}

/// Returns a lower bound of [`distance`]: the most ASCII characters that one word has beyond the other's.
fn surplus(a: &str, b: &str) -> usize {
    let mut counts = [0_i32; 128];
    for (word, sign) in [(a, 1), (b, -1)] {
        for byte in word
            .bytes()
            .take(METRIC_NAME_BYTES_MAX)
            .filter(u8::is_ascii)
        {
            counts[usize::from(byte.to_ascii_lowercase())] += sign;
        }
    }
    let beyond = |sign: i32| {
        counts
            .iter()
            .map(|count| (count * sign).max(0))
            .sum::<i32>()
    };
    beyond(1).max(beyond(-1)) as usize
}

/// Returns the case-insensitive edit distance, counting an adjacent transposition as one edit.
fn distance(a: &str, b: &str) -> usize {
    let normalise =
        |s: &str| s[..s.floor_char_boundary(METRIC_NAME_BYTES_MAX)].to_ascii_lowercase();
    strsim::osa_distance(&normalise(a), &normalise(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_edits() {
        let check = |a, b, n| {
            assert_eq!(distance(a, b), n, "{a} {b}");
            assert_eq!(distance(b, a), n, "{b} {a}");
            assert!(surplus(a, b) <= n, "{a} {b}");
        };
        check("", "", 0);
        check("", "abc", 3);
        check("mem.avialable", "mem.available", 1);
        check("CPU.Busy", "cpu.busy", 0);
        check("kitten", "sitting", 3);
    }

    #[test]
    fn only_close_candidates_are_suggested() {
        let names = ["cpu.busy", "cpu.iowait", "disk.busy"];
        assert_eq!(nearest("cpu.bsy", names), Some("cpu.busy"));
        assert_eq!(nearest("dsk.busy", names), Some("disk.busy"));
        assert_eq!(nearest("memory", names), None);
        assert_eq!(nearest(&"x".repeat(1000), names), None);
    }
}
