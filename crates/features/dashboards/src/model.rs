//! The dashboard format. Only [`Panel::text`] can have markup, which the web UI sanitises.

use peermon_api::Error;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The width of a row, in the units of [`Panel::width`].
pub(crate) const COLUMNS: u32 = 24;
pub(crate) const HEIGHT_MIN: u32 = 2;
pub(crate) const HEIGHT_MAX: u32 = 40;
const DECIMALS_MAX: u32 = 10;
/// Titles are stored uncompressed, and listed.
pub(crate) const TITLE_CHARS_MAX: usize = 100;
/// The next three limits bound the queries that opening a dashboard causes.
const PANELS_MAX: usize = 500;
pub(crate) const QUERIES_MAX: usize = 40;
const VARIABLES_MAX: usize = 40;
/// The points of a series, about as many as a wide chart has pixels.
pub(crate) const POINTS_MAX: u32 = 1000;
/// Ten years.
pub(crate) const RANGE_SECONDS_MAX: u32 = 3650 * 86_400;
/// The colours that follow the web UI's theme.
pub(crate) const COLOURS: [&str; 7] =
    ["green", "yellow", "orange", "red", "blue", "purple", "grey"];

/// Rows of panels that share a time range and variables.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Dashboard {
    /// The heading, of up to 100 characters.
    pub title: String,
    /// Plain text below the heading.
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
    /// The initial time range in seconds, ending now. The default is an hour.
    #[serde(default, skip_serializing_if = "is_default")]
    pub range_seconds: Option<u32>,
    /// The variables. Each may refer to those before it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub variables: Vec<Variable>,
    /// What an import has left out or changed, apart from the panels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: Vec<String>,
    /// The rows, from top to bottom.
    pub rows: Vec<Row>,
}

/// A value that the reader chooses, and that replaces `$name` in queries and titles.
///
/// Its options come from `label`, `query` or `values`. Without those, the reader types the value.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DashboardVariable)]
pub struct Variable {
    /// Letters, digits and underscores.
    pub name: String,
    /// The caption. The default is the name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub title: String,
    /// Offers the values of this label.
    #[serde(default, skip_serializing_if = "is_default")]
    pub label: String,
    /// With `label`, a selector for the series that have it. Otherwise a PromQL query, whose results
    /// are offered as `name{label="value"} value time`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub query: String,
    /// Offers these values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: Vec<String>,
    /// Keeps the options that match this regular expression, or their first captured group.
    /// Groups named `value` and `text` give what queries get and what the menu shows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub regex: String,
    /// What the menu shows for some of the `values`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub value_names: BTreeMap<String, String>,
    /// The order of the options from `label` or `query`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub order: VariableOrder,
    /// The initial selection. The default is the first option. `$__all` selects all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selected: Vec<String>,
    /// Whether several values can be selected. They expand to a regular expression.
    #[serde(default, skip_serializing_if = "is_default")]
    pub multiple: bool,
    /// Whether "All" is an option.
    #[serde(default, skip_serializing_if = "is_default")]
    pub all: bool,
    /// What "All" expands to. The default matches each option.
    #[serde(default, skip_serializing_if = "is_default")]
    pub all_value: String,
    /// Whether the reader has no control for the variable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hidden: bool,
}

/// The order of a variable's options.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VariableOrder {
    /// Alphabetical, with numbers by their value.
    #[default]
    Ascending,
    /// The reverse of that.
    Descending,
    /// As the query returns them.
    Unsorted,
}

/// Panels under one heading. They fill a grid of 24 columns from left to right.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DashboardRow)]
pub struct Row {
    /// The heading, if any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub title: String,
    /// Whether only the heading is shown at first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub collapsed: bool,
    /// Repeats the row for each selected value of this variable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeat: String,
    /// The panels.
    pub panels: Vec<Panel>,
}

/// One view of the results of some queries.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DashboardPanel)]
pub struct Panel {
    /// The heading.
    pub title: String,
    /// Plain text that explains the panel.
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
    /// How the results are drawn.
    #[serde(default, rename = "type")]
    pub kind: PanelKind,
    /// The queries. Only a panel with `text` or `unsupported` can have none.
    pub queries: Vec<PanelQuery>,
    /// The shortest step and `$__interval` of the queries, such as `10m` or a variable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_interval: String,
    /// Limits the queries to a node name, node set or group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: String,
    /// The width, from 1 to 24 columns. The default is 12.
    #[serde(default, skip_serializing_if = "is_default")]
    pub width: Option<u32>,
    /// The height, from 2 to 40 lines of 38 pixels. The default is 7.
    #[serde(default, skip_serializing_if = "is_default")]
    pub height: Option<u32>,
    /// `bytes`, `bytes/s`, `bits`, `bits/s`, `ratio`, `seconds`, `timestamp`, `celsius`, `hertz`,
    /// `watts`, `1/s`, or any other text to show after the number. The default is the unit of the
    /// query's result.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unit: String,
    /// The factor that converts a value to `unit` for display, such as 0.001 for milliseconds.
    /// Limits, thresholds and names of values apply before it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scale: Option<f64>,
    /// Digits after the decimal point of percentages and plain numbers, up to 10.
    #[serde(default, skip_serializing_if = "is_default")]
    pub decimals: Option<u32>,
    /// The lower end of the scale.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min: Option<f64>,
    /// The upper end of the scale.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max: Option<f64>,
    /// The colours of values, in ascending order. A time series draws them as lines.
    #[serde(default, skip_serializing_if = "is_default")]
    pub thresholds: Vec<Threshold>,
    /// Text to show instead of a value, such as `{"1": "Up"}`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub value_names: BTreeMap<String, String>,
    /// Whether time series are drawn on top of each other.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stacked: bool,
    /// Whether a time series has no legend.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hide_legend: bool,
    /// The columns of the legend.
    #[serde(default, skip_serializing_if = "is_default")]
    pub legend_values: Vec<Reducer>,
    /// How a series becomes the one value of a stat, gauge, bar or table cell.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reduce: Reducer,
    /// Exceptions for some series or table columns, applied in order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<Override>,
    /// Repeats the panel for each selected value of this variable.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeat: String,
    /// Markdown to show in place of results. Scripts, styles and images are left out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: Option<String>,
    /// Why an imported panel cannot be shown. It shows these reasons, and runs no query.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unsupported: Vec<String>,
    /// How an imported panel differs from the original, although its numbers are right.
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: Vec<String>,
    /// Makes the results into values as Grafana does. Of the panel's own options for showing them,
    /// only `unit`, `scale`, `decimals`, `min`, `max` and `thresholds` then apply, as the defaults.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grafana: Option<GrafanaView>,
}

/// The options of an imported panel, as in the JSON model of Grafana 13.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GrafanaView {
    /// The panel's type in Grafana, such as `piechart`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Grafana's `options`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub options: Map<String, Value>,
    /// Grafana's `fieldConfig.defaults`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub defaults: Map<String, Value>,
    /// Grafana's `fieldConfig.overrides`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overrides: Vec<Value>,
    /// Grafana's `transformations`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub transformations: Vec<Value>,
    /// Replaces a time range that ends now, such as `1h` or `now/d`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_from: String,
    /// Moves the time range back, such as `1d`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub time_shift: String,
    /// The number of points from which the step is derived, from 1 to 1000.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_points: Option<u32>,
}

/// How a panel draws its results.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PanelKind {
    /// A line for each series.
    #[default]
    Timeseries,
    /// A number for each series.
    Stat,
    /// A dial for each series.
    Gauge,
    /// A horizontal bar for each series.
    Bars,
    /// A row for each set of labels, with a column for each query.
    Table,
    /// A row of colours over time for each series.
    Heatmap,
}

/// A query of a panel.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PanelQuery {
    /// PromQL, with variables.
    pub expr: String,
    /// The name of each series, in which `{{label}}` is the value of a label.
    #[serde(default, skip_serializing_if = "is_default")]
    pub legend: String,
    /// Whether to evaluate the query only at the end of the time range.
    #[serde(default, skip_serializing_if = "is_default")]
    pub instant: bool,
    /// Replaces the panel's `min_interval`. It also counts as the scrape interval, so
    /// `$__rate_interval` is at least four times as long.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_interval: String,
    /// The name by which the panel's `grafana` options refer to the query.
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: String,
    /// The form in which the panel's `grafana` options get the result.
    #[serde(default, skip_serializing_if = "is_default")]
    pub format: QueryFormat,
}

/// The form of a query's result in Grafana.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = PanelQueryFormat)]
pub enum QueryFormat {
    /// A field for each series.
    #[default]
    Series,
    /// A row for each sample, with a column for each label.
    Table,
    /// A field for each bucket of a histogram, without the counts of the lower buckets.
    Heatmap,
}

/// The colour of values from some level up.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PanelThreshold)]
pub struct Threshold {
    /// The lowest value with this colour. The default is no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub from: Option<f64>,
    /// `green`, `yellow`, `orange`, `red`, `blue`, `purple`, `grey` or `#rrggbb`.
    pub colour: String,
}

/// A function from a series to one value.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = PanelReducer)]
pub enum Reducer {
    /// The latest value.
    #[default]
    Last,
    /// The earliest value.
    First,
    /// The lowest value.
    Min,
    /// The highest value.
    Max,
    /// The average.
    Mean,
    /// The sum of the points.
    Sum,
}

/// Changes how some series or table columns are shown.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PanelOverride)]
pub struct Override {
    /// The name in the legend, or a regular expression between slashes.
    pub series: String,
    /// Another name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rename: String,
    /// A colour, as for thresholds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub colour: String,
    /// Another unit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unit: Option<String>,
    /// The factor that converts a value to that unit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scale: Option<f64>,
    /// Whether to draw the series below the axis.
    #[serde(default, skip_serializing_if = "is_default")]
    pub negative: bool,
    /// Whether to leave the series out of the stack.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unstacked: bool,
    /// Whether to draw a dashed line.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dashed: bool,
    /// Whether to leave the series out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hidden: bool,
}

/// A reason why a file or dashboard cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// The text is not JSON.
    #[error("this is not JSON: {0}; use a file from Grafana or from `peermon dashboard export`")]
    Json(#[from] serde_json::Error),
    /// The JSON is in neither format.
    #[error(
        "this has no `panels` or `rows`; use a dashboard that Grafana exported as JSON, or a \
         file from `peermon dashboard export`"
    )]
    NotADashboard,
    /// A field is unknown or has the wrong type.
    #[error("{0}; correct the field")]
    Field(#[from] serde_path_to_error::Error<serde_json::Error>),
    /// A part of the dashboard breaks a rule.
    #[error("{part} {rule}")]
    Rule {
        /// Such as `the panel "CPU"`.
        part: String,
        /// Such as `must have a width of 1 to 24`.
        rule: String,
    },
}

impl From<Invalid> for Error {
    fn from(invalid: Invalid) -> Error {
        Error::BadRequest(invalid.to_string())
    }
}

impl Dashboard {
    /// Iterates over the panels of all rows.
    pub fn panels(&self) -> impl Iterator<Item = &Panel> {
        self.rows.iter().flat_map(|row| &row.panels)
    }

    /// Checks the limits that the fields document. Queries are checked only when they run.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid::Rule`] for the first violation.
    pub fn validate(&self) -> Result<(), Invalid> {
        let part = "the dashboard";
        require(
            (1..=TITLE_CHARS_MAX).contains(&self.title.trim().chars().count())
                && self.title.len() <= 4 * TITLE_CHARS_MAX
                && !self.title.contains(char::is_control),
            part,
            format!("needs a title of 1 to {TITLE_CHARS_MAX} printable characters"),
        )?;
        require(
            self.panels().count() <= PANELS_MAX && self.rows.len() <= PANELS_MAX,
            part,
            format!("has more than {PANELS_MAX} panels or rows; split it"),
        )?;
        require(
            self.variables.len() <= VARIABLES_MAX,
            part,
            format!("has more than {VARIABLES_MAX} variables; remove some"),
        )?;
        require(
            self.range_seconds
                .is_none_or(|range| (1..=RANGE_SECONDS_MAX).contains(&range)),
            part,
            "needs a time range of 1 second to 10 years",
        )?;

        let mut names = BTreeSet::new();
        for Variable { name, .. } in &self.variables {
            require(
                is_variable_name(name) && names.insert(name),
                &format!("the variable {name:?}"),
                "needs a unique name of letters, digits and underscores",
            )?;
        }
        self.panels().try_for_each(Panel::validate)
    }
}

impl Panel {
    fn validate(&self) -> Result<(), Invalid> {
        let part = &format!("the panel {:?}", self.title);
        let needs_queries = self.text.is_none() && self.unsupported.is_empty();
        require(
            (usize::from(needs_queries)..=QUERIES_MAX).contains(&self.queries.len()),
            part,
            format!("needs 1 to {QUERIES_MAX} queries"),
        )?;
        let points = self.grafana.as_ref().and_then(|view| view.max_points);
        require(
            points.is_none_or(|points| (1..=POINTS_MAX).contains(&points)),
            part,
            format!("needs max_points of 1 to {POINTS_MAX}"),
        )?;
        require(
            self.width
                .is_none_or(|width| (1..=COLUMNS).contains(&width)),
            part,
            format!("needs a width of 1 to {COLUMNS}"),
        )?;
        require(
            self.height
                .is_none_or(|height| (HEIGHT_MIN..=HEIGHT_MAX).contains(&height)),
            part,
            format!("needs a height of {HEIGHT_MIN} to {HEIGHT_MAX}"),
        )?;
        require(
            self.decimals.is_none_or(|count| count <= DECIMALS_MAX),
            part,
            format!("can have at most {DECIMALS_MAX} decimals"),
        )?;
        let of_queries = self.queries.iter().map(|query| &query.min_interval);
        for interval in of_queries.chain([&self.min_interval]) {
            require(
                is_interval(interval),
                part,
                format!("has the invalid min_interval {interval:?}; write it like 30s or 10m"),
            )?;
        }

        let of_thresholds = self.thresholds.iter().map(|step| &step.colour);
        let of_overrides = self.overrides.iter().map(|rule| &rule.colour);
        for colour in of_thresholds.chain(of_overrides.filter(|colour| !colour.is_empty())) {
            require(
                is_colour(colour),
                part,
                format!(
                    "has the unknown colour {colour:?}; use #rrggbb or one of {}",
                    COLOURS.join(", ")
                ),
            )?;
        }
        Ok(())
    }
}

pub(crate) fn is_variable_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether `text` is empty, a duration, or has a variable.
pub(crate) fn is_interval(text: &str) -> bool {
    text.is_empty() || text.contains(['$', '[']) || peermon_promql::notation::duration(text).is_ok()
}

pub(crate) fn is_colour(text: &str) -> bool {
    match text.strip_prefix('#') {
        Some(digits) => digits.len() == 6 && digits.chars().all(|c| c.is_ascii_hexdigit()),
        None => COLOURS.contains(&text),
    }
}

fn require(holds: bool, part: &str, rule: impl Into<String>) -> Result<(), Invalid> {
    if holds {
        return Ok(());
    }
    Err(Invalid::Rule {
        part: part.into(),
        rule: rule.into(),
    })
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
