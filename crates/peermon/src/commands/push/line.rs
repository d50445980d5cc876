//! Parses the lines of standard input, such as `app.queue{name="mail"} 12`.

use peermon_api::channels::PushSample;
use peermon_channel::parse_quantity;
use peermon_model::Selector;
use peermon_model::names::NAME_LABEL;

/// Returns `None` for blank lines and comments.
pub(crate) fn parse_line(line: &str, template: &PushSample) -> Result<Option<PushSample>, String> {
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let mut sample = template.clone();
    let end = match line.rfind('}') {
        Some(brace) => brace + 1,
        None if line.contains('{') => return Err("expected `}` after the labels".into()),
        None if sample.metric.is_empty() => line.find([' ', '\t']).unwrap_or(0),
        None => 0,
    };
    match &line[..end] {
        "" | "{}" => {}
        series if series.ends_with('}') => parse_series(series, &mut sample)?,
        name => sample.metric = name.into(),
    }
    if sample.metric.is_empty() {
        return Err("expected NAME VALUE, such as `app.queue 12`".into());
    }
    sample.value = parse_value(line[end..].trim())?;
    Ok(Some(sample))
}

/// Parses `name{a=1,b="x,y"}` or `{"any name",a=1}` into `sample`.
fn parse_series(text: &str, sample: &mut PushSample) -> Result<(), String> {
    let selector = text.parse::<Selector>().map_err(|e| e.to_string())?;
    let names = selector.matchers().iter().map(|one| (one.label(), ()));
    peermon_model::input::unique(names).map_err(|e| e.to_string())?;
    for matcher in selector.matchers() {
        let Some(value) = matcher.required_value() else {
            return Err(format!("expected {}=\"VALUE\"", matcher.label()));
        };
        match matcher.label() {
            NAME_LABEL => sample.metric = value.into(),
            label => _ = sample.labels.insert(label.into(), value.into()),
        }
    }
    Ok(())
}

pub(crate) fn parse_value(text: &str) -> Result<f64, String> {
    match text.to_ascii_lowercase().as_str() {
        "nan" => Ok(f64::NAN),
        "inf" | "+inf" => Ok(f64::INFINITY),
        "-inf" => Ok(f64::NEG_INFINITY),
        _ => parse_quantity(text),
    }
}
