//! Formats workflow runs as text. Pure.

use chrono::{DateTime, Utc};

use narun_client::wire::states::StepState;
use narun_client::wire::workflows::{Workflow, WorkflowCommit, WorkflowRun, WorkflowStep};
use narun_spec::workflow;

use crate::console::escape::{fields, one_line};
use crate::console::table::table;
use crate::console::words;

/// The state of a workflow run, including a pending cancellation.
pub(crate) fn state(run: &WorkflowRun) -> String {
    match run.cancelled && run.ended_at.is_none() {
        true => "being cancelled".to_owned(),
        false => run.state.to_string(),
    }
}

/// The name of a step with its matrix values.
pub(crate) fn full_name(step: &WorkflowStep) -> String {
    one_line(&workflow::title(&step.step, &step.matrix))
}

/// The title of a step, or else its full name.
pub(crate) fn title(step: &WorkflowStep) -> String {
    step.title.as_deref().map_or_else(|| full_name(step), one_line)
}

/// The title of a step, with the name that commands take.
fn label(step: &WorkflowStep) -> String {
    step.title.as_ref().map_or_else(|| full_name(step), |title| one_line(&format!("{title} [{}]", step.step)))
}

/// The start of a commit's hash and of its message, for a table.
pub(crate) fn commit_cell(commit: &WorkflowCommit) -> String {
    /// The length that git recommends for a subject.
    const SHOWN_MAX: usize = 50;
    let rest = if commit.message.chars().count() > SHOWN_MAX { "…" } else { "" };
    format!("{:.8} {:.SHOWN_MAX$}{rest}", commit.sha, commit.message)
}

/// The lines about a run's commit and its concurrency group.
fn origin(run: &WorkflowRun) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(WorkflowCommit { sha, reference, message, author, reported_state, report_error }) = &run.commit {
        let by = if author.is_empty() { String::new() } else { format!(" by {author}") };
        lines.push(format!("commit {sha} of {reference}{by}"));
        lines.extend((!message.is_empty()).then(|| format!("  {message}")));
        let failed = report_error.as_ref().map(|error| format!("cannot set the commit status: {error}"));
        lines.extend(failed.or_else(|| Some(format!("commit status: {}", reported_state.as_ref()?))));
    }
    lines.extend(run.concurrency_group.as_ref().map(|group| format!("concurrency group {group}")));
    lines.extend(run.queued_behind.as_deref().map(queued_behind));
    lines.extend(run.superseded_by.as_deref().map(|id| format!("cancelled by run {}", words::short(id))));
    lines
}

fn queued_behind(id: &str) -> String {
    format!("queued behind run {}", words::short(id))
}

/// The time from `from` to `to`, or to `now` if `to` is `None`.
pub(crate) fn took(from: Option<&str>, to: Option<&str>, now: DateTime<Utc>) -> String {
    let Some(from) = from else { return String::new() };
    let to = to.and_then(|to| DateTime::parse_from_rfc3339(to).ok()).map_or(now, |to| to.to_utc());
    words::age(words::since(from, to))
}

/// Draws a workflow run with its steps in dependency order. Steps that can run concurrently are grouped.
pub(crate) fn drawing(original: &WorkflowRun, now: DateTime<Utc>) -> String {
    let run = &fields(original);
    let mut text =
        format!("{} of {}, revision {}: {}\n", words::short(&run.run_id), run.workflow, run.revision, state(run));
    let by = if run.owner.is_empty() { String::new() } else { format!(" by {}", run.owner) };
    let took = took(Some(&run.begun_at), run.ended_at.as_deref(), now);
    text.push_str(&format!("started {}{by}, took {took}\n", words::seconds(&run.begun_at)));
    text.extend(origin(run).into_iter().map(|line| line + "\n"));
    for (name, value) in &run.inputs {
        text.push_str(&format!("input {name}={value}\n"));
    }
    let width = run.steps.iter().map(|step| label(step).chars().count()).max().unwrap_or(0);
    let levels = levels(&run.steps);
    for level in 0..=levels.iter().copied().max().unwrap_or(0) {
        let steps: Vec<&WorkflowStep> =
            run.steps.iter().zip(&levels).filter(|(_, of)| **of == level).map(|(step, _)| step).collect();
        text.push_str(if level == 0 { "\n" } else { "│\n" });
        let branch = if steps.len() == 1 { "│" } else { "├" };
        for step in steps {
            text.push_str(line(step, branch, width, now).trim_end());
            text.push('\n');
        }
    }
    let sizes: Vec<u64> = run.steps.iter().filter_map(|step| step.artifacts_size).collect();
    if !sizes.is_empty() {
        let (size, id) = (words::size(sizes.iter().sum()), words::short(&run.run_id));
        text.push_str(&format!("\nartifacts: {size}; download them with `narun workflow download {id}`\n"));
    }
    for step in &original.steps {
        if let Some(plan) = &step.plan {
            text.push_str(&format!("\nplan {} of {}\n", one_line(words::short(&plan.hash)), title(step)));
            // Indented, so that a plan's text cannot look like the heading of another plan.
            text.extend(plan.text.trim_end().lines().map(|line| format!("  {line}").trim_end().to_owned() + "\n"));
        }
    }
    text
}

fn line(step: &WorkflowStep, branch: &str, width: usize, now: DateTime<Utc>) -> String {
    let mark = match &step.state {
        StepState::Succeeded => '✓',
        StepState::Pending | StepState::Queued => '·',
        StepState::Running => '▶',
        StepState::Waiting => '?',
        StepState::Skipped => '−',
        _ => '✗',
    };
    let title = label(step);
    let pad = " ".repeat(width.saturating_sub(title.chars().count()));
    let took = took(step.started_at.as_deref(), step.ended_at.as_deref(), now);
    let code = step.exit_code.filter(|code| *code != 0).map(|code| format!("exit code {code}"));
    let by = step.decided_by.as_ref().map(|by| format!("by {by}"));
    let asks = step.question.clone().filter(|_| step.state == StepState::Waiting).map(|text| text + &approvals(step));
    let waits = step.waits_for.as_ref().map(|what| format!("waits for {what}"));
    let notes: Vec<String> = [step.error.clone().or(code), by, asks, waits].into_iter().flatten().collect();
    let node = step.node.as_deref().unwrap_or_default();
    format!("{branch} {mark} {title}{pad}  {:<10} {took:>6}  {node:<8} {}", step.state, notes.join(", "))
}

/// The depth of each step in the dependency graph.
fn levels(steps: &[WorkflowStep]) -> Vec<usize> {
    let mut levels = vec![0; steps.len()];
    // A step may be listed before its dependencies. Each round settles at least one more step.
    for _ in 0..steps.len() {
        let before = levels.clone();
        for (number, step) in steps.iter().enumerate() {
            let needs = step.needs.iter().filter_map(|need| levels.get(*need as usize));
            levels[number] = needs.max().map_or(0, |most| (most + 1).min(steps.len()));
        }
        if levels == before {
            break;
        }
    }
    levels
}

/// Describes the step changes since `before`, one line each.
pub(crate) fn progress(before: Option<&WorkflowRun>, run: &WorkflowRun) -> Vec<String> {
    let run = &fields(run);
    let told = |(number, step): (usize, &WorkflowStep)| {
        let before = before.and_then(|before| before.steps.get(number));
        if let Some(what) = step.waits_for.as_ref().filter(|_| before.is_none_or(|before| before.waits_for.is_none())) {
            return Some(format!("{}: waits for {what}", title(step)));
        }
        let was = before.map_or(&StepState::Pending, |step| &step.state);
        if *was == step.state || matches!(step.state, StepState::Pending | StepState::Queued) {
            return None;
        }
        let asks = || {
            let id = words::short(&run.run_id);
            let question = step.question.as_deref().unwrap_or_default();
            format!(": {question}\n  answer with `narun workflow approve {id}` or `narun workflow reject {id}`")
        };
        let more = match &step.state {
            StepState::Waiting => asks(),
            StepState::Running => step.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default(),
            _ => step.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default(),
        };
        Some(format!("{}: {}{more}", title(step), step.state))
    };
    let behind = run.queued_behind.as_deref().filter(|_| before.is_none_or(|it| it.queued_behind != run.queued_behind));
    behind.map(queued_behind).into_iter().chain(run.steps.iter().enumerate().filter_map(told)).collect()
}

/// A workflow with its inputs and its file.
pub(crate) fn workflow(original: &Workflow) -> String {
    let one = &fields(original);
    let mut text = format!(
        "{}, revision {}, deployed {} by {}\n",
        one.workflow,
        one.revision,
        words::seconds(&one.deployed_at),
        one.deployed_by
    );
    if one.paused {
        text.push_str(&format!(
            "paused: its triggers are disabled; enable them with `narun workflow resume {}`\n",
            one.workflow
        ));
    }
    if !one.description.is_empty() {
        text.push_str(&format!("{}\n", one_line(original.description.trim_end())));
    }
    if let Some(run) = &one.last_run {
        text.push_str(&format!(
            "last run {}: {}, started {}\n",
            words::short(&run.run_id),
            run.state,
            words::seconds(&run.begun_at)
        ));
    }
    if !one.inputs.is_empty() {
        let rows = one.inputs.iter().map(|input| {
            let default = input.default.clone().unwrap_or_else(|| "(required)".to_owned());
            [input.name.clone(), input.kind.clone(), default, input.description.clone()]
        });
        text.push_str(&format!("\n{}", table(["INPUT", "TYPE", "DEFAULT", "DESCRIPTION"], rows)));
    }
    format!("{text}\n{}", original.spec.as_deref().unwrap_or_default())
}

/// The progress of an approval that has rules of its own, in parentheses.
pub(super) fn approvals(step: &WorkflowStep) -> String {
    let Some(required) = step.approvals_required else { return String::new() };
    let named = |what: &str, names: &[String]| match names {
        [] => String::new(),
        names => format!("{what} {}", names.join(", ")),
    };
    let (given, approvers) = (named(", by", &step.approved_by), named("; approvers:", &step.approvers));
    format!(" ({} of {required} approvals{given}{approvers})", step.approved_by.len())
}
