//! Formats times with Go's layouts, which spell out 2006-01-02 15:04:05 in the zone -0700.

use crate::zone::Zone;
use peermon_model::Timestamp;
use time::OffsetDateTime;

/// How Go prints a time.
pub(super) const DEFAULT_LAYOUT: &str = "2006-01-02 15:04:05.999999999 -0700 MST";
/// The fields of a layout. One that starts with another comes before it.
const FIELDS: &[&str] = &[
    "January", "Jan", "Monday", "Mon", "MST", "2006", "002", "01", "02", "03", "04", "05", "06",
    "15", "_2", "1", "2", "3", "4", "5", "PM", "pm", "-07:00", "-0700", "-07", "Z07:00", "Z0700",
    "Z07",
];

pub(super) fn format(at: Timestamp, zone: &Zone, layout: &str) -> String {
    let Some(time) = zone.local(at) else {
        return String::new();
    };
    let mut text = String::new();
    let mut rest = layout;
    while let Some(character) = rest.chars().next() {
        let name = FIELDS.iter().find(|name| rest.starts_with(**name));
        let used = if let Some((length, digits)) = fraction(rest, time) {
            text += &digits;
            length
        } else if let Some(name) = name.filter(|_| !rest.starts_with("_2006")) {
            text += &field(name, time, zone);
            name.len()
        } else {
            text.push(character);
            character.len_utf8()
        };
        rest = &rest[used..];
    }
    text
}

/// Formats a leading `.000`, or `.999` which omits trailing zeros. Also returns its length.
fn fraction(layout: &str, time: OffsetDateTime) -> Option<(usize, String)> {
    let digits = layout.strip_prefix(['.', ','])?;
    let digit = digits.chars().next().filter(|c| matches!(c, '0' | '9'))?;
    let after = digits.trim_start_matches(digit);
    if after.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let count = digits.len() - after.len();
    let text = format!("{}{:09}", &layout[..1], time.nanosecond());
    let mut text = &text[..=count.min(9)];
    if digit == '9' {
        text = text.trim_end_matches('0').trim_end_matches(['.', ',']);
    }
    Some((count + 1, text.into()))
}

fn field(name: &str, time: OffsetDateTime, zone: &Zone) -> String {
    let padded = |number: u8| format!("{number:0width$}", width = name.len());
    let offset = time.offset().whole_seconds();
    match name {
        "January" => time.month().to_string(),
        "Jan" => time.month().to_string()[..3].into(),
        "Monday" => time.weekday().to_string(),
        "Mon" => time.weekday().to_string()[..3].into(),
        "2006" => format!("{:04}", time.year()),
        "06" => format!("{:02}", time.year() % 100),
        "002" => format!("{:03}", time.ordinal()),
        "01" | "1" => padded(time.month().into()),
        "02" | "2" => padded(time.day()),
        "_2" => format!("{:2}", time.day()),
        "15" => padded(time.hour()),
        "03" | "3" => padded((time.hour() + 11) % 12 + 1),
        "04" | "4" => padded(time.minute()),
        "05" | "5" => padded(time.second()),
        "PM" => if time.hour() < 12 { "AM" } else { "PM" }.into(),
        "pm" => if time.hour() < 12 { "am" } else { "pm" }.into(),
        "MST" => {
            let known = zone
                .abbreviations
                .iter()
                .find(|(known, _)| *known == offset);
            known.map_or("UTC", |(_, name)| name).into()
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
