//! Numbers and times as Go and Prometheus print them.

const LARGE_PREFIXES: [&str; 8] = ["k", "M", "G", "T", "P", "E", "Z", "Y"];
const BINARY_PREFIXES: [&str; 8] = ["ki", "Mi", "Gi", "Ti", "Pi", "Ei", "Zi", "Yi"];
const SMALL_PREFIXES: [&str; 8] = ["m", "u", "n", "p", "f", "a", "z", "y"];

/// Formats like Go's `%g`, with `digits` significant digits. If `digits` is `None`, uses as many as the value needs.
pub(super) fn general(value: f64, digits: Option<usize>) -> String {
    if value.is_nan() {
        return "NaN".into();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.into();
    }

    let scientific = match digits {
        Some(digits) => format!("{value:.*e}", digits - 1),
        None => format!("{value:e}"),
    };
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..digits.unwrap_or(6) as i32).contains(&exponent) {
        return scientific.parse().unwrap_or(value).to_string();
    }
    let mantissa: f64 = mantissa.parse().unwrap_or(value);
    format!("{mantissa}e{exponent:+03}")
}

fn short(value: f64) -> String {
    general(value, Some(4))
}

pub(super) fn humanize(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return short(value);
    }
    if value.abs() >= 1.0 {
        return scale_down(value, 1000.0, LARGE_PREFIXES);
    }

    let mut value = value;
    let mut prefix = "";
    for next in SMALL_PREFIXES {
        if value.abs() >= 1.0 {
            break;
        }
        prefix = next;
        value *= 1000.0;
    }
    format!("{}{prefix}", short(value))
}

pub(super) fn humanize_1024(value: f64) -> String {
    scale_down(value, 1024.0, BINARY_PREFIXES)
}

fn scale_down(mut value: f64, base: f64, prefixes: [&str; 8]) -> String {
    let mut prefix = "";
    for next in prefixes {
        if value.abs() < base || !value.is_finite() {
            break;
        }
        prefix = next;
        value /= base;
    }
    format!("{}{prefix}", short(value))
}

pub(super) fn humanize_duration(seconds: f64) -> String {
    if !seconds.is_finite() {
        return short(seconds);
    }
    if seconds.abs() < 60.0 {
        return format!("{}s", humanize(seconds));
    }

    let sign = if seconds < 0.0 { "-" } else { "" };
    let total = seconds.abs() as u64;
    match [
        total / 86_400,
        total / 3600 % 24,
        total / 60 % 60,
        total % 60,
    ] {
        [0, 0, minutes, seconds] => format!("{sign}{minutes}m {seconds}s"),
        [0, hours, minutes, seconds] => format!("{sign}{hours}h {minutes}m {seconds}s"),
        [days, hours, minutes, seconds] => format!("{sign}{days}d {hours}h {minutes}m {seconds}s"),
    }
}

pub(super) fn humanize_percentage(ratio: f64) -> String {
    format!("{}%", short(ratio * 100.0))
}

/// Formats nanoseconds like Go's `time.Duration`, as in `1h30m0s`.
pub(super) fn go_duration(length: i64) -> String {
    const MINUTE: u64 = 60_000_000_000;
    let sign = if length < 0 { "-" } else { "" };
    let nanos = length.unsigned_abs();
    let rest = (nanos % MINUTE) as f64;
    match nanos {
        0 => "0s".into(),
        1..1_000 => format!("{sign}{nanos}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", rest / 1e3),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", rest / 1e6),
        _ => match [nanos / MINUTE / 60, nanos / MINUTE % 60] {
            [0, 0] => format!("{sign}{}s", rest / 1e9),
            [0, minutes] => format!("{sign}{minutes}m{}s", rest / 1e9),
            [hours, minutes] => format!("{sign}{hours}h{minutes}m{}s", rest / 1e9),
        },
    }
}
