//! Tests of the fields that CI files use: titles, matrices, shells, conditions and concurrency.

use std::collections::BTreeMap;

use super::concurrency::Group;
use super::flat::{Library, flat};
use super::recipe::{Context, Recipe, Shell};
use super::{Step, Work, Workflow, filled_prompt, workflow_schema};

fn parsed(rest: &str) -> Workflow {
    Workflow::parse(&format!("name: w\n{rest}")).unwrap_or_else(|mistakes| panic!("{rest}\n{mistakes}"))
}

fn recipes(workflow: &Workflow) -> Vec<&Recipe> {
    let jobs = workflow.steps.iter().filter_map(|step| match &step.work {
        Work::Job { recipe, .. } => Some(&**recipe),
        _ => None,
    });
    jobs.collect()
}

fn titles(workflow: &Workflow) -> Vec<String> {
    workflow.steps.iter().map(Step::title).collect()
}

#[test]
fn free_text_in_name_is_a_title() {
    let workflow = parsed(
        "steps:
  - {name: Run the tests, run: a}
  - {name: Run the tests, run: a}
  - {name: 'Build (release)', id: getVersion, run: a}
  - {name: 构建, run: a, needs: ['Build (release)', run-the-tests], if: steps.getVersion.state == 'succeeded'}
  - {name: Lint, run: a, matrix: {os: [a]}}
  - {name: lint, run: a}
  - {name: 'Test on ${{ matrix.os }}', run: a, matrix: {os: [x, y]}}",
    );
    let names: Vec<&str> = workflow.steps.iter().map(|step| step.name.as_str()).collect();
    assert_eq!(names, ["run-the-tests", "step-2", "getVersion", "step-4", "step-5", "lint", "test-on", "test-on"]);
    assert_eq!(titles(&workflow)[2..], ["Build (release)", "构建", "Lint (a)", "lint", "Test on x", "Test on y"]);
    assert_eq!((&workflow.steps[3].link.needs[..], &workflow.steps[5].title), (&[0, 2][..], &None));
}

#[test]
fn included_steps_have_the_title_of_their_uses_step() {
    struct Inner;
    impl Library for Inner {
        fn get(&self, _: &str) -> Result<Workflow, String> {
            Ok(parsed("steps: [{name: a, run: a}, {name: Step B, run: b}]"))
        }

        fn is_foreign(&self, _: &str, _: &str) -> bool {
            false
        }
    }
    let steps = flat(&parsed("steps: [{name: Run CI, uses: inner}, {name: u, uses: inner}]"), &Inner).unwrap().steps;
    let names: Vec<&str> = steps.iter().map(|(step, _)| step.name.as_str()).collect();
    assert_eq!(names, ["run-ci/a", "run-ci/step-b", "u/a", "u/step-b"]);
    let titles: Vec<String> = steps.iter().map(|(step, _)| step.title()).collect();
    assert_eq!(titles, ["Run CI / a", "Run CI / Step B", "u/a", "u / Step B"]);
}

#[test]
fn exclude_removes_combinations_and_include_extends_or_adds_them() {
    let of = |matrix: &str| titles(&parsed(&format!("steps: [{{name: t, run: x, matrix: {matrix}}}]")));
    assert_eq!(of("{a: [1, 2], b: [x, y], exclude: [{a: 1}, {a: 2, b: y}]}"), ["t (2, x)"]);
    // Added values can be replaced, and added combinations are not extended.
    let include = "[{c: all}, {a: 2, c: two}, {a: 3}, {a: 3, c: three}]";
    assert_eq!(
        of(&format!("{{a: [1, 2], include: {include}}}")),
        ["t (1, all)", "t (2, two)", "t (3)", "t (3, three)"]
    );
    assert_eq!(of("{a: [1, 2], exclude: [{a: 1}], include: [{a: 1, b: x}]}"), ["t (2)", "t (1, x)"]);
    assert_eq!(of("{include: [{a: 1}, {b: 2}]}"), ["t (1)", "t (2)"]);
    assert_eq!(of("{include: [lib, bin]}"), ["t (lib)", "t (bin)"]);
}

#[test]
fn a_value_that_a_combination_lacks_is_empty_and_false() {
    let matrix = "matrix: {a: [1, 2], include: [{a: 2, more: true}]}";
    let workflow =
        parsed(&format!("steps: [{{run: 'x ${{{{ matrix.more }}}}', if: '${{{{ matrix.more }}}}', {matrix}}}]"));
    let conditions = workflow.steps.iter().map(|step| step.link.condition.as_str());
    let found: Vec<_> = recipes(&workflow).into_iter().map(|recipe| recipe.run.as_str()).zip(conditions).collect();
    assert_eq!(found, [("x ", "false"), ("x true", "true")]);
    parsed(&format!("steps: [{{run: x, if: matrix.more, {matrix}}}]"));
}

#[test]
fn a_step_takes_the_shell_of_its_workflow_unless_it_names_one() {
    let workflow = parsed("shell: bash\nsteps: [{run: a | b}, {run: a | b, shell: sh}]");
    assert_eq!(recipes(&workflow).iter().map(|recipe| recipe.shell).collect::<Vec<_>>(), [Shell::Bash, Shell::Sh]);
    assert_eq!(workflow.warnings(false), [""; 0]);
    let warnings = parsed("steps: [{name: a, run: a | b, matrix: {n: [1, 2]}}, {run: b}, {run: c, cleanup: a | b}]")
        .warnings(false);
    assert!(
        matches!(&warnings[..], [one] if one.contains("in steps `a`, `step-3`; set `shell: bash`")),
        "{warnings:?}"
    );
}

#[test]
fn a_condition_that_does_not_compare_a_number_or_an_output_gets_a_warning() {
    let count = |condition: &str| {
        let step = format!("{{run: b, if: \"{condition}\", matrix: {{n: [x, 0, 1], on: [true]}}}}");
        parsed(&format!("inputs: {{n: 1, text: x, flag: true}}\nsteps: [{{name: a, run: a}}, {step}]"))
            .warnings(false)
            .len()
    };
    for condition in ["inputs.n", "!steps.a.outputs.o", "inputs.flag && (inputs.text || matrix.n)", "0", "'False'"] {
        assert_eq!(count(condition), 1, "{condition}");
    }
    for condition in ["inputs.n != 0", "contains(steps.a.outputs.o, 'x')", "inputs.text || matrix.on", "steps.a.state"]
    {
        assert_eq!(count(condition), 0, "{condition}");
    }
}

#[test]
fn an_empty_condition_and_an_invalid_prompt_are_tolerated_mistakes() {
    for (step, told) in [
        ("run: a, if: ''", "`steps[0].if`: is empty"),
        ("run: a, if: ", "`steps[0].if`: is empty"),
        ("run: a, if: '${{ matrix.m }}', matrix: {m: ['']}", "`steps[0].if`: is empty"),
        ("approve: 'Ship ${{ inputs.v }}?'", "no such input"),
        ("approve: 'Ship ${{'", "without `}}`"),
    ] {
        let text = format!("name: w\nsteps: [{{{step}}}]");
        assert!(Workflow::tolerated_mistakes(&text)[0].contains(told), "{step}");
        assert_eq!(Workflow::parse(&text).unwrap().steps[0].link.condition, "");
    }
}

#[test]
fn values_in_a_prompt_stay_short_and_on_one_line() {
    let filled = |prompt: &str, value: &str| {
        filled_prompt(prompt, &Context { inputs: [("v".to_owned(), value.to_owned())].into(), ..Context::default() })
    };
    assert_eq!(filled("Ship ${{ inputs.v }}?\nSure?", "v7\n\u{1b}x"), "Ship v7  x?\nSure?");
    assert_eq!(filled(&"${{ inputs.v }}".repeat(10), &"é".repeat(5_000)).chars().count(), 1_010);
    assert_eq!(filled("Ship ${{", ""), "Ship ${{");
}

#[test]
fn a_group_follows_from_the_inputs() {
    let group = |concurrency: &str, branch: &str| {
        let workflow = parsed(&format!("inputs: {{branch: main}}\nconcurrency: {concurrency}\nsteps: [{{run: a}}]"));
        workflow.concurrency.unwrap().group_of("7".into(), &BTreeMap::from([("branch".into(), branch.to_owned())]))
    };
    let is = |name: &str, cancels| Ok(Group { name: name.to_owned(), cancels });
    assert_eq!(group("production", "x"), is("production", false));
    assert_eq!(group("{group: a, cancel_in_progress: True}", "x"), is("a", true));
    let both = "{group: 'ci-${{ inputs.branch || run.id }}', cancel-in-progress: \"${{ inputs.branch != 'main' }}\"}";
    assert_eq!([group(both, "main"), group(both, "")], [is("ci-main", false), is("ci-7", true)]);
    assert!(group(both, &"x".repeat(2_000)).unwrap_err().contains("the limit is"));
}

#[test]
fn mistakes_in_the_fields_for_ci_are_refused() {
    for (rest, told) in [
        ("steps: [{name: '', run: a}]", "is empty"),
        ("steps: [{name: \"a\\nb\", run: a}]", "one line"),
        ("steps: [{name: 'A ${{ run.id }}', run: a}]", "only the step's `matrix` values"),
        ("steps: [{id: a/b, run: a}]", "`steps[0].id`: invalid name"),
        ("steps: [{name: A b, run: a}, {name: A b, run: a}, {run: a, needs: A b}]", "there is no step `A b`"),
        ("steps: [{run: a, shell: pwsh}]", "expected `sh` or `bash`"),
        ("steps: [{run: a, fail-fast: true}]", "only to a step with a `matrix`"),
        ("steps: [{run: a, strategy: {matrix: {}}}]", "directly in the step"),
        ("steps: [{run: a, matrix: {a: [1], exclude: [{b: 1}]}}]", "has no list `b`"),
        ("steps: [{run: a, matrix: {a: [1], exclude: [{a: 1}]}}]", "would never run"),
        ("steps: [{run: a, matrix: {include: [{a: [1]}]}}]", "`steps[0].matrix.include[0].a`"),
        ("steps: [{run: a, matrix: {include: {a: 1}}}]", "expected a list of maps"),
        ("concurrency: 1\nsteps: [{run: a}]", "expected the name of a group"),
        ("concurrency: {cancel-in-progress: true}\nsteps: [{run: a}]", "`concurrency.group`: missing"),
        ("concurrency: '${{ github.ref }}'\nsteps: [{run: a}]", "expected `inputs.NAME` or `run.id`"),
    ] {
        let error = Workflow::parse(&format!("name: w\n{rest}")).unwrap_err().to_string();
        assert!(error.contains(told), "{rest}: {error}");
    }
}

#[test]
fn what_earlier_versions_cannot_parse_is_marked_and_is_in_the_schema() {
    let schema = jsonschema::validator_for(&workflow_schema()).unwrap();
    for rest in [
        "steps: [{name: A title, run: a}]",
        "steps: [{id: a, run: a}]",
        "steps: [{run: a, shell: sh}]",
        "steps: [{run: a, fail-fast: false}]",
        "steps: [{run: a, matrix: {include: [{a: 1}]}}]",
        "steps: [{run: a, if: \"contains('a', 'b')\"}]",
        "steps: [{run: a, env: {A: \"${{ endsWith('a', 'b') }}\"}}]",
        "shell: bash\nsteps: [{run: a}]",
        "concurrency: {group: a, cancel-in-progress: true}\nsteps: [{run: a}]",
        "inputs: {a: x}\non: {webhook: {inputs: {a: \"${{ contains(body.a, 'b') }}\"}}}\nsteps: [{run: a}]",
    ] {
        assert!(parsed(rest).ci_feature.is_some(), "{rest}");
        assert!(schema.is_valid(&crate::object(&format!("name: w\n{rest}")).unwrap().into()), "{rest}");
    }
    assert_eq!(
        parsed("steps: [{name: a, run: a | b, matrix: {include: [x]}}, {approve: '${{ run.id }}'}]").ci_feature,
        None
    );
}
