//! `crates/peermon/tests/alerts/dialect.rs` compares the syntax with Prometheus's.

use super::*;
use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

#[test]
fn only_an_anchored_pattern_matches_a_line_break_with_a_dot() -> Result<(), PatternError> {
    assert!(Pattern::matcher("a.b")?.is_match("a\nb"));
    assert!(!Pattern::matcher("a|b")?.is_match("ab"));
    assert!(!Pattern::matcher("a")?.is_match("a\n"));
    assert!(!Pattern::new("a.b")?.is_match("a\nb"));
    assert!(Pattern::new("a.b")?.is_match("-a-b-"));
    Ok(())
}

#[test]
fn replacements_follow_go() -> Result<(), PatternError> {
    for (pattern, text, template, expected) in [
        ("a*", "baaéc", "-", "-b-é-c-"),
        (r"\B", "aé€", "-", "aé-€-"),
        ("(?<n>a)|(?<n>b)", "ab", "<$n>", "<a><b>"),
        ("(a)", "a", "$1x ${1}x $$1 $01 $2 ${1 $", " ax $1   ${1 $"),
        ("(a)", "a", "$18446744073709551615", ""),
        ("(a){0}(b)", "b", "$1-$2", "-b"),
        ("(?U)a+", "aa", "-", "--"),
    ] {
        let replaced = Pattern::new(pattern)?.replace_all(text, |found| found.expand(template));
        assert_eq!(replaced, expected, "{pattern}");
    }
    Ok(())
}

#[test]
fn escaped_text_matches_itself() -> Result<(), PatternError> {
    let text: String = (' '..='~').chain(['\n', 'é']).collect();
    assert!(Pattern::matcher(&Pattern::escape(&text))?.is_match(&text));
    Ok(())
}

#[test]
fn no_character_outside_the_cased_ranges_has_another_case() {
    let ranges = syntax::CASED.map(|(first, last)| ClassUnicodeRange::new(first, last));
    let mut others = ClassUnicode::new(ranges);
    others.negate();
    for range in others.ranges() {
        // Planes 2 to 16 have only ideographs, tags and private characters.
        let range = ClassUnicodeRange::new(range.start(), range.end().min('\u{1ffff}'));
        let mut folded = ClassUnicode::new([range]);
        folded.case_fold_simple();
        assert_eq!(folded.ranges(), [range]);
    }
}

#[test]
fn memory_covers_the_pattern_and_a_search() -> Result<(), PatternError> {
    let groups = "(.*)".repeat(20);
    for text in ["a", r"\pL{30}", ".{0,1000}", "(?:a?){999}", &groups] {
        let pattern = Pattern::anchored(text)?;
        pattern.captures("aaaaaaaaéé");
        let used = pattern.search(|vm, cache| vm.get_nfa().memory_usage() + cache.memory_usage());
        assert!(used < pattern.memory_bytes(), "{text}");
    }
    Ok(())
}

#[test]
fn expensive_patterns_are_refused() {
    for text in [
        "(a{999}){999}".into(),
        r"\pL{500}".into(),
        "(.*)".repeat(300),
        format!("[{}]", r"\pL".repeat(100)),
        "(".repeat(100) + &")".repeat(100),
        "a?".repeat(5_000),
        "a|".repeat(100_000),
        names(8_000).join("|"),
    ] {
        let error = Pattern::new(&text).err();
        assert_eq!(error, Some(PatternError::TooLarge), "{text:.20}");
    }
    assert!(Pattern::new(&format!("a{}", r"*\Q\E".repeat(500))).is_err());
}

#[test]
fn long_texts_match_as_they_do_without_the_dfa() -> Result<(), PatternError> {
    for (source, has_dfa) in [
        (".*/(docker|pods|snap)/.*", true),
        (r"(?i).*\bZÜRICH$", true),
        (r"/*\pL{30}", false),
    ] {
        for pattern in [Pattern::new(source)?, Pattern::matcher(source)?] {
            for end in [
                "",
                "pods/a\nb",
                "pod/",
                "zürich",
                "azürich",
                &"é".repeat(30),
            ] {
                let text = "/".repeat(100) + end;
                assert_eq!(
                    pattern.is_match(&text),
                    pattern.captures(&text).is_some(),
                    "{source} {end}"
                );
            }
            assert_eq!(
                pattern.0.dfa.get().map(Option::is_some),
                Some(has_dfa),
                "{source}"
            );
        }
    }
    Ok(())
}

/// Returns distinct names that have little in common.
fn names(count: u64) -> Vec<String> {
    let name = |n: u64| {
        format!(
            "{:x}-{n}.site{}.example.org",
            n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32,
            n % 2
        )
    };
    (0..count).map(name).collect()
}

#[test]
fn long_list_works_anywhere_in_a_pattern() -> Result<(), PatternError> {
    let names = names(2_000);
    let plain = names.join("|");
    let escaped = plain.replace('.', r"\.");
    for text in [
        format!("({escaped}):9100"),
        format!("^({escaped})(:[0-9]+)?$"),
        format!(".*({escaped}).*"),
        format!("(?i)({escaped}):.*"),
        format!("({plain}):9100"),
        escaped.replace('|', ":.*|") + ":.*",
    ] {
        for pattern in [Pattern::matcher(&text)?, Pattern::anchored(&text)?] {
            for name in names.iter().step_by(97) {
                assert!(pattern.is_match(&format!("{name}:9100")), "{text:.40}");
                assert!(!pattern.is_match(&format!("{}:9100", &name[..name.len() - 1])));
            }
        }
    }
    Ok(())
}

#[test]
fn list_matches_like_its_first_entry_that_does() -> Result<(), PatternError> {
    const PARTS: [&str; 12] = [
        "a", "a", "a", "b", "b", "b", "1", "A", ".", "a*", "b??", "[ab]",
    ];
    let mut state = 1_u64;
    let mut below = |count: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % count
    };

    for round in 0..300 {
        let [start, end] = [(); 2].map(|()| PARTS[below(PARTS.len())].repeat(below(2)));
        let flags = ["", "(?i)"][round % 2];
        let entries = Vec::from_iter((0..8 + below(40)).map(|_| {
            let middle = String::from_iter((0..below(5)).map(|_| PARTS[below(PARTS.len())]));
            format!("{start}{middle}{end}")
        }));
        let list = entries.join("|");
        let first = Pattern::anchored(&format!("{flags}({list}).*"))?;
        let whole = Pattern::matcher(&format!("{flags}{list}"))?;
        let mut singles = Vec::new();
        for entry in &entries {
            let first = Pattern::anchored(&format!("{flags}({entry}).*"))?;
            singles.push((first, Pattern::anchored(&format!("{flags}{entry}"))?));
        }

        for _ in 0..20 {
            let text = String::from_iter((0..below(7)).map(|_| ['a', 'b', 'A', '1'][below(4)]));
            let group = |pattern: &Pattern| Some(pattern.captures(&text)?.get(1)?.len());
            let expected = singles.iter().find_map(|(single, _)| group(single));
            assert_eq!(group(&first), expected, "{flags}{list} {text}");
            let expected = singles.iter().any(|(_, single)| single.is_match(&text));
            assert_eq!(whole.is_match(&text), expected, "{flags}{list} {text}");
        }
    }
    Ok(())
}
