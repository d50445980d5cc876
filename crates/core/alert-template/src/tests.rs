use crate::zone::{Zone, ZoneOffset};
use crate::*;
use peermon_model::Timestamp;

fn run(text: &str, value: f64) -> Result<String, TemplateError> {
    let labels = [("instance", "db1.example.org:9100"), ("job", "node")];
    let labels = labels.map(|(name, value)| (name.to_string(), value.to_string()));
    expand(text, &labels.into(), value)
}

#[test]
fn variables_and_control_flow_work_as_in_go() {
    for (text, expected) in [
        ("{{ $labels.job }} {{ .Labels.job }}", "node node"),
        ("{{ $value }} {{ .Value }}", "0.25 0.25"),
        (
            "{{ $labels }}",
            "map[instance:db1.example.org:9100 job:node]",
        ),
        (
            "{{ printf \"%.1f%% of %s\" $value $labels.job }}",
            "0.2% of node",
        ),
        ("{{ $value | printf \"%.3f\" }}", "0.250"),
        ("{{ if gt $value 0.5 }}high{{ else }}low{{ end }}", "low"),
        (
            "{{ range $k, $v := $labels }}{{ $k }},{{ end }}",
            "instance,job,",
        ),
        ("{{ with $labels.job }}{{ . | toUpper }}{{ end }}", "NODE"),
        ("a {{- $x := 1 -}} b{{ $x }}", "ab1"),
        (
            "{{ define \"t\" }}{{ .arg1 }}{{ end }}{{ template \"t\" (args 1 2) }}",
            "2",
        ),
    ] {
        assert_eq!(run(text, 0.25).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn missing_label_is_empty_text() {
    for text in [
        "{{ $labels.none }}{{ .Labels.none }}{{ $externalLabels.none }}{{ $externalURL }}",
        "{{ index $labels \"none\" }}",
        "{{ printf \"%s\" $labels.none }}{{ $labels.none | title }}",
        "{{ if ne $labels.none \"\" }}x{{ end }}",
    ] {
        assert_eq!(run(text, 0.0).as_deref(), Ok(""), "{text}");
    }
}

#[test]
fn numbers_are_formatted_as_in_prometheus() {
    for (function, value, expected) in [
        ("", 1_234_567.0, "1.234567e+06"),
        ("", 123_456.5, "123456.5"),
        ("", 0.000_012, "1.2e-05"),
        ("", f64::INFINITY, "+Inf"),
        ("| humanize", 1_234_567.0, "1.235M"),
        ("| humanize", -0.12, "-120m"),
        ("| humanize", 0.0, "0"),
        ("| humanize", f64::NAN, "NaN"),
        ("| humanize1024", 1_048_576.0, "1Mi"),
        ("| humanize1024", 0.12, "0.12"),
        ("| humanizeDuration", 90_061.5, "1d 1h 1m 1s"),
        ("| humanizeDuration", -61.0, "-1m 1s"),
        ("| humanizeDuration", 0.012_345, "12.35ms"),
        ("| humanizePercentage", 0.123_456, "12.35%"),
        ("| humanizePercentage", 1_234.5, "1.234e+05%"),
        (
            "| humanizeTimestamp",
            1_435_065_584.5,
            "2015-06-23 13:19:44.5 +0000 UTC",
        ),
        ("| humanizeTimestamp", 0.0, "1970-01-01 00:00:00 +0000 UTC"),
        ("| humanizeTimestamp", 1e300, "1e+300"),
        ("| toDuration", 5_400.5, "1h30m0.5s"),
    ] {
        let text = format!("{{{{ $value {function} }}}}");
        assert_eq!(run(&text, value).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn text_functions_work_as_in_prometheus() {
    for (call, expected) in [
        ("$labels.instance | stripPort", "db1.example.org"),
        ("$labels.instance | stripDomain", "db1:9100"),
        ("stripPort \"[::1]:80\"", "::1"),
        ("stripPort \"::1\"", "::1"),
        ("stripDomain \"10.0.0.1:80\"", "10.0.0.1:80"),
        (
            "reReplaceAll \"(.*):.*\" \"<$1>\" $labels.instance",
            "<db1.example.org>",
        ),
        ("match \"^db\" $labels.instance", "true"),
        ("title \"disk is-full a_b\"", "Disk Is-Full A_b"),
        ("parseDuration \"1h30m\"", "5400"),
        ("humanize \"2000\"", "2k"),
    ] {
        let text = format!("{{{{ {call} }}}}");
        assert_eq!(run(&text, 0.0).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn mistakes_are_found_without_expanding() {
    for (text, expected) in [
        ("{{ $value | humanise }}", "did you mean `humanize`?"),
        ("\n{{ $label.job }}", "line 2 of the template"),
        ("{{ if $value }}", "needs one {{ end }}"),
        ("a{{ end }}b", "line 1 of the template"),
        ("{{ define \"a\" }}b", "line 1 of the template"),
        ("{{ $value ", "line 1 of the template"),
        (&"x".repeat(5000), "longer than 4096 bytes"),
    ] {
        let error = check(text).expect_err(text).to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn unknown_fields_and_wrong_types_are_found_in_any_branch() {
    for (text, expected) in [
        (
            "{{ if lt $value 0.0 }}{{ .Valeu }}{{ end }}",
            "no field `Valeu`",
        ),
        ("{{ $labels.job.name }}", "a text has no field `name`"),
        (
            "{{ (toTime $labels.at).Fromat `2006` }}",
            "no method `Fromat`",
        ),
        (
            "{{ range query `up` }}{{ else }}{{ .Label.job }}{{ end }}",
            "no field `Label`",
        ),
        (
            "{{ range query `up` }}{{ .Metric }}{{ end }}",
            "use Labels, Value",
        ),
        ("{{ query `up` | value }}", "`value` cannot take a list"),
        ("{{ query `sum(` }}", "`query` is invalid"),
        ("{{ match `(` $labels.job }}", "invalid pattern"),
        ("{{ if gt $value 5 }}{{ end }}", "`gt` cannot take"),
    ] {
        let mistake = check(text).expect(text).mistake.expect(text).to_string();
        assert!(mistake.contains(expected), "{text}: {mistake}");
    }
}

#[test]
fn check_of_a_message_follows_what_it_includes() -> Result<(), TemplateError> {
    let mut templates = Templates::new([].into());
    templates.add_file("{{ define `a` }}{{ .Labels.job }}{{ end }}")?;
    templates.check("{{ range .Alerts }}{{ template `a` . }}{{ end }}")?;
    for text in [
        "{{ template `a` . }}",
        "{{ range .Alerts.Resolved }}{{ .CommonLabels.job }}{{ end }}",
        "{{ .Alerts.Pending }}",
        "{{ (dict `a` .).a.Statsu }}",
        "{{ now | tz .CommonLabels.zone }}",
    ] {
        templates.check(text).expect_err(text);
    }

    templates.add_file("{{ define `__subject` }}{{ .Labels.job }}{{ end }}")?;
    templates
        .check_defaults("slack")
        .expect_err("its title is the subject");
    Ok(())
}

#[test]
fn check_accepts_what_only_some_data_makes_fail() {
    for text in [
        "{{ (index .Alerts 7).Status }}{{ slice .CommonLabels.job 0 9 }}",
        "{{ $last := 0 }}{{ range .Alerts }}{{ if $last }}{{ $last.Status }}{{ end }}{{ $last = . }}{{ end }}",
        "{{ with (dict).absent }}{{ toUpper .name }}{{ end }}",
        "{{ define `a` }}{{ if . }}{{ template `a` slice . 1 }}{{ end }}{{ end }}{{ template `a` .Alerts }}",
    ] {
        assert_eq!(Templates::new([].into()).check(text), Ok(()), "{text}");
    }
}

#[test]
fn newer_functions_of_messages_work() {
    for (call, expected) in [
        (
            "dict `b` (append (list 1) 2.5) `a` `<\"` | toJson",
            r#"{"a":"\u003c\"","b":[1,2.5]}"#,
        ),
        ("urlUnescape `a+b%2Fc`", "a b/c"),
        ("list 1 2.5 `a` true | join `,`", "1,2.5,a,true"),
        ("toDate `2006` `1971` | addDuration `-1h30m`", "31530600000"),
        ("base64encode `a?>` | base64decode", "a?>"),
        ("(now.AddDate 1 1 30).Month", "March"),
        (
            "toDate `2006-01-02` `2024-02-29`",
            "2024-02-29 00:00:00 +0000 UTC",
        ),
        (
            "(mustToDate `Jan _2 06 3:04:05PM Z07:00` `Mar  4 21 1:02:03.5PM -01:30`).UTC",
            "2021-03-04 14:32:03.5 +0000 UTC",
        ),
        ("(toDate `2006` `never`).IsZero", "true"),
        (
            "(mustToDate `2006 002 3PM MST` `2024 060 12AM UTC`).UTC",
            "2024-02-29 00:00:00 +0000 UTC",
        ),
        (
            "(mustToDate `Mon 20060102 05 -0700` `Mon 20240229 07,25 -0130`).UTC",
            "2024-02-29 01:30:07.25 +0000 UTC",
        ),
    ] {
        let text = format!("{{{{ {call} }}}}");
        let result = Templates::new([].into()).expand(&text, &Data::default(), Markup::Text);
        assert_eq!(result.as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn thousand_alerts_fit_in_a_message() {
    let labels =
        (0..20).map(|index| (format!("label{index}"), "a value/of ordinary length".into()));
    let alert = AlertData {
        labels: labels.collect(),
        end: Some(Timestamp(0)),
        ..AlertData::default()
    };
    let data = Data {
        alerts: vec![alert; 1_000],
        ..Data::default()
    };
    let result = Templates::new([].into()).expand(
        "{{ template `telegram.default.message` . }}",
        &data,
        Markup::Html,
    );
    assert_eq!(result.err(), None);
}

#[test]
fn work_recursion_and_output_are_limited() {
    let mut fan_out = String::from("{{define \"t0\"}}{{end}}");
    for level in 1..40 {
        let call = format!("{{{{template \"t{}\"}}}}", level - 1);
        fan_out += &[
            "{{define \"t",
            &level.to_string(),
            "\"}}",
            &call,
            &call,
            "{{end}}",
        ]
        .concat();
    }
    for text in [
        "{{ range 1000000000 }}{{ end }}",
        "{{ range 900 }}0123456789{{ end }}",
        "{{ define \"a\" }}{{ template \"a\" }}{{ end }}{{ template \"a\" }}",
        "{{ $x := \"a\" }}{{ range 100 }}{{ $x = print $x $x }}{{ end }}",
        "{{ $x := 1 }}{{ range 900 }}{{ $x = args $x }}{{ end }}",
        "{{ printf \"%999999999d\" 1 }}",
        "{{ $x := printf \"%8000d\" 1 }}{{ reReplaceAll \"\" $x $x }}",
        &(fan_out + "{{template \"t39\"}}"),
    ] {
        assert_eq!(run(text, 0.0), Err(TemplateError::Limit), "{text}");
    }
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let parentheses = format!("{}1{}", "(".repeat(95), ")".repeat(95));
    for text in [
        format!("{{{{{}}}}}", "(".repeat(4000)),
        "{{if 1}}".repeat(500),
        format!("{{{{if 0}}}}{}{{{{end}}}}", "{{else if 0}}".repeat(310)),
        [
            "{{define \"a\"}}{{template \"a\" ",
            &parentheses,
            "}}{{end}}{{template \"a\"}}",
        ]
        .concat(),
    ] {
        assert!(run(&text, 0.0).is_err(), "{text}");
    }
}

#[test]
fn values_of_a_message_have_limited_size_and_depth() {
    let templates = super::Templates::new(Default::default());
    let large = "{{ range 20 }}{{ $s = print $s $s }}{{ end }}";
    for text in [
        "{{ range 40 }}{{ $s = print $s $s }}{{ end }}",
        "{{ range 40 }}{{ $s = stringSlice $s $s }}{{ end }}",
        "{{ range 150000 }}{{ $s = $s | stringSlice }}{{ end }}",
        &[large, "{{ range 6 }}{{ $s = stringSlice $s $s }}{{ end }}"].concat(),
        &[large, "{{ $s = js $s $s }}"].concat(),
        &[large, &"{{ $t := print $s }}".repeat(10)].concat(),
        &[
            "{{ range 300 }}{{ (dict)",
            &".A".repeat(10_000),
            " }}{{ end }}",
        ]
        .concat(),
    ] {
        let text = ["{{ $s := `ab` }}", text].concat();
        let result = templates.expand(&text, &Default::default(), super::Markup::Text);
        assert_eq!(result, Err(TemplateError::Limit), "{text:.120}");
    }
}

#[test]
fn local_time_of_a_rule_is_that_of_the_settings() {
    let zone = Zone {
        offsets: vec![ZoneOffset(0, 7200)],
        abbreviations: Vec::new(),
    };
    let context = Context::of_site(Some(zone), [].into());
    let text = expand_with(
        "{{ (toTime $value).Local.Hour }}",
        &[].into(),
        0.0,
        &context,
        None,
    );
    assert_eq!(text.as_deref(), Ok("2"));
}
