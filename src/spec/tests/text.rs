use super::{parsed, refused};
use crate::WRITTEN_LEN_MAX;

#[test]
fn what_is_no_map_of_fields_is_refused_whole() {
    for (text, reason) in [
        ("", "the specification is empty"),
        ("   \n\n", "the specification is empty"),
        ("# a comment only\n", "the specification is empty"),
        ("---\n", "the specification is empty"),
        ("~", "the specification is empty"),
        ("null", "the specification is empty"),
        ("- name: web", "found a list, expected a map of fields, such as `name: web`"),
        ("hello", "found text `hello`, expected a map"),
        ("3", "found `3`, expected a map"),
        ("name: web\n---\nname: db\n", "several YAML documents"),
        ("name: [web\n", "neither YAML nor JSON"),
        ("name: web\n tag: v1\n", "line 2, `tag: v1`, is not aligned with the lines above it"),
        ("{\"name\": \"web\" \"tag\": \"v1\"}", "at line 1 column"),
        ("{name: web, tag: [}", "at line 1 column 19"),
        ("name: *unknown", "line 1: `*unknown` begins with `*`"),
        ("name: !secret web\ntag: v1", "found the YAML tag `!secret`"),
        ("? [a, b]\n: c", "found a list for the name of a field"),
        ("~: c", "found nothing for the name of a field"),
        ("name: \u{1}", "control characters are not allowed"),
        ("name: web\ntag: v1\n\ttab: x", "line 3 is indented with a tab"),
    ] {
        let mistakes = refused(text).to_string();
        assert!(mistakes.contains(reason), "{text:?}: {mistakes}");
        assert!(!mistakes.contains('\n'), "{text:?}: {mistakes}");
    }
}

/// The YAML parser reports where it stopped. Users need to know why.
#[test]
fn mistakes_of_form_are_reported_by_their_cause() {
    for (lines, reason) in [
        (
            "cronSchedule: */5 * * * *",
            "line 3: `*/5 * * * *` begins with `*`, which has a special meaning in YAML; put it in quotes: `\"*/5 * * * *\"`",
        ),
        ("cronSchedule: * * * * *", "line 3: `* * * * *` begins with `*`"),
        ("cronSchedule: @daily", "line 3: `@daily` begins with `@`"),
        ("args: [-n, %d]", "line 3: `%d` begins with `%`"),
        ("env:\n- {name: A, value: `date`}", "line 4: ``date`` begins with"),
        ("env:\n\t- name: A", "line 4 is indented with a tab; YAML requires spaces"),
        ("```", "line 3 is a Markdown code fence; remove it"),
        ("env:\n- name: A\n  value: a: b", "line 5: `a: b` contains a colon followed by a space; put it in quotes"),
        ("env:\n- name: A\n  value: 'it's'", "line 5: text follows the closing quote"),
        ("env:\n- name: A\n  value: \"C:\\Users\"", "line 5: a backslash in double quotes starts an escape sequence"),
        ("command: \"sh", "the quote at line 3 column 10 is never closed"),
        ("args: [{{ .Values.port }}]", "line 3: `{{` starts a map in YAML"),
        ("env: [{name: A, value: !!binary aGVsbG8=}]", "`!!binary` is not decoded"),
        ("env: [{name: A, value: !pass}]", "line 3: `!pass` begins with `!`"),
        ("name web", "line 3, `name web`, is not a field: expected a colon followed by a space"),
        ("args: [a]}", "line 3 has an unmatched `}`"),
    ] {
        let mistakes = refused(&format!("name: web\ntag: v1\n{lines}\n")).to_string();
        assert!(mistakes.contains(reason), "{lines}\n{mistakes}");
    }
    for (text, reason) in [
        ("```yaml\nname: web\ntag: v1\n```\n", "line 1 is a Markdown code fence"),
        ("name:\u{a0}web\ntag: v1\n", "line 1 contains an invisible character (U+00A0); use a plain space"),
        ("name:\u{a0}web", "it contains an invisible character (U+00A0) instead of a plain space"),
        ("name:web\ntag: v1\n", "line 1: missing space after `name:`"),
        ("name:web\ntag:v1\n", "missing space after `name:`"),
        ("  name: web\n  tag: v1\nreplicas: 2\n", "line 3, `replicas: 2`, is not aligned with the lines above it"),
        ("PORT=8080\n# comment\nA=1\n", "found text `PORT=8080`, expected a map of fields"),
        ("PORT=8080\nA=1\n", "name a file of variables in `envFile`"),
        ("name: web\u{200b}\ntag: v1\n", "contains an invisible character (U+200B)"),
        ("name: \u{430}pp\ntag: v1\n", "contains `\u{430}` (U+0430)"),
    ] {
        let mistakes = refused(text).to_string();
        assert!(mistakes.contains(reason), "{text}\n{mistakes}");
    }
}

#[test]
fn a_text_cannot_cost_more_than_its_size() {
    let long = format!("name: web\ntag: v1\n#{}", "x".repeat(WRITTEN_LEN_MAX));
    assert!(refused(&long).to_string().starts_with("the specification is 10485"), "{}", refused(&long));

    // Ten aliases of ten aliases, and so on: a billion nodes from a few hundred bytes.
    let mut laughs = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..9 {
        let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
        laughs += &format!("a{level}: &a{level} [{aliases}]\n");
    }
    let reason = refused(&laughs).to_string();
    assert!(reason.contains("aliases grow to more than") || reason.contains("repetition limit"), "{reason}");

    let repeated = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), vec!["*a"; 200].join(", "));
    assert!(refused(&repeated).to_string().contains("aliases grow to more than"));

    for (open, reason) in [
        ("[", "too many brackets for YAML"),
        ("{a: ", "too many brackets for YAML"),
        ("a: [", "too many brackets for YAML"),
        ("{\"a\": ", "recursion limit exceeded"),
        ("- ", "recursion limit exceeded"),
        ("? ", "recursion limit exceeded"),
    ] {
        let deep = open.repeat(WRITTEN_LEN_MAX / open.len());
        assert!(refused(&deep).to_string().contains(reason), "{open}: {}", refused(&deep));
    }
}

/// A variable may hold JSON full of brackets, and JSON itself may have any number of them.
#[test]
fn brackets_in_good_measure_are_no_harm() {
    let value = "[{}]".repeat(1_000);
    parsed(&format!("name: web\ntag: v1\nenv: [{{name: A, value: '{value}'}}]"));
    let many = "[{}]".repeat(32_000);
    parsed(&format!(r#"{{"name": "web", "tag": "v1", "env": [{{"name": "A", "value": "{many}"}}]}}"#));
}

#[test]
fn a_flood_of_mistakes_is_cut() {
    let unknown: String = (0..50_000).map(|n| format!("x{n}: 1\n")).collect();
    let twice = "tag: v1\n".repeat(50_000);
    let labels: String = (0..50_000).map(|n| format!("x{n}: '#', ")).collect();
    let long = format!("{}: 1\n", "tag".repeat(200_000));
    for text in [&unknown, &format!("{unknown}{twice}"), &long, &format!("constraints: {{labels: {{{labels}}}}}")] {
        let mistakes = refused(text);
        assert!(mistakes.iter().count() <= 101, "{}", mistakes.iter().count());
    }
    assert!(refused(&unknown).to_string().ends_with("\ntoo many errors; only the first 100 are shown"));
}
