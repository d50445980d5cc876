//! Formats and parses times as Go does. A Go format string, called a *layout*, shows how the reference time 2006-01-02
//! 15:04:05 -0700 would be written. For example, `15:04` means hours and minutes.

use crate::zone::{Zone, ZoneOffset};
use jiff::Span;
use jiff::civil::DateTime;
use jiff::fmt::strtime::BrokenDownTime;
use peermon_model::Timestamp;
use std::sync::Arc;

/// How Go prints a time.
pub(super) const DEFAULT_LAYOUT: &str = "2006-01-02 15:04:05.999999999 -0700 MST";
pub(super) const JSON_LAYOUT: &str = "2006-01-02T15:04:05.999999999Z07:00";
/// Go's name for the local time zone. Here it means the time zone of the node through which the configuration was
/// submitted, and not that of the node that expands the template.
pub(super) const LOCAL: &str = "Local";
/// The placeholders in a Go time layout, such as `Jan` for the month. The first match in this list is used, so
/// `January` must come before its prefix `Jan`, and likewise for other prefixes.
const FIELDS: &[&str] = &[
    "January", "Jan", "Monday", "Mon", "MST", "2006", "002", "01", "02", "03", "04", "05", "06",
    "15", "_2", "1", "2", "3", "4", "5", "PM", "pm", "-07:00", "-0700", "-07", "Z07:00", "Z0700",
    "Z07",
];

/// A time zone with its name.
#[derive(Debug)]
pub struct Location {
    pub(super) name: String,
    pub(super) zone: Zone,
}

impl Location {
    pub(super) fn utc() -> Arc<Location> {
        Arc::new(Location {
            name: "UTC".into(),
            zone: Zone::default(),
        })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Time {
    pub(super) instant: jiff::Timestamp,
    pub(super) location: Arc<Location>,
}

impl Time {
    /// Go's zero time, the start of the year 1, in Unix nanoseconds. An alert that still fires has it as `.EndsAt`.
    pub(super) const ZERO: i128 = -62_135_596_800_000_000_000;

    /// Creates a time from Unix nanoseconds. Returns `None` if it is outside about the years -9999 to 9999.
    pub(super) fn new(nanoseconds: i128, location: Arc<Location>) -> Option<Time> {
        let instant = jiff::Timestamp::from_nanosecond(nanoseconds).ok()?;
        Some(Time { instant, location })
    }

    /// Converts `time` to UTC. Returns Go's zero time if `time` is `None` or out of range.
    pub(super) fn of(time: Option<Timestamp>) -> Time {
        time.and_then(|time| Time::new(i128::from(time.0) * 1_000, Location::utc()))
            .or_else(|| Time::new(Time::ZERO, Location::utc()))
            .expect("the year 1 is in range")
    }

    pub(super) fn nanoseconds(&self) -> i128 {
        self.instant.as_nanosecond()
    }

    pub(super) fn local(&self) -> DateTime {
        self.location.zone.local(self.instant)
    }

    /// Adds to the date like Go's `AddDate`, and keeps the time of day. Days beyond the end of a month carry over into
    /// the next month: 31 October plus one month is 1 December.
    pub(super) fn add_date(&self, years: i64, months: i64, days: i64) -> Option<Time> {
        let local = self.local();
        let months = years.checked_mul(12)?.checked_add(months)?;
        let months = Span::new().try_months(months).ok()?;
        let days = days.checked_add(i64::from(local.day()) - 1)?;
        let days = Span::new().try_days(days).ok()?;
        let first = local.first_of_month().checked_add(months).ok()?;
        let moved = first.checked_add(days).ok()?;

        let zone = &self.location.zone;
        let estimate = zone.offset(self.instant).to_timestamp(moved).ok()?;
        Some(Time {
            instant: zone.offset(estimate).to_timestamp(moved).ok()?,
            location: Arc::clone(&self.location),
        })
    }

    pub(super) fn format(&self, layout: &str) -> String {
        let mut text = String::new();
        for part in parts(layout) {
            match part {
                Part::Literal(literal) => text += literal,
                Part::Field(name) => text += &field(name, self),
                Part::Fraction(pattern) => {
                    let all = format!("{}{:09}", &pattern[..1], self.local().subsec_nanosecond());
                    let digits = &all[..pattern.len().min(all.len())];
                    text += match pattern.ends_with('9') {
                        true => digits.trim_end_matches('0').trim_end_matches(['.', ',']),
                        false => digits,
                    };
                }
            }
        }
        text
    }

    /// Parses `text` with the Go format string `layout`. The time is taken as UTC unless `text` has an offset.
    pub(super) fn parse(layout: &str, text: &str) -> Option<Time> {
        // Build a `strptime` format and a matching input, for one call to jiff's parser. Both start with a default
        // date, time and offset. The loop appends the fields found in `text`, which override those defaults.
        let mut format = String::from("%F %T %z");
        let mut fields = String::from("0000-01-01 00:00:00 +0000");
        let mut rest = text;
        for part in parts(layout) {
            rest = match part {
                Part::Literal(literal) => rest.strip_prefix(literal)?,
                Part::Fraction(_) => rest,
                Part::Field("MST") => rest.trim_start_matches(|c: char| c.is_ascii_uppercase()),
                Part::Field(name) if name.starts_with('Z') && rest.starts_with('Z') => &rest[1..],
                Part::Field(name) => {
                    let (directive, value) = find_field(name, rest)?;
                    format.extend([" ", directive]);
                    fields.extend([" ", value]);
                    &rest[value.len()..]
                }
            };
        }

        let mut parsed = BrokenDownTime::parse(format, fields).ok()?;
        // Discard the parsed weekday. Go accepts a weekday that contradicts the date, but jiff would reject it.
        parsed.set_weekday(None);
        if parsed.day_of_year().is_some() {
            parsed.set_day(None).ok()?;
        }
        let instant = parsed.to_timestamp().ok().filter(|_| rest.is_empty())?;
        let zone = Zone {
            offsets: vec![ZoneOffset(0, parsed.offset()?.seconds())],
            ..Zone::default()
        };
        Some(Time {
            instant,
            location: Arc::new(Location {
                name: String::new(),
                zone,
            }),
        })
    }
}

enum Part<'a> {
    Literal(&'a str),
    Field(&'a str),
    /// Fractional seconds, such as `.000`, or `.999` which omits trailing zeros.
    Fraction(&'a str),
}

fn parts(mut layout: &str) -> impl Iterator<Item = Part<'_>> {
    std::iter::from_fn(move || {
        // As in Go, a field is not recognised inside a longer word: "Monitor" does not start with the field `Mon`.
        let is_next = |name: &&&str| {
            layout
                .strip_prefix(**name)
                .is_some_and(|rest| match **name {
                    "Jan" | "Mon" => !rest.starts_with(|c: char| c.is_ascii_lowercase()),
                    "_2" => !rest.starts_with("006"),
                    _ => true,
                })
        };
        let part = match (fraction(layout), FIELDS.iter().find(is_next)) {
            (Some(pattern), _) => Part::Fraction(pattern),
            (_, Some(name)) => Part::Field(name),
            _ => Part::Literal(&layout[..layout.chars().next()?.len_utf8()]),
        };
        let (Part::Literal(used) | Part::Field(used) | Part::Fraction(used)) = part;
        layout = &layout[used.len()..];
        Some(part)
    })
}

fn fraction(layout: &str) -> Option<&str> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digit = digits.chars().next().filter(|c| matches!(c, '0' | '9'))?;
    let after = digits.trim_start_matches(digit);
    layout
        .strip_suffix(after)
        .filter(|_| !after.starts_with(|c: char| c.is_ascii_digit()))
}

/// Translates a field of a Go time layout into a `strftime` directive. Returns `None` for time zone fields, such as
/// `MST`.
fn directive(name: &str) -> Option<&'static str> {
    Some(match name {
        "January" => "%B",
        "Jan" => "%b",
        "Monday" => "%A",
        "Mon" => "%a",
        "2006" => "%Y",
        "06" => "%y",
        "002" => "%j",
        "01" => "%m",
        "1" => "%-m",
        "02" => "%d",
        "2" => "%-d",
        "_2" => "%e",
        "15" => "%H",
        "03" => "%I",
        "3" => "%-I",
        "04" => "%M",
        "4" => "%-M",
        "05" => "%S",
        "5" => "%-S",
        "PM" => "%p",
        "pm" => "%P",
        _ => return None,
    })
}

/// Reads the Go layout field `name` from the start of `text`. Returns the `strptime` directive that parses the field,
/// and the prefix of `text` that the directive consumes.
fn find_field<'a>(name: &str, text: &'a str) -> Option<(&'static str, &'a str)> {
    let candidates = match directive(name) {
        // Go accepts a fraction after the seconds, even if the layout has none.
        Some("%S" | "%-S") => vec!["%S.%f", "%S,%f", "%S"],
        Some(directive) => vec![directive],
        None => vec!["%z", "%:::z"],
    };
    candidates.into_iter().find_map(|directive| {
        let (_, length) = BrokenDownTime::parse_prefix(directive, text).ok()?;
        let lacks_digits = matches!(name, "2006" | "06" | "002") && length < name.len();
        (!lacks_digits).then_some((directive, text.get(..length)?))
    })
}

fn field(name: &str, time: &Time) -> String {
    if let Some(directive) = directive(name) {
        return time.local().strftime(directive).to_string();
    }

    let zone = &time.location.zone;
    let offset = zone.offset(time.instant).seconds();
    match name {
        "MST" => {
            let known = zone
                .abbreviations
                .iter()
                .find(|(known, _)| *known == offset);
            match known {
                Some((_, name)) => name.clone(),
                None if offset == 0 => "UTC".into(),
                None => field("-0700", time),
            }
        }
        _ if name.starts_with('Z') && offset == 0 => "Z".into(),
        _ => {
            let sign = if offset < 0 { '-' } else { '+' };
            let (hours, minutes) = (offset.abs() / 3_600, offset.abs() / 60 % 60);
            match &name[3..] {
                "" => format!("{sign}{hours:02}"),
                "00" => format!("{sign}{hours:02}{minutes:02}"),
                _ => format!("{sign}{hours:02}:{minutes:02}"),
            }
        }
    }
}
