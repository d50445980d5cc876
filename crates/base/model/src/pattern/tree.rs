//! Builds the tree of a pattern, in which the entries of a list share what they have in common.
//!
//! Written out, a list of 2,000 hosts has 50,000 states, and a search starts in 2,000 of them. As a trie
//! with its common endings taken out, it has a few thousand, and a search follows one branch.

use super::PatternError;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Dot, Hir};
use std::collections::BTreeMap;

/// Bounds the memory of parsing. Each part takes about 200 bytes.
const PARTS_MAX: usize = 40_000;
/// Fewer alternatives are left as they are.
const LIST_MIN: usize = 8;
/// The levels of a trie. The compiler recurses for each.
const LEVELS_MAX: usize = 24;

/// An element of an alternative.
#[derive(Clone, PartialEq)]
pub(super) enum Item {
    Char(char),
    /// A letter in any case, represented by the first of its cases.
    AnyCase(char),
    Dot(Dot),
    Tree(Box<Tree>),
}

/// A part of a pattern.
#[derive(Clone, PartialEq)]
pub(super) struct Tree {
    pub(super) hir: Hir,
    /// See [`Pattern::steps`](super::Pattern::steps).
    pub(super) steps: usize,
}

pub(super) struct Builder {
    /// Whether it matters which alternative matches, as it does for the groups of a match.
    keeps_order: bool,
    parts: usize,
}

impl Item {
    pub(super) fn any_case(c: char) -> Item {
        let class = cases(c);
        match class.literal() {
            Some(_) => Item::Char(c),
            None => Item::AnyCase(class.ranges()[0].start()),
        }
    }
}

impl Builder {
    pub(super) fn new(keeps_order: bool) -> Builder {
        Builder {
            keeps_order,
            parts: 0,
        }
    }

    /// Counts one part towards the limit.
    pub(super) fn count(&mut self) -> Result<(), PatternError> {
        self.parts += 1;
        if self.parts > PARTS_MAX {
            return Err(PatternError::TooLarge);
        }
        Ok(())
    }

    pub(super) fn item(&mut self, hir: Hir, steps: usize) -> Result<Item, PatternError> {
        self.count()?;
        Ok(Item::Tree(Box::new(Tree { hir, steps })))
    }

    /// Returns the tree that matches `items` one after the other.
    pub(super) fn sequence(&mut self, items: &[Item]) -> Result<Tree, PatternError> {
        let mut parts = Vec::new();
        for run in items.chunk_by(|a, b| matches!((a, b), (Item::Char(_), Item::Char(_)))) {
            self.count()?;
            let steps = run.len();
            let hir = match &run[0] {
                Item::Char(_) => Hir::literal(text_of(run).into_bytes()),
                Item::AnyCase(c) => Hir::class(Class::Unicode(cases(*c))),
                Item::Dot(dot) => Hir::dot(*dot),
                Item::Tree(tree) => {
                    parts.push(Tree::clone(tree));
                    continue;
                }
            };
            parts.push(Tree { hir, steps });
        }
        Ok(join(parts, Hir::concat))
    }

    /// Returns the tree that matches any of `rows`, and tries each in turn.
    pub(super) fn alternatives(&mut self, rows: &[&[Item]]) -> Result<Tree, PatternError> {
        let trees = rows.iter().map(|row| self.sequence(row));
        Ok(join(trees.collect::<Result<_, _>>()?, Hir::alternation))
    }

    /// Returns whether [`Builder::list`] makes a trie of this many rows.
    pub(super) fn is_list(rows: usize) -> bool {
        rows >= LIST_MIN
    }

    /// Like [`Builder::alternatives`], as a trie. `level` is 0 for a whole list.
    pub(super) fn list(
        &mut self,
        mut rows: Vec<&[Item]>,
        level: usize,
    ) -> Result<Tree, PatternError> {
        rows.dedup();
        if !Builder::is_list(rows.len()) || level == LEVELS_MAX {
            return self.alternatives(&rows);
        }

        // What can match in several ways would be tried in another order if it were shared.
        let first = rows[0];
        let is_shared = |(index, item): &(usize, &Item)| {
            !(self.keeps_order && matches!(item, Item::Tree(_)))
                && rows.iter().all(|row| row.get(*index) == Some(*item))
        };
        let start = first.iter().enumerate().take_while(is_shared).count();
        let common_end = |row: &&[Item]| {
            let pairs = row[start..].iter().rev().zip(first[start..].iter().rev());
            pairs.take_while(|(a, b)| a == b).count()
        };
        let end = rows.iter().map(common_end).min().unwrap_or_default();

        let middles = rows.iter().map(|row| &row[start..row.len() - end]);
        let parts = vec![
            self.sequence(&first[..start])?,
            self.branches(middles.collect(), level)?,
            self.sequence(&first[first.len() - end..])?,
        ];
        Ok(join(parts, Hir::concat))
    }

    /// Groups rows by their first character. At most one such group can match, so their order is free.
    fn branches(&mut self, mut rows: Vec<&[Item]>, level: usize) -> Result<Tree, PatternError> {
        let ignores_case = rows.iter().any(|row| matches!(row, [Item::AnyCase(_), ..]));
        let key = |row: &[Item]| match row.first()? {
            Item::Char(c) if !ignores_case || Item::any_case(*c) == Item::Char(*c) => Some(*c),
            Item::AnyCase(c) => Some(*c),
            _ => None,
        };
        if !self.keeps_order {
            rows.sort_by_key(|row| (key(row).is_none(), row.is_empty()));
        }

        let mut trees = Vec::new();
        for run in rows.chunk_by(|a, b| key(a).is_some() == key(b).is_some()) {
            let mut groups = BTreeMap::<_, Vec<_>>::new();
            for row in run {
                groups.entry(key(row)).or_default().push(*row);
            }
            let branches = groups.into_values().map(|group| match group.len() {
                length if length == rows.len() => self.alternatives(&group),
                _ => self.list(group, level + 1),
            });
            let branches = branches.collect::<Result<Vec<_>, _>>()?;
            let steps = branches.iter().map(|tree| tree.steps).max();
            trees.push(Tree {
                steps: steps.unwrap_or_default(),
                ..join(branches, Hir::alternation)
            });
        }
        Ok(join(trees, Hir::alternation))
    }
}

fn join(trees: Vec<Tree>, combine: fn(Vec<Hir>) -> Hir) -> Tree {
    let steps = trees.iter().map(|tree| tree.steps);
    Tree {
        steps: steps.fold(0, usize::saturating_add).max(1),
        hir: combine(trees.into_iter().map(|tree| tree.hir).collect()),
    }
}

fn cases(c: char) -> ClassUnicode {
    let mut class = ClassUnicode::new([ClassUnicodeRange::new(c, c)]);
    class.case_fold_simple();
    class
}

fn text_of(items: &[Item]) -> String {
    let character = |item: &Item| match item {
        Item::Char(c) => Some(*c),
        _ => None,
    };
    items.iter().filter_map(character).collect()
}
