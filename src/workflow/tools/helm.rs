//! Runs Helm 3 or 4. Shell.
//!
//! A plan compares the manifests of the release's revision with the new ones. It holds the number of that revision, the
//! version of the chart, the destination and a digest of the secret values. It does not hold the manifests, because
//! charts may generate other values each time.

use serde_json::{Value, json};

use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_secrets::redact::Values;
use narun_spec::workflow::tools::{Helm, HelmAction};

use super::objects::{self, Changes};
use super::{Outputs, Planned, Planner, STALE, Session, content_of, option, planned, secret, secret_values};
use crate::{Failure, say};

impl Planner for Helm {
    fn plan(&self, session: &mut Session<'_>) -> Result<Planned, Failure> {
        let (name, release) = (&self.release, listed(self, session)?);
        let revision = revision_of(&release);
        if self.action == HelmAction::Upgrade {
            check_idle(name, release["status"].as_str().unwrap_or_default())?;
        }
        let before = if revision > 0 { installed(self, revision, session)? } else { Vec::new() };
        let mut hidden =
            if self.action == HelmAction::Uninstall { Vec::new() } else { secrets_of(self, revision, session)? };
        let (after, target, heading) = match self.action {
            HelmAction::Upgrade => {
                let (after, version) = rendered(self, revision, session)?;
                let verb = if revision > 0 { "Upgrade" } else { "Install" };
                (after, version.clone(), format!("{verb} the release {name} with {} {version}", self.chart))
            }
            HelmAction::Uninstall => (Vec::new(), String::new(), format!("Uninstall the release {name}")),
            HelmAction::Rollback => {
                let target =
                    if self.revision.is_empty() { Ok(revision.saturating_sub(1)) } else { self.revision.parse() };
                let Some(target) = target.ok().filter(|target| (1..=revision).contains(target)) else {
                    return Err(format!("the release `{name}` has no such revision to roll back to").into());
                };
                let heading = format!("Roll the release {name} back from revision {revision} to {target}");
                hidden.extend(secrets_of(self, target, session)?);
                (installed(self, target, session)?, target.to_string(), heading)
            }
        };
        let changes = Changes::between(&before, &after);
        let is_changed = match self.action {
            HelmAction::Upgrade => {
                let has_version = release["chart"].as_str().is_some_and(|chart| chart.ends_with(&format!("-{target}")));
                self.repairs || !changes.is_empty() || release["status"] != "deployed" || !has_version
            }
            HelmAction::Uninstall => revision > 0,
            HelmAction::Rollback => true,
        };
        let destination = session.destination(&self.cluster, true);
        let mut lines = vec![heading, destination.line()];
        if changes.is_empty() && is_changed && revision > 0 {
            let [chart, status] = ["chart", "status"].map(|key| release[key].as_str().unwrap_or_default());
            lines.push(format!("Revision {revision} has the chart {chart} and the status {status}"));
        }
        lines.extend(self.repairs.then(|| "Objects that differ from the chart are restored".to_owned()));
        let content = json!({
            "revision": revision, "target": target, "changed": is_changed,
            "destination": destination.0, "secrets": secrets_digest(self)?,
        });
        let hidden = Values::of(hidden.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
        planned(content, &changes, &lines, hidden.as_deref(), is_changed)
    }

    fn apply(&self, session: &mut Session<'_>, plan: &[u8], outputs: &mut Outputs) -> Result<(), Failure> {
        let plan = content_of(plan)?;
        if plan["secrets"] != secrets_digest(self)? {
            let text = "a secret value has changed since the plan was made: use `narun workflow run` to plan again";
            return Err(text.to_owned().into());
        }
        session.destination(&self.cluster, true).check(&plan["destination"])?;
        if plan["revision"] != revision_of(&listed(self, session)?) {
            return Err(STALE.to_owned().into());
        }
        let target = plan["target"].as_str().unwrap_or_default();
        let mut words = match self.action {
            HelmAction::Upgrade => upgrade(self, "upgrade", target, session)?,
            HelmAction::Uninstall => ["uninstall", "--", &self.release].map(str::to_owned).into(),
            HelmAction::Rollback => ["rollback", "--", &self.release, target].map(str::to_owned).into(),
        };
        words.splice(1..1, [session.timeout()].into_iter().chain(self.cluster.waits.then(|| "--wait".to_owned())));
        if plan["changed"] == true {
            session.run(&words)?;
        } else {
            say("nothing to do");
        }
        let release = listed(self, session)?;
        outputs.insert("revision".to_owned(), revision_of(&release).into());
        outputs.insert("status".to_owned(), release.get("status").cloned().unwrap_or_else(|| "uninstalled".into()));
        for (output, key) in [("namespace", "namespace"), ("chart", "chart"), ("app-version", "app_version")] {
            outputs.extend(release.get(key).map(|value| (output.to_owned(), value.clone())));
        }
        Ok(())
    }
}

/// Refuses a release that Helm has locked. A Helm that is killed leaves its lock behind.
fn check_idle(name: &str, status: &str) -> Result<(), ShellError> {
    let remedy = match status {
        "pending-install" | "uninstalling" => "uninstall",
        "pending-upgrade" | "pending-rollback" => "rollback",
        _ => return Ok(()),
    };
    Err(permanent!(
        "the release `{name}` is `{status}`: if no other operation is in progress, unlock it with `action: {remedy}`"
    ))
}

/// The secret values of a revision, each with a name for the plan. The secrets may have been rotated since.
fn secrets_of(step: &Helm, revision: u64, session: &mut Session<'_>) -> Result<Vec<(String, String)>, Failure> {
    if revision == 0 {
        return Ok(Vec::new());
    }
    let option = format!("--revision={revision}");
    let mut get = |what: &str| session.read_json(&["get", what, &option, "-o=json", "--", &step.release]);
    let mut labels: Vec<String> = step.secret_values.keys().map(|path| secret_values::label(path)).collect();
    labels.extend(get("metadata")?["labels"].as_object().into_iter().flat_map(|labels| labels.keys().cloned()));
    let found = secret_values::find(&get("values")?, &labels).into_iter();
    Ok(found.map(|(path, value)| (format!("{path} of revision {revision}"), value)).collect())
}

fn secrets_digest(step: &Helm) -> Result<String, ShellError> {
    let mut hasher = blake3::Hasher::new();
    for variable in step.secret_values.values() {
        hasher.update(blake3::hash(&secret(variable)?).as_bytes());
    }
    Ok(hasher.finalize().to_hex().to_string())
}

/// The release's row in `helm list`, or `null`. Other commands report a missing release only as text.
fn listed(step: &Helm, session: &mut Session<'_>) -> Result<Value, Failure> {
    let filter = format!("--filter=^{}$", step.release);
    let rows =
        session.read_json(&["list", "--deployed", "--failed", "--pending", "--uninstalling", &filter, "-o=json"])?;
    Ok(rows.as_array().into_iter().flatten().find(|row| row["name"] == *step.release).cloned().unwrap_or_default())
}

/// 0 if the release does not exist.
fn revision_of(release: &Value) -> u64 {
    release["revision"].as_str().and_then(|revision| revision.parse().ok()).unwrap_or_default()
}

/// The objects of a revision, including its hooks.
fn installed(step: &Helm, revision: u64, session: &mut Session<'_>) -> Result<Vec<Value>, Failure> {
    let revision = format!("--revision={revision}");
    let manifest = session.read(&["get", "manifest", &revision, "--", &step.release])?;
    let hooks = session.read(&["get", "hooks", &revision, "--", &step.release])?;
    objects_in(&[manifest.as_str(), hooks.as_str()])
}

/// The objects of the new revision, and the version of the chart.
fn rendered(step: &Helm, revision: u64, session: &mut Session<'_>) -> Result<(Vec<Value>, String), Failure> {
    let mut words = upgrade(step, "upgrade", &step.version, session)?;
    words.splice(1..1, ["--dry-run=server", "-o=json"].map(str::to_owned));
    let release = match session.read_json(&words) {
        Err(failure) if revision == 0 && !failure.is_interruption() => {
            return with_new_definitions(step, failure, session);
        }
        release => release?,
    };
    let version = release["chart"]["metadata"]["version"].as_str().unwrap_or_default();
    // Only an installation creates the CRDs of a chart, and they are not part of the release's manifest.
    let definitions = if revision == 0 { show(step, "crds", version, session)? } else { String::new() };
    let hooks = release["hooks"].as_array().into_iter().flatten();
    let files = [&release].into_iter().chain(hooks).filter_map(|it| it["manifest"].as_str());
    Ok((objects_in(&files.chain([definitions.as_str()]).collect::<Vec<_>>())?, version.to_owned()))
}

/// The output of `helm show`.
fn show(step: &Helm, what: &str, version: &str, session: &mut Session<'_>) -> Result<String, Failure> {
    let options = option("--repo", &step.repository).into_iter().chain(option("--version", version));
    let words = ["show", what].map(str::to_owned).into_iter().chain(options);
    session.read(&words.chain(["--".to_owned(), step.chart.clone()]).collect::<Vec<_>>())
}

/// Renders a chart that has CRDs without the API server, which cannot check objects of kinds that it does not know yet.
fn with_new_definitions(
    step: &Helm,
    failure: Failure,
    session: &mut Session<'_>,
) -> Result<(Vec<Value>, String), Failure> {
    let definitions = match show(step, "crds", &step.version, session) {
        Ok(definitions) if !definitions.trim().is_empty() => definitions,
        Err(interruption) if interruption.is_interruption() => return Err(interruption),
        _ => return Err(failure),
    };
    let chart = show(step, "chart", &step.version, session)?;
    let version = chart.lines().find_map(|line| line.strip_prefix("version: ")).unwrap_or_default().trim_matches('"');
    say("the chart has CRDs, so the plan is made without the API server");
    let words = upgrade(step, "template", version, session)?;
    let manifest = session.read(&words)?;
    Ok((objects_in(&[definitions.as_str(), manifest.as_str()])?, version.to_owned()))
}

/// The words of `helm upgrade` or `helm template`.
fn upgrade(step: &Helm, command: &str, version: &str, session: &Session<'_>) -> Result<Vec<String>, ShellError> {
    let mut words: Vec<String> = [command, "--create-namespace", "--dependency-update"].map(str::to_owned).into();
    // Without new values, Helm would keep those of the last revision.
    words.extend(["--install", "--reset-values"].map(str::to_owned).into_iter().filter(|_| command == "upgrade"));
    words.extend(option("--repo", &step.repository).into_iter().chain(option("--version", version)));
    words.extend(step.values_files.iter().map(|file| format!("--values=./{file}")));
    let values = session.write("values.json", Value::Object(step.values.clone()).to_string().as_bytes())?;
    words.push(format!("--values={values}"));
    for (path, variable) in &step.secret_values {
        words.push(format!("--labels={}=true", secret_values::label(path)));
        words.push(format!("--set-file={path}={}", session.write(variable, &secret(variable)?)?));
    }
    words.extend(["--", &step.release, &step.chart].map(str::to_owned));
    Ok(words)
}

fn objects_in(files: &[&str]) -> Result<Vec<Value>, Failure> {
    let found =
        objects::manifests(&files.join("\n---\n")).map_err(|error| format!("in the chart's manifests, {error}"))?;
    Ok(found.into_iter().map(|manifest| manifest.object).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_release_is_refused_with_its_remedy() {
        assert!(check_idle("web", "pending-install").unwrap_err().to_string().ends_with("`action: uninstall`"));
        assert!(check_idle("web", "pending-upgrade").unwrap_err().to_string().ends_with("`action: rollback`"));
        assert!(["", "deployed", "failed"].iter().all(|status| check_idle("web", status).is_ok()));
    }
}
