//! `terraform`, `helm` and `kubernetes` steps in a workflow's file.

use serde_json::json;

use super::recipe::{Context, Names, Recipe};
use super::tools::{Tool, states_overlap};
use super::{Work, Workflow};

fn parse(steps: &str) -> Result<Workflow, String> {
    Workflow::parse(&format!("name: w\ninputs: {{env: prod}}\nsteps:\n{steps}")).map_err(|it| it.to_string())
}

fn recipe(workflow: &Workflow, step: usize) -> &Recipe {
    let Work::Job { recipe, .. } = &workflow.steps[step].work else { panic!("step {step} is not a job") };
    recipe
}

#[test]
fn a_tool_step_with_approve_plans_asks_and_applies() {
    let workflow = parse(
        "- {name: infra, checkout: /repo, terraform: {state: prod}, approve: Apply?, approvers: [anna], user: app}\n\
         - {name: next, run: a, needs: infra}",
    )
    .unwrap();
    let links: Vec<_> = workflow.steps.iter().map(|step| (&*step.name, &step.link.needs[..], step.applies)).collect();
    let expected: [(&str, &[u32], _); 4] =
        [("infra-plan", &[], None), ("infra-approval", &[0], None), ("infra", &[1], Some(0)), ("next", &[2], None)];
    assert_eq!(links, expected);
    let (plan, apply) = (recipe(&workflow, 0), recipe(&workflow, 2));
    assert_eq!((&plan.tool, &plan.checkout), (&apply.tool, &apply.checkout));
    assert_eq!((plan.plan.as_ref().map(|plan| &plan.file), &apply.plan), (apply.given.as_ref(), &None));
    assert!(matches!(&workflow.steps[1].work, Work::Approval(it) if it.rule.is_some()));
}

#[test]
fn the_step_that_applies_a_plan_gets_the_secrets_of_its_tool() {
    let workflow = parse(
        "- {name: p, plan: true, helm: {release: a, chart: b, kubeconfig: kube, secretValues: {db.password: db}}}\n\
         - {apply: p, timeout: 1m}",
    )
    .unwrap();
    assert_eq!(json!(recipe(&workflow, 1).secrets), json!({"TOOL_SECRET_DB": "db", "TOOL_SECRET_KUBE": "kube"}));
}

#[test]
fn errors_name_the_step_as_it_is_in_the_file() {
    let cases = [
        ("{terraform: {dir: ../other}}", "`steps[1].terraform`: found `../other`"),
        ("{terraform: {state: 'a b'}, approve: x}", "`steps[1].terraform.state`: invalid state name"),
        ("{terraform: {program: '${{ inputs.env }}'}}", "`steps[1].terraform.program`: cannot contain expressions"),
        ("{terraform: {vars: {a: ['${{ inputs.no }}']}}}", "`steps[1].terraform.vars`: `inputs.no`"),
        ("{terraform: {}, run: a}", "`steps[1].terraform.state`: missing"),
        ("{terraform: {state: a, action: destroy}, run: a}", "`steps[1].terraform.action`: applies only to"),
        ("{terraform: {state: a}, run: a, approve: x}", "`steps[1]`: combines `terraform` with another action"),
        ("{helm: {release: a, chart: b}, run: a}", "`steps[1]`: combines `helm` with another action"),
        ("{terraform: {}, helm: {release: a}}", "`steps[1]`: combines `terraform` with `helm`"),
        ("{terraform: {}, approve: x, matrix: {a: [b]}}", "`steps[1].matrix`: cannot be combined with `approve`"),
        ("{terraform: {}, plan: tfplan}", "`steps[1].plan`: expected `true`"),
        ("{name: first-plan, run: a}", "`steps[0].approve`: adds a step `first-plan`"),
        ("{helm: {release: a}}", "`steps[1].helm.chart`: missing"),
        ("{helm: {release: a, action: uninstall, chart: b}}", "`steps[1].helm.chart`: applies only to"),
        ("{kubernetes: {}}", "`steps[1].kubernetes.manifests`: missing"),
        ("{kubernetes: {action: sync-secrets, secrets: {a: b}}}", "`steps[1].kubernetes.secrets.a`: expected a map"),
    ];
    for (step, error) in cases {
        let found = parse(&format!("- {{name: first, terraform: {{}}, approve: x}}\n- {step}")).unwrap_err();
        assert!(found.starts_with(error) && !found.contains('\n'), "{step}: {found}");
    }
}

#[test]
fn values_keep_their_types_and_inputs_cannot_leave_the_working_directory() {
    let vars = "{count: 2, on: true, version: 1.10, zones: ['${{ inputs.env }}-a']}";
    let workflow = parse(&format!("- terraform: {{dir: '${{{{ inputs.env }}}}', vars: {vars}}}")).unwrap();
    let filled = |env: &str| {
        let context = Context { inputs: [("env".to_owned(), env.to_owned())].into(), ..Context::default() };
        let recipe = recipe(&workflow, 0);
        recipe.tool.as_ref().unwrap().filled(&Names { context: &context, matrix: &recipe.matrix })
    };
    let Ok(Tool::Terraform(step)) = filled("eu") else { panic!("it is valid") };
    assert_eq!(json!(step.vars), json!({"count": 2, "on": true, "version": "1.10", "zones": ["eu-a"]}));
    assert!(filled("../eu").is_err() && filled("/etc").is_err());
    assert!(workflow.warnings(false)[0].contains("the input `env` selects"));
}

#[test]
fn a_state_with_an_expression_stands_for_all_names_with_its_start() {
    let workflow = parse("- terraform: {state: 'shop-${{ inputs.env }}'}").unwrap();
    assert_eq!(recipe(&workflow, 0).state_pattern().as_deref(), Some("shop-*"));
    let overlaps = ["shop-eu", "shop-eu-*", "sh*", "*", "shop", "blog-*"].map(|other| states_overlap("shop-*", other));
    assert_eq!(overlaps, [true, true, true, true, false, false]);
}

#[test]
fn a_script_that_applies_with_terraform_gets_a_warning() {
    let warns = |script: &str| !parse(&format!("- run: {script}")).unwrap().warnings(false).is_empty();
    assert!(warns("tofu init && /usr/bin/tofu -chdir=infra apply -no-color tfplan") && warns("terraform apply"));
    assert!(parse("- {run: tofu apply, terraform: {state: prod}}").unwrap().warnings(false).is_empty());
    assert!(!warns("terraform validate") && !warns("echo terraform apply"));
}
