//! Decides by lists of what is understood whether a panel can be shown.
//!
//! Each option is applied, or known not to change a value. Any other option may decide the numbers,
//! so the panel shows its name in their place. The lists are words that are separated by spaces.

use super::{list, text};
use serde_json::{Map, Value};

/// The options of one object in Grafana's model.
pub(super) struct Options {
    /// What messages call one of them.
    pub(super) noun: &'static str,
    pub(super) applied: &'static str,
    /// These change only the appearance, or Grafana itself no longer reads them.
    pub(super) harmless: &'static str,
}

/// A panel keeps the options of the types that it had before, so all types share these lists.
pub(super) const PANEL: Options = Options {
    noun: "option",
    applied: "type title description gridPos span height datasource targets fieldConfig options \
        transformations interval maxDataPoints timeFrom timeShift repeat alert \
        aliasColors bars lines points legend nullPointMode percentage stack seriesOverrides xaxis \
        yaxes y_formats thresholds decimals format colors colorBackground colorValue gauge \
        mappingType valueMaps rangeMaps valueName tableColumn prefix postfix columns styles sort \
        transform content mode dataFormat yAxis",
    harmless: "id key links transparent pluginVersion repeatDirection repeatIteration maxPerRow \
        minSpan cacheTimeout queryCachingTTL hideTimeOverride editable error isNew scopedVars \
        libraryPanel collapsed panels renderer fill fillGradient linewidth pointradius dashes \
        dashLength spaceLength steppedLine hiddenSeries tooltip grid yaxis x-axis y-axis \
        leftYAxisLabel rightYAxisLabel timeRegions paceLength zerofill resolution scale annotate \
        loadingEditor spyable interactive legend_counts timezone mappingTypes nullText sparkline \
        colorPrefix colorPostfix prefixFontSize postfixFontSize valueFontSize fontSize pageSize \
        scroll showHeader filterNull style cards color heatmap hideZeroBuckets highlightCards \
        reverseYBuckets tooltipDecimals xAxis xBucketNumber xBucketSize yBucketBound \
        yBucketNumber yBucketSize pieType legendType breakPoint combine strokeWidth \
        autoMigrateFrom titleSize",
};

pub(super) const VIEW: Options = Options {
    noun: "option",
    applied: "reduceOptions textMode colorMode showPercentChange legend displayLabels footer \
        sortBy frameIndex xField stacking calculate cellValues yAxis filterValues rowsFrame \
        content mode prefix postfix showHeader",
    harmless: "tooltip tooltipOptions graph graphMode justifyMode orientation text wideLayout \
        percentChangeColorMode alertThreshold dataLinks showThresholdLabels showThresholdMarkers \
        minVizHeight minVizWidth maxVizHeight sizing displayMode namePlacement showUnfilled \
        valueMode cellHeight showTypeIcons enablePagination frozenColumns \
        maxRowHeight disableKeyboardEvents alignValue mergeValues rowHeight showValue perPage \
        colWidth calculation cellGap cellRadius color exemplars selectionMode pieType sort \
        barRadius barWidth groupWidth fullHighlight colorByField xTickLabelRotation \
        xTickLabelSpacing xTickLabelMaxLength code timezone annotations barShape barWidthFactor \
        effects endpointMarker segmentCount segmentSpacing shape sparkline neutral",
};

pub(super) const REDUCTION: Options = Options {
    noun: "option of the calculation",
    applied: "calcs fields values limit",
    harmless: "",
};

/// The defaults of all fields, and the properties of overrides.
pub(super) const FIELD: Options = Options {
    noun: "field option",
    applied: "unit numberUnit decimals min max fieldMinMax displayName noValue nullValueMode color \
        mappings thresholds custom",
    harmless: "links actions unitScale description filterable path writeable",
};

pub(super) const CUSTOM: Options = Options {
    noun: "field option",
    applied: "stacking transform axisPlacement axisSoftMin axisSoftMax hideFrom hidden lineStyle \
        thresholdsStyle cellOptions displayMode footer scaleDistribution",
    harmless: "drawStyle fillOpacity fillColor fillBelowTo lineWidth lineColor lineInterpolation \
        gradientMode showPoints showValues pointSize pointColor pointSymbol barAlignment \
        barWidthFactor barMaxWidth spanNulls insertNulls axisLabel axisWidth axisBorderShow \
        axisCenteredZero axisColorMode axisGridShow softMin softMax align width minWidth inspect \
        filterable sortable wrapText wrapHeaderText tooltip styleField neutral",
};

pub(super) const QUERY: Options = Options {
    noun: "query option",
    applied: "expr refId legendFormat format instant range interval hide datasource",
    // The last ones remain from the editors of other data sources.
    harmless: "intervalFactor step metric exemplar editorMode key requestId queryType \
        disableTextWrap fullMetaSearch includeNullMetadata useBackend calculatedInterval \
        datasourceErrors errors prometheusLink legendLink utcOffsetSec intervalMs maxDataPoints \
        datasourceId showingGraph showingTable valueWithRefId interval_factor dateTimeType \
        alias bucketAggs metrics query timeField target dsType groupBy measurement policy \
        resultFormat select tags orderByTime rawQuery type aggregator downsampleAggregator \
        downsampleFillPolicy fields function column series",
};

pub(super) const OLD_SERIES: Options = Options {
    noun: "series override",
    applied: "alias yaxis color transform stack dashes legend hiddenSeries lines bars points \
        nullPointMode",
    harmless: "fill fillGradient fillBelowTo linewidth pointradius dashLength spaceLength \
        steppedLine zindex hideTooltip",
};

pub(super) const OLD_COLUMN: Options = Options {
    noun: "column style",
    applied: "pattern alias type unit decimals colorMode colors thresholds mappingType valueMaps \
        rangeMaps",
    harmless: "align dateFormat link linkUrl linkTooltip linkTargetBlank preserveFormat sanitize",
};

/// The web UI runs these with Grafana's own library, except for `configFromData`.
const TRANSFORMATIONS: &str = "calculateField concatenate configFromData convertFieldType \
    ensureColumns filterByRefId filterByValue filterFields filterFieldsByName filterFrames \
    formatString formatTime groupBy groupingToMatrix joinByField labelsToFields limit merge noop \
    order organize reduce rename renameByRegex seriesToColumns seriesToRows sortBy transpose";
const CALCULATION_MODES: &str = "reduceRow cumulativeFunctions windowFunctions binary unary index";
const CONFIGURED_FROM_DATA: &str = "min max threshold1 unit decimals displayName __ignore";
const MATCHERS: &str = "byName byNames byRegexp byRegexpOrNames byType byTypes byFrameRefID \
    byValue numeric time";
/// Besides the percentiles `p1` to `p99`.
const REDUCERS: &str = "sum max min logmin mean variance stdDev last median first count countAll \
    range diff diffperc delta step firstNotNull lastNotNull changeCount distinctCount allIsZero \
    allIsNull allValues uniqueValues avg current total";
const MAPPINGS: &str = "value range regex special";
const CELLS: &str = "auto color-text color-background color-background-solid gauge basic \
    gradient-gauge lcd-gauge json-view pill markdown";

/// What is wrong with a panel.
#[derive(Default)]
pub(super) struct Findings {
    /// Why its numbers could differ from Grafana's.
    pub(super) unsupported: Vec<String>,
    /// What is missing or looks different, although the numbers are right.
    pub(super) notes: Vec<String>,
}

impl Findings {
    /// Records that something, such as `the transformation "x"`, is not supported.
    pub(super) fn refuse(&mut self, what: &str) {
        add_once(&mut self.unsupported, format!("{what} is not supported"));
    }

    pub(super) fn note(&mut self, note: &str) {
        add_once(&mut self.notes, note.into());
    }

    /// Refuses a name that is neither empty nor in the list `known`.
    pub(super) fn require(&mut self, noun: &str, name: &Value, known: &str) {
        if is_set(name) && !has(known, text(name)) {
            self.refuse(&format!("the {noun} {name}"));
        }
    }

    /// Returns the options of an object that are applied, and refuses those that are unknown.
    pub(super) fn sift(&mut self, json: &Value, options: &Options) -> Map<String, Value> {
        let entries = json.as_object().into_iter().flatten();
        entries
            .filter(|(name, value)| self.is_applied(name, value, options) && !value.is_null())
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Returns whether an option is applied, and refuses it if it is unknown.
    pub(super) fn is_applied(&mut self, name: &str, value: &Value, options: &Options) -> bool {
        let is_applied = has(options.applied, name);
        // AngularJS left its `$$hashKey` in saved files.
        if !is_applied && is_set(value) && !has(options.harmless, name) && !name.starts_with("$$") {
            self.refuse(&format!("the {} {name:?}", options.noun));
        }
        is_applied
    }

    /// Checks the value of an applied option of a field.
    pub(super) fn check_field_option(&mut self, name: &str, value: &Value) {
        match name {
            "mappings" => {
                for mapping in list(value) {
                    self.require("value mapping", &mapping["type"], MAPPINGS);
                }
            }
            "transform" => self.require("transform", value, "negative-Y constant"),
            "stacking" => self.require("stacking", &value["mode"], "none normal percent"),
            "cellOptions" => self.require("cell type", &value["type"], CELLS),
            "displayMode" => self.require("cell type", value, CELLS),
            "footer" => self.check_reducers(&value["reducers"]),
            "displayName" if text(value).contains("__cell") || text(value).contains("__data") => {
                self.refuse(&format!("the display name {value}"));
            }
            _ => {}
        }
    }

    pub(super) fn check_matcher(&mut self, matcher: &Value) {
        if !has(MATCHERS, text(&matcher["id"])) {
            self.refuse(&format!("an override that matches {}", matcher["id"]));
        }
        self.require("scope of an override", &matcher["scope"], "series");
    }

    pub(super) fn check_transformation(&mut self, json: &Value) {
        let (id, options) = (text(&json["id"]), &json["options"]);
        if !has(TRANSFORMATIONS, id) {
            return self.refuse(&format!("the transformation {id:?}"));
        }
        if id == "calculateField" {
            self.require("calculation", &options["mode"], CALCULATION_MODES);
        }
        if id == "configFromData" {
            for mapping in list(&options["mappings"]) {
                let key = &mapping["handlerKey"];
                self.require("option from a query", key, CONFIGURED_FROM_DATA);
            }
        }
        for reducer in reducers_in(options) {
            self.check_reducer(reducer);
        }
    }

    pub(super) fn check_reducers(&mut self, names: &Value) {
        for name in list(names) {
            self.check_reducer(name);
        }
    }

    fn check_reducer(&mut self, name: &Value) {
        let rank = text(name).strip_prefix('p').map(str::parse::<u8>);
        if !matches!(rank, Some(Ok(1..=99))) {
            self.require("calculation", name, REDUCERS);
        }
    }
}

/// Returns the reducers that the options of a transformation name.
pub(super) fn reducers_in(options: &Value) -> Vec<&Value> {
    let mut names = Vec::from_iter(list(&options["reducers"]));
    let fields = options["fields"].as_object().into_iter().flatten();
    for (_, field) in fields.filter(|(_, field)| field["operation"] == "aggregate") {
        names.extend(list(&field["aggregations"]));
    }
    names.extend(options["reduce"].get("reducer"));
    names
}

pub(super) fn has(words: &str, word: &str) -> bool {
    words.split_whitespace().any(|known| known == word)
}

/// Returns whether an option is neither absent, off nor empty.
pub(super) fn is_set(json: &Value) -> bool {
    match json {
        Value::Null => false,
        Value::Bool(is_on) => *is_on,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => fields.values().any(is_set),
    }
}

/// The first few findings say enough, and a file can have any number.
fn add_once(texts: &mut Vec<String>, text: String) {
    const TEXTS_MAX: usize = 8;
    if texts.len() < TEXTS_MAX && !texts.contains(&text) {
        texts.push(text);
    }
}
