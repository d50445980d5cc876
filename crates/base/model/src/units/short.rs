//! Formats values for fixed-width columns.

/// Formats a size in 5 cells, using powers of 1024: `24.1G`.
pub fn short_bytes(n: f64) -> String {
    short(n, 1024.0, &["", "K", "M", "G", "T", "P", "E"])
}

/// Formats bytes per second in 5 cells, using powers of 1000: `1.2M`.
pub fn short_rate(n: f64) -> String {
    short(n, 1000.0, &["", "k", "M", "G", "T", "P"])
}

/// Formats a number in 5 cells: `0.12`, `12.3`, `123`, `12.3k`.
pub fn short_number(n: f64) -> String {
    let a = n.abs();
    if a < 9.995 {
        format!("{n:.2}")
    } else if a < 99.95 {
        format!("{n:.1}")
    } else {
        short(n, 1000.0, &["", "k", "M", "G", "T", "P"])
    }
}

/// Formats an integer in 5 cells: `64`, `12.3k`.
pub fn short_count(n: f64) -> String {
    short(n, 1000.0, &["", "k", "M", "G", "T", "P"])
}

/// Formats a ratio as a percentage in 4 cells: `7%`, `100%`.
pub fn short_percent(ratio: f64) -> String {
    if ratio.is_finite() {
        format!("{:.0}%", (ratio * 100.0).clamp(-99.0, 999.0))
    } else {
        "?".into()
    }
}

/// Formats a duration in 4 cells: `0.4s`, `12s`, `3m`, `5h`, `12d`.
pub fn short_seconds(s: f64) -> String {
    if !s.is_finite() {
        "?".into()
    } else if s < 9.95 {
        format!("{s:.1}s")
    } else if s < 99.5 {
        format!("{s:.0}s")
    } else if s < 5_970.0 {
        format!("{:.0}m", s / 60.0)
    } else if s < 99.5 * 3600.0 {
        format!("{:.0}h", s / 3600.0)
    } else {
        format!("{:.0}d", (s / 86_400.0).min(999.0))
    }
}

/// Formats a latency in 6 cells: `42 µs`, `0.4 ms`, `12 ms`, `1.2 s`.
pub fn short_latency(s: f64) -> String {
    if !s.is_finite() {
        return "?".into();
    }
    let (n, name) = match s.abs() {
        a if a < 99.5e-6 => (s * 1e6, "µs"),
        a if a < 0.9995 => (s * 1e3, "ms"),
        _ => (s.clamp(-99.0, 9999.0), "s"),
    };
    if n.abs() < 9.95 && name != "µs" {
        format!("{n:.1} {name}")
    } else {
        format!("{n:.0} {name}")
    }
}

/// Formats `n` in at most 5 cells. Each suffix stands for `base` times the previous one.
fn short(n: f64, base: f64, suffixes: &[&str]) -> String {
    let mut n = n;
    let mut i = 0;
    if !n.is_finite() {
        return "?".into();
    }
    while n.abs() >= 999.5 && i + 1 < suffixes.len() {
        n /= base;
        i += 1;
    }
    let name = suffixes[i];
    if i == 0 || n.abs() >= 99.95 {
        format!("{n:.0}{name}")
    } else {
        format!("{n:.1}{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_formats_fit_their_width() {
        const G: f64 = 1024.0 * 1024.0 * 1024.0;
        for (actual, expected) in [
            (short_bytes(0.0), "0"),
            (short_bytes(24.1 * G), "24.1G"),
            (short_bytes(1023.0 * G), "1.0T"),
            (short_bytes(512.0 * G), "512G"),
            (short_bytes(f64::NAN), "?"),
            (short_rate(999.0), "999"),
            (short_rate(999.6), "1.0k"),
            (short_rate(1.25e6), "1.2M"),
            (short_number(0.123), "0.12"),
            (short_number(9.996), "10.0"),
            (short_number(17.25), "17.2"),
            (short_number(12_345.0), "12.3k"),
            (short_percent(0.996), "100%"),
            (short_percent(0.0), "0%"),
            (short_latency(0.0), "0 µs"),
            (short_latency(42e-6), "42 µs"),
            (short_latency(0.000_42), "0.4 ms"),
            (short_latency(0.9996), "1.0 s"),
            (short_latency(1e9), "9999 s"),
            (short_seconds(0.42), "0.4s"),
            (short_seconds(9.96), "10s"),
            (short_seconds(3000.0), "50m"),
            (short_seconds(1e6), "12d"),
        ] {
            assert_eq!(actual, expected);
        }

        let mut n = 1e-3;
        while n < 1e15 {
            for text in [
                short_bytes(n),
                short_rate(n),
                short_number(n),
                short_count(n),
            ] {
                assert!(text.len() <= 5, "{n}: {text}");
            }
            assert!(short_latency(n).chars().count() <= 6, "{n}");
            assert!(
                short_seconds(n).len() <= 4 && short_percent(n).len() <= 4,
                "{n}"
            );
            n *= 1.07;
        }
    }
}
