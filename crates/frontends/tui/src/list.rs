//! The nodes in display order, and the cursor. The list and the heat map both show them.

use crate::column::{self, ColumnIndex};
use crate::filter::Filter;
use crate::table::{Id, Node, Table, Totals};
use crate::text::natural_cmp;
use std::collections::{BTreeMap, BTreeSet};

/// The filtered, sorted and grouped nodes. A change takes effect in [`NodeList::rebuild`].
#[derive(Debug)]
pub(crate) struct NodeList {
    pub(crate) sort: ColumnIndex,
    pub(crate) reversed: bool,
    pub(crate) filter: Option<Filter>,
    pub(crate) cursor: Option<Selection>,
    /// Index of the first visible line, or row of the heat map.
    pub(crate) top: usize,
    group_by: GroupBy,
    collapsed: BTreeSet<String>,
    lines: Vec<Line>,
    groups: Vec<GroupLine>,
}

impl NodeList {
    /// Creates an empty list. `group` is `zone` or the name of a label.
    pub(crate) fn new(sort: ColumnIndex, reversed: bool, group: Option<&str>) -> NodeList {
        NodeList {
            sort,
            reversed,
            filter: None,
            cursor: None,
            top: 0,
            group_by: match group {
                None => GroupBy::None,
                Some("zone") => GroupBy::Zone,
                Some(key) => GroupBy::Label(key.strip_prefix("label.").unwrap_or(key).to_string()),
            },
            collapsed: BTreeSet::new(),
            lines: Vec::new(),
            groups: Vec::new(),
        }
    }

    pub(crate) fn lines(&self) -> &[Line] {
        &self.lines
    }

    pub(crate) fn groups(&self) -> &[GroupLine] {
        &self.groups
    }

    pub(crate) fn group_by(&self) -> &GroupBy {
        &self.group_by
    }

    /// Returns the listed nodes in display order.
    pub(crate) fn nodes<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Node> {
        self.lines.iter().filter_map(|line| match line {
            Line::Node(i) => table.nodes.get(*i),
            Line::Group(_) => None,
        })
    }

    /// Computes the lines for a table that was received `table_age` seconds ago.
    pub(crate) fn rebuild(&mut self, table: &Table, table_age: f64) {
        let filter = self.filter.as_ref();
        let is_match = |i: &usize| filter.is_none_or(|f| f.matches(&table.nodes[*i], table_age));
        let mut order: Vec<usize> = (0..table.nodes.len()).filter(is_match).collect();
        column::sort(&mut order, &table.nodes, self.sort, self.reversed);

        self.lines.clear();
        self.groups.clear();
        if self.group_by == GroupBy::None {
            return self.lines.extend(order.into_iter().map(Line::Node));
        }

        let mut members: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for i in order {
            let name = self.group_by.name(&table.nodes[i]);
            members.entry(name).or_default().push(i);
        }
        let mut members: Vec<_> = members.into_iter().collect();
        // Nodes without the label come last.
        members.sort_by(|(a, _), (b, _)| {
            a.is_empty()
                .cmp(&b.is_empty())
                .then_with(|| natural_cmp(a, b))
        });

        for (name, nodes) in members {
            let totals = Totals::from_nodes(nodes.iter().map(|i| &table.nodes[*i]));
            let collapsed = self.collapsed.contains(&name);
            self.lines.push(Line::Group(self.groups.len()));
            self.groups.push(GroupLine {
                name,
                totals,
                collapsed,
            });
            if !collapsed {
                self.lines.extend(nodes.into_iter().map(Line::Node));
            }
        }
    }

    /// Sorts by `column`, or reverses the order if it is already the sort column.
    pub(crate) fn sort_by(&mut self, column: ColumnIndex) {
        self.reversed = self.sort == column && !self.reversed;
        self.sort = column;
    }

    /// Switches to the next grouping: by zone, by each label in turn, then none.
    pub(crate) fn cycle_grouping(&mut self, table: Option<&Table>) {
        let mut labels = table.into_iter().flat_map(|t| &t.labels).cloned();
        self.group_by = match &self.group_by {
            GroupBy::None => GroupBy::Zone,
            GroupBy::Zone => labels.next().map_or(GroupBy::None, GroupBy::Label),
            GroupBy::Label(key) => labels
                .find(|l| l > key)
                .map_or(GroupBy::None, GroupBy::Label),
        };
        self.collapsed.clear();
    }

    pub(crate) fn is_collapsed(&self, group: &str) -> bool {
        self.collapsed.contains(group)
    }

    pub(crate) fn set_collapsed(&mut self, group: String, collapsed: bool) {
        if collapsed {
            self.collapsed.insert(group);
        } else {
            self.collapsed.remove(&group);
        }
    }

    pub(crate) fn selection_at(&self, table: &Table, line: usize) -> Option<Selection> {
        Some(match *self.lines.get(line)? {
            Line::Group(g) => Selection::Group(self.groups.get(g)?.name.clone()),
            Line::Node(i) => Selection::Node(table.nodes.get(i)?.id),
        })
    }

    /// Returns the index of the selected line.
    pub(crate) fn cursor_line(&self, table: &Table) -> Option<usize> {
        let cursor = self.cursor.as_ref()?;
        self.lines.iter().position(|line| match (line, cursor) {
            (Line::Node(i), Selection::Node(id)) => table.nodes[*i].id == *id,
            (Line::Group(g), Selection::Group(name)) => self.groups[*g].name == *name,
            _ => false,
        })
    }

    /// Scrolls just far enough to show row `cursor` of `total`, if `visible` rows fit.
    pub(crate) fn scroll_to(&mut self, cursor: Option<usize>, visible: usize, total: usize) {
        if let Some(row) = cursor {
            if row < self.top {
                self.top = row;
            } else if row >= self.top + visible {
                self.top = row + 1 - visible.max(1);
            }
        }
        self.top = self.top.min(total.saturating_sub(visible));
    }
}

/// The key that nodes are grouped by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GroupBy {
    None,
    Zone,
    Label(String),
}

impl GroupBy {
    /// Returns the name of the group that `node` belongs to.
    fn name(&self, node: &Node) -> String {
        match self {
            GroupBy::None => String::new(),
            GroupBy::Zone => node.view.zone.clone(),
            GroupBy::Label(key) => node.label(key).map(Into::into).unwrap_or_default(),
        }
    }
}

/// A line of the list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Line {
    /// A group heading, as an index into [`NodeList::groups`].
    Group(usize),
    /// A node, as an index into `Table::nodes`.
    Node(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct GroupLine {
    pub(crate) name: String,
    pub(crate) totals: Totals,
    pub(crate) collapsed: bool,
}

/// The item under the cursor. Unlike a line number, it survives re-sorting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Selection {
    Group(String),
    Node(Id),
}
