//! The manual names every field that a specification can have.

use crate::fields::{FIELDS, Field, NOT_YET, Shape};

const PAGES: [&str; 3] = [
    include_str!("../../../docs/reference/specification.md"),
    include_str!("../../../docs/reference/schedules.md"),
    include_str!("../../../docs/reference/jobs.md"),
];

/// Collects the names of fields, and of the nested fields that this version implements.
fn names(fields: &'static [Field], above: &str, found: &mut Vec<&'static str>) {
    for field in fields {
        found.push(field.name);
        let path = format!("{above}{}", field.name);
        if NOT_YET.contains(&path.as_str()) {
            continue;
        }
        match &field.shape {
            Shape::Map(inner) | Shape::FlagOrMap(inner) => names(inner, &format!("{path}."), found),
            Shape::List(Shape::Map(inner), _) => names(inner, &format!("{path}[]."), found),
            _ => {}
        }
    }
}

#[test]
fn every_field_is_in_the_manual() {
    // The words between backticks.
    let quoted = |page: &&'static str| page.split('`').skip(1).step_by(2).collect::<Vec<_>>();
    let words: Vec<&str> =
        PAGES.iter().flat_map(quoted).flat_map(|text| text.split(|c: char| !c.is_alphanumeric())).collect();
    let mut fields = Vec::new();
    names(FIELDS, "", &mut fields);
    let missing: Vec<_> = fields.into_iter().filter(|name| !words.contains(name)).collect();
    assert!(
        missing.is_empty(),
        "not in docs/reference/specification.md, docs/reference/schedules.md or docs/reference/jobs.md: {missing:?}"
    );
}
