//! Recurring times, in which routes are muted or active.

use peermon_alert_template::Zone;
use peermon_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use utoipa::ToSchema;

/// Alertmanager's names of the days, by their numbers.
pub const WEEKDAYS: [&str; 7] = [
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// The times that are within some range of each field that is set. A range has its first and its last
/// value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TimeInterval {
    /// Minutes of the day, from 0 to 1439.
    pub minutes: Option<Vec<[i32; 2]>>,
    /// Days of the week, from 0 for Sunday.
    pub weekdays: Option<Vec<[i32; 2]>>,
    /// Days of the month, from 1. The last day is also -1.
    pub days_of_month: Option<Vec<[i32; 2]>>,
    /// Months, from 1.
    pub months: Option<Vec<[i32; 2]>>,
    /// Years.
    pub years: Option<Vec<[i32; 2]>>,
    /// The name of the time zone. The default is UTC.
    pub location: Option<String>,
}

/// A range that is invalid for its field of a [`TimeInterval`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid range; write one such as {example}")]
pub struct IntervalError {
    text: String,
    example: &'static str,
}

impl TimeInterval {
    /// Parses Alertmanager's `start_time` and `end_time` into the first and last minute of a range. `end_time` is
    /// exclusive, so the last minute is the one before it.
    ///
    /// # Errors
    ///
    /// Fails unless both are times such as `09:00`, and the start is before the end.
    pub fn parse_times(start: &str, end: &str) -> Result<[i32; 2], IntervalError> {
        let minute = |text: &str| {
            let (hours, minutes) = text.split_once(':')?;
            let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok()?);
            let total = i32::from(hours) * 60 + i32::from(minutes);
            (minutes < 60 && total <= 24 * 60).then_some(total)
        };
        let range = minute(start)
            .zip(minute(end))
            .filter(|(start, end)| start < end);
        range
            .map(|(start, end)| [start, end - 1])
            .ok_or(IntervalError {
                text: format!("{start} to {end}"),
                example: "09:00 to 24:00, and use two for a night",
            })
    }

    /// Parses an entry of `weekdays`.
    ///
    /// # Errors
    ///
    /// Fails unless `text` is a day or a range such as `monday:friday`. One such as `friday:monday` gives two ranges.
    pub fn parse_weekdays(text: &str) -> Result<Vec<[i32; 2]>, IntervalError> {
        let number = |name: &str| Some(WEEKDAYS.iter().position(|day| *day == name)? as i32);
        parse_range(text, number, Some([0, 6]), "monday:friday")
    }

    /// Parses an entry of `days_of_month`.
    ///
    /// # Errors
    ///
    /// Fails unless `text` is a day or a range such as `1:7`. Negative days count from the end of the month.
    pub fn parse_days_of_month(text: &str) -> Result<Vec<[i32; 2]>, IntervalError> {
        // To check the order of a range, assume a month of 28 days: -1 counts as day 28.
        let number = |text: &str| {
            text.parse()
                .ok()
                .filter(|day| *day != 0 && (-31..=31).contains(day))
        };
        let ordinal = |day: i32| if day < 0 { 29 + day } else { day };
        let (first, last) = text.split_once(':').unwrap_or((text, text));
        let range = number(first).zip(number(last));
        let range = range.filter(|(a, b)| ordinal(*a) <= ordinal(*b) && (*a > 0 || *b < 0));
        range.map(|range| vec![range.into()]).ok_or(IntervalError {
            text: text.into(),
            example: "1:7 or -3:-1",
        })
    }

    /// Parses an entry of `months`.
    ///
    /// # Errors
    ///
    /// Fails unless `text` is a month or a range, by name or number. One such as `november:february` gives two ranges.
    pub fn parse_months(text: &str) -> Result<Vec<[i32; 2]>, IntervalError> {
        let named = |name: &str| Some(MONTHS.iter().position(|month| *month == name)? as i32 + 1);
        let number =
            |text: &str| named(text).or(text.parse().ok().filter(|n| (1..=12).contains(n)));
        parse_range(text, number, Some([1, 12]), "january:march or 1:3")
    }

    /// Parses an entry of `years`.
    ///
    /// # Errors
    ///
    /// Fails unless `text` is a year or an ascending range.
    pub fn parse_years(text: &str) -> Result<Vec<[i32; 2]>, IntervalError> {
        parse_range(text, |text| text.parse().ok(), None, "2030:2032")
    }

    pub(super) fn contains(&self, time: Timestamp, zones: &BTreeMap<String, Zone>) -> bool {
        let zone = self.location.as_ref().and_then(|name| zones.get(name));
        let Ok(time) = jiff::Timestamp::from_microsecond(time.0) else {
            return false;
        };
        let local = zone.unwrap_or(&Zone::default()).local(time);
        let days = i32::from(local.days_in_month());
        let range = |[first, last]: [i32; 2]| -> RangeInclusive<i32> {
            let from_start = |value: i32| if value < 0 { days + value + 1 } else { value };
            from_start(first)..=from_start(last)
        };
        let fields = [
            (
                &self.minutes,
                i32::from(local.hour()) * 60 + i32::from(local.minute()),
            ),
            (
                &self.weekdays,
                local.weekday().to_sunday_zero_offset().into(),
            ),
            (&self.days_of_month, local.day().into()),
            (&self.months, local.month().into()),
            (&self.years, local.year().into()),
        ];
        fields.into_iter().all(|(ranges, value)| {
            ranges
                .as_ref()
                .is_none_or(|all| all.iter().any(|one| range(*one).contains(&value)))
        })
    }
}

/// Parses a value or a range. If the values are a `cycle`, a range can pass its end.
fn parse_range(
    text: &str,
    number: impl Fn(&str) -> Option<i32>,
    cycle: Option<[i32; 2]>,
    example: &'static str,
) -> Result<Vec<[i32; 2]>, IntervalError> {
    let lower = text.to_lowercase();
    let (first, last) = lower.split_once(':').unwrap_or((&lower, &lower));
    match (number(first), number(last), cycle) {
        (Some(first), Some(last), _) if first <= last => Ok(vec![[first, last]]),
        (Some(first), Some(last), Some([start, end])) => Ok(vec![[first, end], [start, last]]),
        _ => Err(IntervalError {
            text: text.into(),
            example,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_alert_template::ZoneOffset;

    #[test]
    fn all_fields_must_contain_the_local_time() -> Result<(), IntervalError> {
        let interval = TimeInterval {
            minutes: Some(vec![TimeInterval::parse_times("22:00", "24:00")?]),
            weekdays: Some(TimeInterval::parse_weekdays("Monday:friday")?),
            days_of_month: Some(TimeInterval::parse_days_of_month("-2:-1")?),
            months: Some(TimeInterval::parse_months("november:february")?),
            years: None,
            location: Some("east".into()),
        };
        let zone = Zone {
            offsets: vec![ZoneOffset(0, 3_600)],
            ..Zone::default()
        };
        let zones = [("east".into(), zone)].into();
        for (time, expected) in [
            ("2028-02-28T21:00:00Z", true),
            ("2028-02-29T22:59:59Z", true),
            ("2028-02-29T23:00:00Z", false),
            ("2028-02-28T20:59:00Z", false),
            ("2028-02-25T21:00:00Z", false),
            ("2027-02-28T21:00:00Z", false),
        ] {
            let at = Timestamp::parse_rfc3339(time).expect("a time");
            assert_eq!(interval.contains(at, &zones), expected, "{time}");
        }
        assert_eq!(
            TimeInterval::parse_weekdays("friday:monday")?,
            [[5, 6], [0, 1]]
        );
        assert!(TimeInterval::parse_years("2032:2030").is_err());
        assert!(TimeInterval::parse_times("22:00", "07:00").is_err());
        assert!(TimeInterval::parse_days_of_month("-1:5").is_err());
        Ok(())
    }
}
