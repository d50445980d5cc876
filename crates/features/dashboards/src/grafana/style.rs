//! Colours, thresholds and value mappings.

use super::{list, number, text};
use crate::Threshold;
use crate::model::{COLOURS, is_colour};
use serde_json::{Value, json};

/// Converts Grafana's absolute thresholds.
pub(super) fn thresholds(json: &Value) -> Vec<Threshold> {
    let steps = list(&json["steps"]).iter().enumerate();
    let steps = steps.map(|(index, step)| Threshold {
        // The first step has no lower limit, whatever its value.
        from: number(&step["value"]).filter(|_| index > 0),
        colour: colour(text(&step["color"])).unwrap_or_else(|| "grey".into()),
    });
    steps.collect()
}

/// Rewrites the value mappings of versions before 8. Current ones stay as they are.
pub(super) fn mappings(json: &Value) -> Value {
    let upgrade = |old: &Value| {
        if old["options"].is_object() {
            return Some(old.clone());
        }
        let result = json!({"text": old["text"]});
        let is_range = old["type"] == 2 || (old["type"] != 1 && old.get("from").is_some());
        let keys: &[&str] = if is_range {
            &["from", "to"]
        } else {
            &["value"]
        };
        if keys.iter().any(|key| old[key] == "null") {
            return Some(
                json!({"type": "special", "options": {"match": "null", "result": result}}),
            );
        }
        if is_range {
            let (from, to) = (number(&old["from"]), number(&old["to"]));
            let options = json!({"from": from, "to": to, "result": result});
            return from
                .or(to)
                .map(|_| json!({"type": "range", "options": options}));
        }
        let value = match number(&old["value"]) {
            Some(value) => value.to_string(),
            None => old["value"].as_str().filter(|v| !v.is_empty())?.into(),
        };
        Some(json!({"type": "value", "options": {value: result}}))
    };
    list(json).iter().filter_map(upgrade).collect()
}

/// Converts a name such as `dark-red`, `#rgb`, `#rrggbb` or `rgba(…)`. Transparency is dropped.
fn colour(text: &str) -> Option<String> {
    let hue = text.rsplit('-').next().unwrap_or_default();
    let colour = if COLOURS.contains(&hue) {
        hue.to_string()
    } else if let Some(digits) = text.strip_prefix('#') {
        let repeats = if digits.len() == 3 { 2 } else { 1 };
        let digits = digits.chars().flat_map(|c| std::iter::repeat_n(c, repeats));
        std::iter::once('#').chain(digits.take(6)).collect()
    } else {
        let (_, channels) = text.strip_prefix("rgb")?.split_once('(')?;
        let mut channels = channels.split([',', ')']);
        let mut next = || channels.next()?.trim().parse::<u8>().ok();
        format!("#{:02x}{:02x}{:02x}", next()?, next()?, next()?)
    };
    is_colour(&colour).then_some(colour)
}
