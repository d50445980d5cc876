use super::{DIGITS_MAX, Index, RESERVED_CHARS};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The result of [`fold`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Folded {
    /// The node set.
    pub text: String,
    /// Names that a node set cannot represent: empty, or with whitespace or reserved characters.
    pub skipped: Vec<String>,
}

/// Folds `names` into a node set, ignoring duplicates.
pub fn fold<'a>(names: impl IntoIterator<Item = &'a str>) -> Folded {
    let mut folded = Folded::default();
    // Group the names that differ only in their indices.
    let mut patterns: BTreeMap<String, (Vec<&str>, BTreeSet<Vec<Index>>)> = BTreeMap::new();
    for name in names {
        if name.contains(RESERVED_CHARS) || name.contains(char::is_whitespace) || name.is_empty() {
            folded.skipped.push(name.to_string());
            continue;
        }
        let (literals, indices) = split(name);
        // `%` is reserved, so the key is unambiguous.
        let pattern = patterns
            .entry(literals.join("%"))
            .or_insert_with(|| (literals, BTreeSet::new()));
        pattern.1.insert(indices);
    }

    let mut parts = Vec::new();
    for (literals, members) in patterns.into_values() {
        for block in blocks(members) {
            let mut part = literals[0].to_string();
            for (indices, text) in block.iter().zip(&literals[1..]) {
                write_indices(&mut part, indices);
                part += text;
            }
            parts.push(part);
        }
    }

    folded.text = parts.join(",");
    folded
}

/// Splits a name into its `n` indices and the `n + 1` literals around them.
fn split(name: &str) -> (Vec<&str>, Vec<Index>) {
    let mut literals = Vec::new();
    let mut indices = Vec::new();
    let mut text_start = 0;
    let mut offset = 0;
    let bytes = name.as_bytes();
    while offset < bytes.len() {
        let digits = bytes[offset..]
            .iter()
            .take_while(|b| b.is_ascii_digit())
            .count();
        if (1..=DIGITS_MAX).contains(&digits)
            && let Some(index) = Index::parse(&name[offset..offset + digits])
        {
            literals.push(&name[text_start..offset]);
            indices.push(index);
            text_start = offset + digits;
        }
        offset += digits.max(1);
    }

    literals.push(&name[text_start..]);
    (literals, indices)
}

/// A Cartesian product, with one set of indices per dimension.
type Block = Vec<BTreeSet<Index>>;

/// Partitions `points` into blocks, largest first, by merging along each dimension from last to
/// first.
fn blocks(points: BTreeSet<Vec<Index>>) -> Vec<Block> {
    let dimensions = points.first().map_or(0, Vec::len);
    let mut blocks: Vec<Block> = points
        .into_iter()
        .map(|p| p.into_iter().map(|i| BTreeSet::from([i])).collect())
        .collect();
    for d in (0..dimensions).rev() {
        // Merge the blocks that are identical in all other dimensions.
        let mut merged: BTreeMap<Block, BTreeSet<Index>> = BTreeMap::new();
        for mut block in blocks {
            let indices = std::mem::take(&mut block[d]);
            merged.entry(block).or_default().extend(indices);
        }
        blocks = merged
            .into_iter()
            .map(|(mut block, indices)| {
                block[d] = indices;
                block
            })
            .collect();
    }

    let size = |b: &Block| b.iter().map(BTreeSet::len).product::<usize>();
    blocks.sort_by(|a, b| size(b).cmp(&size(a)).then_with(|| a.cmp(b)));
    blocks
}

fn write_indices(out: &mut String, indices: &BTreeSet<Index>) {
    let mut ranges: Vec<(Index, Index)> = Vec::new();
    for &i in indices {
        match ranges.last_mut() {
            Some((first, last)) if last.next(*first) == Some(i) => *last = i,
            _ => ranges.push((i, i)),
        }
    }

    let needs_brackets = indices.len() > 1;
    if needs_brackets {
        out.push('[');
    }
    for (n, (first, last)) in ranges.into_iter().enumerate() {
        let comma = if n > 0 { "," } else { "" };
        // Writing to a String cannot fail.
        let _ = if first == last {
            write!(out, "{comma}{first}")
        } else {
            write!(out, "{comma}{first}-{last}")
        };
    }
    if needs_brackets {
        out.push(']');
    }
}
