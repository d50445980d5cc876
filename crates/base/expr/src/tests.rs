use crate::limits::{LENGTH_MAX, NODES_MAX};
use crate::schema::{Row, Schema, Type};
use crate::{Compiled, Dimension, Expression};
use peermon_model::Unit;

mod properties;

/// The names in the test schema. Those starting with `gone.` have no value in [`TestRow`].
const METRICS: &[(&str, Type)] = &[
    ("cpu.busy", Type::Number(Unit::Ratio)),
    ("cpu.threads", Type::Number(Unit::Count)),
    ("load.1", Type::Number(Unit::Count)),
    ("mem.available", Type::Number(Unit::Bytes)),
    ("mem.total", Type::Number(Unit::Bytes)),
    ("net.rx.rate", Type::Number(Unit::BytesPerSecond)),
    ("nic.speed", Type::Number(Unit::BitsPerSecond)),
    ("age", Type::Number(Unit::Seconds)),
    ("temperature.max", Type::Number(Unit::Celsius)),
    ("gone.number", Type::Number(Unit::Count)),
    ("gone.text", Type::Text),
    ("gone.truth", Type::Bool),
    ("zone", Type::Text),
    ("os.kernel", Type::Text),
    ("label.big", Type::Text),
    ("label.small", Type::Text),
    ("label.gpu-type", Type::Text),
    ("state", Type::Choice(&["alive", "suspect", "down"])),
    ("me", Type::Bool),
];

struct TestSchema;

impl Schema for TestSchema {
    type Key = &'static str;
    fn find(&self, name: &str) -> Option<(&'static str, Type)> {
        METRICS.iter().find(|w| w.0 == name).copied()
    }
    fn names(&self, visit: &mut dyn FnMut(&str)) {
        METRICS.iter().for_each(|w| visit(w.0));
    }
}

struct TestRow;

impl Row<&'static str> for TestRow {
    fn number(&self, key: &&'static str) -> Option<f64> {
        Some(match *key {
            "cpu.busy" => 0.25,
            "cpu.threads" => 8.0,
            "load.1" => 2.0,
            "mem.available" => 4e9,
            "mem.total" => 16e9,
            "net.rx.rate" => 50e6,
            "nic.speed" => 1e9,
            "age" => 0.5,
            "temperature.max" => 61.0,
            _ => return None,
        })
    }
    fn text<'a>(&'a self, key: &'a &'static str) -> Option<&'a str> {
        Some(match *key {
            "zone" => "rack-7",
            "os.kernel" => "6.1.0-18-amd64",
            "label.big" => "yes",
            "label.gpu-type" => "a100",
            "state" => "alive",
            _ => return None,
        })
    }
    fn boolean(&self, key: &&'static str) -> Option<bool> {
        (*key == "me").then_some(true)
    }
}

fn parse(text: &str) -> Expression {
    text.parse().unwrap_or_else(|e| panic!("{text}\n{e}"))
}

#[test]
fn conditions_evaluate_to_true_false_or_unknown() {
    let check = |text: &str, expected: Option<bool>| {
        let condition = parse(text)
            .condition(&TestSchema)
            .unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(condition.evaluate(&TestRow), expected, "{text}");
    };

    check("mem.available > 3GB", Some(true));
    check("mem.available >= 4 GiB", Some(false));
    check("cpu.busy < 25%", Some(false));
    check("cpu.busy <= 25%", Some(true));
    check("net.rx.rate < 50% * nic.speed", Some(true));
    check("nic.speed == 1Gbit/s && nic.speed == 125MB/s", Some(true));
    check("age * 120 == 1m", Some(true));
    check("age < 1500ms", Some(true));
    check("age > 1h || age < 1min", Some(true));
    check("temperature.max > 60C", Some(true));
    check("load.1 / cpu.threads < 0.3", Some(true));
    check("mem.available / mem.total == 25%", Some(true));
    check("mem.available > 0", Some(true));
    check("-load.1 + 3 > 0", Some(true));
    check("mem.total - mem.available > 10GB", Some(true));
    check("1 + 2 * 3 == load.1 + 5", Some(true));
    check("8 - 4 - 2 == load.1", Some(true));
    check("8 / 2 / 2 == load.1", Some(true));
    check("net.rx.rate * age == 25MB", Some(true));
    check("zone == \"rack-7\" and not zone == 'rack-8'", Some(true));
    check("zone != \"rack-7\"", Some(false));
    check("zone ~ \"rack-*\"", Some(true));
    check("zone !~ \"rack-?\"", Some(false));
    check("zone in (\"rack-6\", \"rack-7\")", Some(true));
    check("zone not in (\"rack-6\", \"rack-7\")", Some(false));
    check("load.1 in (1, 2)", Some(true));
    check("load.1 in (-1, 3)", Some(false));
    check("state == \"alive\" && me", Some(true));
    check("me == (load.1 > 3)", Some(false));
    check("!me || !(load.1 > 3)", Some(true));
    check("tag(big) && !tag(small)", Some(true));
    check(
        "tag(\"gpu-type\") && label.\"gpu-type\" == \"a100\"",
        Some(true),
    );
    check("contains(os.kernel, \"amd\")", Some(true));
    check("starts_with(os.kernel, zone)", Some(false));
    check("ends_with(os.kernel, \"64\")", Some(true));
    check("version_at_least(os.kernel, \"5.10\")", Some(true));
    check("version_at_least(os.kernel, \"6.2\")", Some(false));

    // Unknown values.
    check("gone.number > 1", None);
    check("gone.number == gone.number", None);
    check("gone.number > 1 && cpu.busy > 90%", Some(false));
    check("cpu.busy > 90% && gone.number > 1", Some(false));
    check("gone.number > 1 && cpu.busy < 90%", None);
    check("gone.number > 1 || cpu.busy < 90%", Some(true));
    check("cpu.busy < 90% || gone.truth", Some(true));
    check("gone.number > 1 || cpu.busy > 90%", None);
    check("!gone.truth", None);
    check("gone.text == \"\"", None);
    check("gone.text not in (\"a\")", None);
    check("gone.number not in (1)", None);
    check("label.small !~ \"*\"", None);
    check(
        "known(gone.number) || known(gone.text) || known(gone.truth)",
        Some(false),
    );
    check("known(cpu.busy) && known(zone) && known(me)", Some(true));
    check("default(gone.number, 3) > 2", Some(true));
    check("default(gone.text, zone) == \"rack-7\"", Some(true));
    check(
        "default(gone.truth, false) || default(me, false)",
        Some(true),
    );
    check("load.1 / gone.number > 0", None);
    check("load.1 / (load.1 - 2) > 0", None);
    check("known(load.1 / (load.1 - 2))", Some(false));
    check("sqrt(0 - load.1) > 0", None);
    check("min(load.1, gone.number) > 0", None);
    check("max(gone.number, load.1) > 0", None);
    check("if(gone.truth, true, true)", None);
    check("default(cpu.busy, 1) == 1", Some(false));
    check("known(cpu.busy) == true", Some(true));
    check("1e308 * cpu.threads > 1", None);

    // Numeric functions.
    check("min(cpu.threads, 4, load.1) == 2", Some(true));
    check("max(mem.available, 5GB) == 5GB", Some(true));
    check("abs(1 - load.1) == 1", Some(true));
    check(
        "floor(load.1 / 4 * 3) == 1 && ceil(load.1 / 4 * 3) == 2 && round(load.1 / 4 * 3) == 2",
        Some(true),
    );
    check(
        "sqrt(cpu.threads * load.1) == 4 && log2(cpu.threads) == 3",
        Some(true),
    );
    check(
        "if(me, load.1, 7) == 2 && if(me, zone, \"\") == \"rack-7\" && if(!me, false, true)",
        Some(true),
    );
    check("true", Some(true));
    check("false && gone.truth", Some(false));
}

#[test]
fn errors_have_message_span_and_hint() {
    let check = |text: &str, message: &str, marked: &str, hint: &str| {
        let error = match text.parse::<Expression>() {
            Err(e) => e,
            Ok(e) => e
                .condition(&TestSchema)
                .err()
                .unwrap_or_else(|| panic!("{text} should be rejected")),
        };
        assert_eq!(
            (
                error.message(),
                &text[error.range()],
                error.hint().unwrap_or("")
            ),
            (message, marked, hint),
            "{text}\n{error}"
        );
    };

    check("", "empty expression", "", "example: cpu.busy < 50%");
    check(
        "cpu.bsy < 1",
        "unknown metric cpu.bsy",
        "cpu.bsy",
        "did you mean cpu.busy?",
    );
    check(
        "available > 1GB",
        "unknown metric available",
        "available",
        "did you mean mem.available?",
    );
    check(
        "mem.free > 1GB",
        "unknown metric mem.free",
        "mem.free",
        "similar metrics: mem.available, mem.total",
    );
    check(
        "node_load5 > 1",
        "unknown metric node_load5",
        "node_load5",
        "nodes are chosen by their vitals and facts, such as load.1; `peermon metrics` lists the \
         other series, which `peermon query` can test",
    );
    check(
        "zone == rack",
        "unknown metric rack",
        "rack",
        "write \"rack\" for a string, or tag(rack) to test for a label",
    );
    check(
        "label.gpu-type == \"x\"",
        "unknown metric label.gpu",
        "label.gpu",
        "quote name segments that contain special characters: label.\"gpu-type\"",
    );
    check(
        "mem.available > 4",
        "mem.available is a size in bytes, but 4 is a number without a unit",
        "mem.available > 4",
        "add a unit, e.g. 4GiB",
    );
    check(
        "5 < age",
        "5 is a number without a unit, but age is a duration",
        "5 < age",
        "add a unit, e.g. 5s",
    );
    check(
        "age + mem.total > 1s",
        "age is a duration, but mem.total is a size in bytes",
        "age + mem.total",
        "values must have compatible units to be compared or added",
    );
    check(
        "max(0, load.1, mem.available) > 4GiB",
        "load.1 is a number without a unit, but mem.available is a size in bytes",
        "mem.available",
        "values must have compatible units to be compared or added",
    );
    check(
        "cpu.busy < 80",
        "80 is out of range: cpu.busy is a ratio from 0 to 1",
        "80",
        "write 80%",
    );
    check(
        "120% > cpu.busy",
        "120% is out of range: cpu.busy is a ratio from 0 to 1",
        "120%",
        "use a value from 0% to 100%",
    );
    check(
        "cpu.busy in (1, 2)",
        "2 is out of range: cpu.busy is a ratio from 0 to 1",
        "2",
        "write 2%",
    );
    check(
        "mem.available > 4gib",
        "\"gib\" is not a unit",
        "gib",
        "write GiB",
    );
    check(
        "mem.total > 5Gb",
        "\"Gb\" is not a unit",
        "Gb",
        "write GB or Gbit/s",
    );
    check(
        "age > 5parsec",
        "\"parsec\" is not a unit",
        "parsec",
        "valid units include % KiB MiB GiB MB GB MB/s Gbit/s us ms s min h d /s MHz GHz C",
    );
    check(
        "cpu.busy",
        "expected a condition, found a ratio from 0 to 1",
        "cpu.busy",
        "compare it: cpu.busy < 50%",
    );
    check(
        "zone && me",
        "expected a condition, found a string",
        "zone",
        "compare it: zone == \"...\"",
    );
    check(
        "zone == 7",
        "zone is a string, but 7 is a number without a unit",
        "zone == 7",
        "put strings in quotes: \"7\"",
    );
    check(
        "os.kernel >= \"6.1\"",
        "strings cannot be ordered",
        "os.kernel >= \"6.1\"",
        "for versions, write version_at_least(os.kernel, \"6.1\")",
    );
    check(
        "state == \"alvie\"",
        "invalid value \"alvie\"",
        "\"alvie\"",
        "did you mean \"alive\"?",
    );
    check(
        "state in (\"on\")",
        "invalid value \"on\"",
        "\"on\"",
        "expected one of alive, suspect, down",
    );
    check(
        "zone ~ os.kernel",
        "expected a quoted string",
        "os.kernel",
        "patterns and versions must be string literals",
    );
    check(
        "version_at_least(os.kernel, \"x\")",
        "a version must contain a number",
        "\"x\"",
        "e.g. \"6.1\"",
    );
    check(
        "4GB > 1GB",
        "this comparison is always true: it uses no metric",
        "4GB > 1GB",
        "",
    );
    check(
        "me && 'zone' == 'b'",
        "this comparison is always false: it uses no metric",
        "'zone' == 'b'",
        "write metric names without quotes",
    );
    check(
        "load.1 / (2 - 2) > 1",
        "division by zero",
        "load.1 / (2 - 2)",
        "",
    );
    check(
        "sqrt(1 - 2) > load.1",
        "undefined result: overflow, or an invalid argument to sqrt or log2",
        "sqrt(1 - 2)",
        "",
    );
    check(
        "log2(mem.total) > 1",
        "log2 expects a number without a unit, found a size in bytes",
        "mem.total",
        "divide by a value of the same unit first",
    );
    check(
        "mem.total*mem.total*mem.total*mem.total*mem.total > 1",
        "the exponent of the resulting unit is too large",
        "mem.total*mem.total*mem.total*mem.total*mem.total",
        "divide by a value of the same unit first",
    );
    check(
        "knwn(me)",
        "unknown function knwn",
        "knwn",
        "did you mean known?",
    );
    check(
        "known()",
        "known takes 1 argument, not 0",
        "known()",
        "usage: known(METRIC)",
    );
    check(
        "min(1) > 2",
        "min takes 2 to 8 arguments, not 1",
        "min(1)",
        "usage: min(A, B, ...)",
    );
    check(
        "if(me, 1, zone) > 1",
        "mismatched types: a number without a unit and a string",
        "if(me, 1, zone)",
        "both values must have the same type",
    );
    check(
        "load.1 = 2",
        "unexpected character '='",
        "=",
        "use == to compare",
    );
    check(
        "me & me",
        "unexpected character '&'",
        "&",
        "use && or `and`",
    );
    check(
        "me [",
        "unexpected character '['",
        "[",
        "use parentheses for grouping",
    );
    check(
        "1 < load.1 < 3",
        "comparisons cannot be chained",
        "<",
        "write a < b && b < c",
    );
    check("(me", "unclosed parenthesis: expected \")\"", "(", "");
    check("me)", "unmatched closing parenthesis", ")", "");
    check(
        "me me",
        "expected an operator",
        "me",
        "join conditions with && or ||",
    );
    check(
        "me &&",
        "unexpected end of expression",
        "",
        "add the missing value",
    );
    check("&& me", "expected a value", "&&", "");
    check(
        "me, me",
        "unexpected comma outside a function call or list",
        ",",
        "join conditions with && or ||",
    );
    check(
        "zone in \"a\"",
        "expected an operator",
        "\"a\"",
        "put the list in parentheses: zone in (\"a\", \"b\")",
    );
    check(
        "zone in (a)",
        "lists can contain only numbers and strings",
        "a",
        "put strings in quotes: \"a\"",
    );
    check(
        "zone == \"a",
        "unterminated string",
        "\"a",
        "add a closing \"",
    );
    check(
        "zone == \"\\n\"",
        "invalid escape: only quotes and backslashes can be escaped",
        "\\",
        "",
    );
    check(
        "label. == 1",
        "a name cannot end with a dot",
        ".",
        "quote name segments that contain special characters: label.\"gpu-type\"",
    );
    check(
        "load.1 > 1e999",
        "the number is too large",
        "1e999",
        "the maximum is 1e308",
    );
    check(
        "mem.total > 1e308GB",
        "the number is too large",
        "1e308GB",
        "the maximum is 1e308",
    );
}

#[test]
fn carets_mark_the_error_span() {
    let check = |text: &str, expected: &str| {
        let e = text
            .parse::<Expression>()
            .and_then(|e| e.condition(&TestSchema))
            .expect_err(text);
        assert_eq!(e.to_string(), expected);
    };
    check(
        "zone == \"ü\" && zne == \"\"",
        "column 16: unknown metric zne\n  zone == \"ü\" && zne == \"\"\n                 ^^^\n  \
         did you mean zone?",
    );
    check(
        "me\n  && mee",
        "column 6: unknown metric mee\n    && mee\n       ^^^\n  did you mean me?",
    );
    check(
        "me &&",
        "column 6: unexpected end of expression\n  me &&\n       ^\n  add the missing value",
    );

    // A long line is cropped around the error.
    let e = format!("{} && mee", ["me"; 60].join(" && "))
        .parse::<Expression>()
        .expect("valid syntax")
        .condition(&TestSchema);
    let e = e.expect_err("a mistyped name");
    assert_eq!(e.column(), 361);
    let rendered = e.to_string();
    let lines: Vec<_> = rendered.lines().collect();
    let caret = lines[2].find('^').expect("a caret");
    assert_eq!(&lines[1][caret..caret + 3], "mee");
    assert!(lines.iter().all(|l| l.len() <= 104), "{rendered}");
}

#[test]
fn exceeding_a_limit_is_an_error() {
    let check = |text: &str, message: &str| {
        let e = text.parse::<Expression>().expect_err(message);
        assert!(e.message().contains(message), "{e}");
        // The error stays short however long the input is.
        assert!(e.to_string().len() < 1_000, "{e}");
    };

    check(&"x".repeat(LENGTH_MAX + 1), "the maximum is 4096");
    check(&"é".repeat(LENGTH_MAX), "the maximum is 4096");
    check(
        &vec!["1"; LENGTH_MAX / 3 + 1].join("||"),
        "more than 400 terms",
    );
    check(
        &format!("zone in ({})", vec!["'\"\"\"\"\"\"\"\"'"; 350].join(",")),
        "in canonical form",
    );
    check(
        &format!("{}me{}", "(".repeat(33), ")".repeat(33)),
        "nested more than 32 deep",
    );
    check(
        &format!("{}me", "!".repeat(1000)),
        "nested more than 32 deep",
    );
    check(
        &format!("{}1", "-".repeat(1000)),
        "nested more than 32 deep",
    );
    check(
        &format!("{}me", "not ".repeat(1000)),
        "nested more than 32 deep",
    );
    check(
        &format!("{}me", "known(".repeat(600)),
        "nested more than 32 deep",
    );

    let names = |n: usize| vec!["me"; n].join("&&");
    parse(&names(NODES_MAX / 2));
    check(&names(NODES_MAX / 2 + 1), "more than 400 terms");
    parse(&format!("{}me{}", "(".repeat(32), ")".repeat(32)));
}

#[test]
fn evaluation_stops_at_step_limit() {
    let hostile = format!("os.kernel ~ \"{}\"", "*0".repeat(1000));
    let condition = parse(&hostile).condition(&TestSchema).expect("a condition");
    struct TextRow(String);
    impl Row<&'static str> for TextRow {
        fn number(&self, _: &&'static str) -> Option<f64> {
            None
        }
        fn text<'a>(&'a self, _: &'a &'static str) -> Option<&'a str> {
            Some(&self.0)
        }
        fn boolean(&self, _: &&'static str) -> Option<bool> {
            None
        }
    }

    assert_eq!(
        condition.evaluate(&TextRow("0".repeat(1_000_000))),
        None,
        "should reach the step limit"
    );
    assert_eq!(condition.evaluate(&TextRow("0".repeat(999))), Some(false));
}

#[test]
fn non_finite_inputs_are_unknown() {
    struct NumberRow(f64);
    impl Row<&'static str> for NumberRow {
        fn number(&self, _: &&'static str) -> Option<f64> {
            Some(self.0)
        }
        fn text<'a>(&'a self, _: &'a &'static str) -> Option<&'a str> {
            None
        }
        fn boolean(&self, _: &&'static str) -> Option<bool> {
            None
        }
    }

    let condition = parse("load.1 < 5")
        .condition(&TestSchema)
        .expect("a condition");
    let measure = parse("load.1").measure(&TestSchema).expect("a number");
    for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        assert_eq!(condition.evaluate(&NumberRow(value)), None);
        assert_eq!(measure.value(&NumberRow(value)), None);
        assert_eq!(measure.values(&NumberRow(value)), [("load.1", None)]);
    }
}

#[test]
fn measures_report_value_and_dimension() {
    let check = |text: &str, value: f64, dimension: Dimension| {
        let m = parse(text)
            .measure(&TestSchema)
            .unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(
            (m.value(&TestRow), m.dimension()),
            (Some(value), dimension),
            "{text}"
        );
    };
    check(
        "mem.available / (1 + load.1 / cpu.threads)",
        3.2e9,
        Dimension::BYTES,
    );
    check("nic.speed", 125e6, Dimension::BYTES_PER_SECOND);
    check("mem.available / nic.speed", 32.0, Dimension::SECONDS);
    check("1 / age", 2.0, Dimension::PER_SECOND);

    let c = parse(
        "mem.available > 1GB && load.1 < gone.number && mem.available < 1TB && state == zone && me",
    )
    .condition(&TestSchema);
    let c = c.expect("a condition");
    assert_eq!(
        c.names().collect::<Vec<_>>(),
        [
            "mem.available",
            "load.1",
            "gone.number",
            "state",
            "zone",
            "me"
        ]
    );
    let values = c.values(&TestRow);
    let values: Vec<_> = values
        .iter()
        .map(|(n, v)| format!("{n}={}", v.as_deref().unwrap_or("?")))
        .collect();
    assert_eq!(
        values,
        [
            "mem.available=3.7 GiB",
            "load.1=2",
            "gone.number=?",
            "state=\"alive\"",
            "zone=\"rack-7\"",
            "me=true"
        ]
    );

    assert!(matches!(
        parse("me").compile(&TestSchema),
        Ok(Compiled::Condition(_))
    ));
    assert!(matches!(
        parse("load.1").compile(&TestSchema),
        Ok(Compiled::Measure(_))
    ));
    assert!(
        parse("zone")
            .compile(&TestSchema)
            .is_err_and(|e| e.message() == "expected a condition or a number, found a string")
    );
}
