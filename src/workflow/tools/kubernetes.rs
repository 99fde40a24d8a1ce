//! Applies and deletes manifests with kubectl. Shell.
//!
//! A plan holds the manifests, the destination, and a digest of their effect according to a server-side dry run. They
//! are applied only to that destination, and only if their effect is still the same.

use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use serde_json::{Map, Value, json};

use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_spec::workflow::tools::{Kubernetes, KubernetesAction};

use super::objects::{self, Changes, Id, Manifest};
use super::{Outputs, Planned, Planner, STALE, Session, content_of, job, planned, secret};
use crate::{Failure, say};

const CRD_GROUP: &str = "apiextensions.k8s.io";
const CRD: &str = "CustomResourceDefinition";

/// The kinds of the group `apps` that `kubectl rollout status` can wait for.
const WORKLOADS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

impl Planner for Kubernetes {
    fn plan(&self, session: &mut Session<'_>) -> Result<Planned, Failure> {
        let manifests = read(self, session)?;
        let changes = match self.action {
            KubernetesAction::Job => job::check(&manifests, session)?,
            _ => Comparison::of(self, &manifests, session)?.changes,
        };
        let texts: Vec<&str> = manifests.iter().map(|manifest| manifest.text.as_str()).collect();
        let destination = session.destination(&self.cluster, false);
        let content =
            json!({"manifests": texts.join("---\n"), "digest": changes.digest(), "destination": destination.0});
        planned(content, &changes, &[destination.line()], None, !changes.is_empty())
    }

    fn apply(&self, session: &mut Session<'_>, plan: &[u8], outputs: &mut Outputs) -> Result<(), Failure> {
        let plan = content_of(plan)?;
        session.destination(&self.cluster, false).check(&plan["destination"])?;
        let manifests = objects::manifests(plan["manifests"].as_str().unwrap_or_default())?;
        if self.action == KubernetesAction::Job {
            return job::run(&manifests, session, outputs);
        }
        let Comparison { changes, live } = Comparison::of(self, &manifests, session)?;
        if plan["digest"] != changes.digest() {
            return Err(STALE.to_owned().into());
        }
        let objects = match self.action {
            KubernetesAction::Delete => delete(self, live, session)?,
            _ => apply(self, &manifests, session)?,
        };
        outputs.extend(
            ["created", "updated", "deleted"].map(str::to_owned).into_iter().zip(changes.counts().map(Value::from)),
        );
        outputs.insert("objects".to_owned(), objects.iter().map(Id::to_string).collect());
        let is_workload = |id: &&Id| id.group == "apps" && WORKLOADS.contains(&id.kind.as_str());
        for id in
            objects.iter().filter(is_workload).filter(|_| self.cluster.waits && self.action == KubernetesAction::Apply)
        {
            let (workload, namespace) = (format!("{}/{}", id.kind, id.name), format!("--namespace={}", id.namespace));
            session.run(&["rollout", "status", &workload, &namespace, &session.timeout()])?;
        }
        Ok(())
    }
}

fn read(step: &Kubernetes, session: &mut Session<'_>) -> Result<Vec<Manifest>, Failure> {
    let mut manifests = Vec::new();
    for path in step.paths.iter().map(|path| files_in(Path::new(path))).collect::<Result<Vec<_>, _>>()?.concat() {
        let text = fs::read_to_string(&path).map_err(|error| error.to_string());
        let found = text.and_then(|text| objects::manifests(&text).map_err(|error| error.to_string()));
        manifests.extend(found.map_err(|error| format!("cannot read `{}`: {error}", path.display()))?);
    }
    if !step.kustomize.is_empty() {
        manifests.extend(objects::manifests(&session.read(&["kustomize", &format!("./{}", step.kustomize)])?)?);
    }
    manifests.extend(step.objects.iter().cloned().map(Manifest::of));
    if step.action != KubernetesAction::Delete {
        manifests = manifests.into_iter().map(Manifest::with_encoded_secret).collect::<Result<_, _>>()?;
    }
    for (name, keys) in &step.secrets {
        let value = |(key, variable): (&String, &String)| {
            let mut value = secret(variable)?;
            if step.is_base64 {
                value.retain(|byte| !byte.is_ascii_whitespace());
                value =
                    BASE64.decode(&value).map_err(|_| format!("the value for `{key}` of `{name}` is not base64"))?;
            }
            Ok((key.clone(), Value::from(BASE64.encode(&value))))
        };
        let data = keys.iter().map(value).collect::<Result<Map<_, _>, ShellError>>()?;
        manifests.push(Manifest::of(
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data}),
        ));
    }
    if manifests.is_empty() { Err("the manifests contain no objects".to_owned().into()) } else { Ok(manifests) }
}

/// A file, or the manifests directly in a directory, as with `kubectl apply -f`.
fn files_in(path: &Path) -> Result<Vec<PathBuf>, ShellError> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).map_err(|error| temporary!("cannot read `{}`: {error}", path.display()))?;
    let is_manifest = |path: &PathBuf| path.extension().is_some_and(|it| it == "yaml" || it == "yml" || it == "json");
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_manifest).collect();
    files.sort();
    Ok(files)
}

/// Runs a command on manifests, and returns the objects that it prints.
pub(super) fn on_manifests(
    session: &mut Session<'_>,
    words: &[&str],
    manifests: &[&Manifest],
) -> Result<Vec<Value>, Failure> {
    if manifests.is_empty() {
        return Ok(Vec::new());
    }
    let file = file_of(manifests, session)?;
    Ok(objects::items(session.read_json(&[words, &[file.as_str(), "-o=json"][..]].concat())?))
}

/// The option that names a file with these manifests.
fn file_of(manifests: &[&Manifest], session: &Session<'_>) -> Result<String, ShellError> {
    // Without the first separator, kubectl would read a file that starts with `{` as JSON throughout.
    let text: String = manifests.iter().flat_map(|manifest| ["---\n", &manifest.text]).collect();
    Ok(format!("--filename={}", session.write("manifests.yaml", text.as_bytes())?))
}

/// Whether other objects may need this one to exist first.
fn is_foundation(manifest: &&Manifest) -> bool {
    let id = Id::of(&manifest.object);
    id.is("", "Namespace") || id.is(CRD_GROUP, CRD)
}

fn apply_words(step: &Kubernetes) -> Vec<&'static str> {
    let force = step.forces_conflicts.then_some("--force-conflicts");
    ["apply", "--server-side", "--field-manager=narun"].into_iter().chain(force).collect()
}

/// The effect of a step on the cluster.
struct Comparison {
    changes: Changes,
    /// The objects of the manifests that exist.
    live: Vec<Value>,
}

impl Comparison {
    fn of(step: &Kubernetes, manifests: &[Manifest], session: &mut Session<'_>) -> Result<Self, Failure> {
        const GET: [&str; 2] = ["get", "--ignore-not-found"];
        let (foundations, others): (Vec<&Manifest>, Vec<&Manifest>) = manifests.iter().partition(is_foundation);
        let mut live = on_manifests(session, &GET, &foundations)?;
        let has_object = |live: &[Value], id: &Id| live.iter().any(|object| Id::of(object) == *id);
        let is_missing = |object: &&Value| !has_object(&live, &Id { namespace: String::new(), ..Id::of(object) });
        let missing: Vec<&Value> = foundations.iter().map(|manifest| &manifest.object).filter(is_missing).collect();
        // The API server cannot check an object before its kind and its namespace exist.
        let (mut unchecked, others): (Vec<&Manifest>, Vec<&Manifest>) = others.into_iter().partition(|manifest| {
            let id = Id::of(&manifest.object);
            missing.iter().any(|it| it["spec"]["group"] == id.group && it["spec"]["names"]["kind"] == id.kind)
        });
        live.extend(match on_manifests(session, &GET, &others) {
            // The kinds are listed only now, because that fails whenever an extension of the API server is down.
            Err(failure) if step.action == KubernetesAction::Delete && !failure.is_interruption() => {
                let resources = session.read(&["api-resources", "--no-headers"])?;
                let (served, gone): (Vec<&Manifest>, Vec<&Manifest>) =
                    others.iter().partition(|manifest| objects::is_served(&resources, &Id::of(&manifest.object)));
                for manifest in gone {
                    say(&format!("skipping {}, whose kind does not exist", Id::of(&manifest.object)));
                }
                on_manifests(session, &GET, &served)?
            }
            found => found?,
        });
        if step.action == KubernetesAction::Delete {
            return Ok(Self { changes: Changes::between(&live, &[]), live });
        }
        let (homeless, others): (Vec<&Manifest>, Vec<&Manifest>) = others.into_iter().partition(|manifest| {
            let id = Id::of(&manifest.object);
            let namespace = if id.namespace.is_empty() { &step.cluster.namespace } else { &id.namespace };
            let is_new = missing.iter().any(|it| it["kind"] == "Namespace" && it["metadata"]["name"] == **namespace);
            is_new && !has_object(&live, &id)
        });
        unchecked.extend(homeless);
        let dry_run = [apply_words(step), vec!["--dry-run=server"]].concat();
        let mut after = on_manifests(session, &dry_run, &[foundations, others].concat())?;
        after.extend(unchecked.into_iter().map(|manifest| manifest.object.clone()));
        Ok(Self { changes: Changes::between(&live, &after), live })
    }
}

fn apply(step: &Kubernetes, manifests: &[Manifest], session: &mut Session<'_>) -> Result<Vec<Id>, Failure> {
    let (foundations, others): (Vec<&Manifest>, Vec<&Manifest>) = manifests.iter().partition(is_foundation);
    let mut applied: Vec<Id> = on_manifests(session, &apply_words(step), &foundations)?.iter().map(Id::of).collect();
    for id in applied.iter().filter(|id| id.is(CRD_GROUP, CRD)) {
        session.run(&["wait", "--for=condition=Established", &format!("crd/{}", id.name), &session.timeout()])?;
    }
    applied.extend(on_manifests(session, &apply_words(step), &others)?.iter().map(Id::of));
    applied.iter().for_each(|id| say(&format!("applied {id}")));
    Ok(applied)
}

/// Deletes namespaces and definitions last.
fn delete(step: &Kubernetes, live: Vec<Value>, session: &mut Session<'_>) -> Result<Vec<Id>, Failure> {
    let live: Vec<Manifest> = live.into_iter().rev().map(Manifest::of).collect();
    if !live.is_empty() {
        let file = file_of(&Vec::from_iter(&live), session)?;
        let wait = format!("--wait={}", step.cluster.waits);
        session.run(&["delete", "--ignore-not-found", &file, &wait, &session.timeout()])?;
    }
    Ok(live.iter().map(|manifest| Id::of(&manifest.object)).collect())
}
