//! `helm` and `kubernetes` steps against a real API server, and the plans of all steps.

use std::fs::File;
use std::process::{Child, Command, Output};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{Cluster, Node, eventually, free_port, narun, text, within};
use crate::states::{comes_to, isolated, repository, start};

/// kube-apiserver and etcd. No pod ever runs, because there is neither a controller nor a kubelet.
struct Kubernetes {
    servers: Vec<Child>,
    kubectl: String,
    kubeconfig: String,
}

impl Kubernetes {
    /// Also stores the kubeconfig file as the secret `kube`.
    fn start(cluster: &Cluster, [etcd, apiserver, kubectl, openssl]: [String; 4]) -> Self {
        let (dir, [client, peer, port]) = (cluster.dir().display(), [(); 3].map(|()| free_port()));
        let key = format!("{dir}/sa.key");
        assert!(Command::new(openssl).args(["genrsa", "-out", &key, "2048"]).output().unwrap().status.success());
        let tokens = cluster.file("tokens.csv", "kube-token,admin,1,\"system:masters\"\n");
        let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        let of_etcd = format!(
            "--data-dir={dir}/etcd --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        );
        let of_apiserver = format!(
            "--etcd-servers={client} --cert-dir={dir}/certs --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
             --secure-port={port} --endpoint-reconciler-type=none --service-account-key-file={key} \
             --service-account-signing-key-file={key} --service-account-issuer=https://127.0.0.1:{port} \
             --token-auth-file={tokens} --authorization-mode=RBAC --service-cluster-ip-range=10.0.0.0/24 \
             --disable-admission-plugins=ServiceAccount"
        );
        let server = json!({"server": format!("https://127.0.0.1:{port}"), "insecure-skip-tls-verify": true});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": "kube-token"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        });
        cluster[0].feed(&["secret", "set", "kube"], &kubeconfig.to_string()).done();
        let mut this =
            Self { servers: Vec::new(), kubectl, kubeconfig: cluster.file("kubeconfig", kubeconfig.to_string()) };
        for (program, options) in [(etcd, of_etcd), (apiserver, of_apiserver)] {
            let log = File::create(cluster.dir().join(format!("server-{}.log", this.servers.len()))).unwrap();
            let mut command = Command::new(program);
            this.servers
                .push(command.args(options.split(' ')).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
        }
        let is_ready =
            || ["get --raw /readyz", "get namespace default"].iter().all(|line| this.run(line).status.success());
        within(Duration::from_secs(240), || is_ready().then_some(())).expect("the API server gets ready");
        this
    }

    fn run(&self, line: &str) -> Output {
        let cache = format!("--cache-dir={}.cache", self.kubeconfig);
        Command::new(&self.kubectl)
            .env("KUBECONFIG", &self.kubeconfig)
            .arg(cache)
            .args(line.split(' '))
            .output()
            .unwrap()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill().and_then(|()| server.wait());
        }
    }
}

/// Starts a run of a workflow with one step.
fn begin(node: &Node, step: &str) -> String {
    node.feed(&["workflow", "deploy", "-"], &format!("{{name: w, steps: [{{name: it, {step}}}]}}")).done();
    start(node, &[])
}

/// Runs a step with `approve` up to its approval. Returns the run's ID and the text of its plan.
#[track_caller]
fn plan(node: &Node, step: &str) -> (String, String) {
    let id = begin(node, &format!("{step}, approve: Apply?"));
    let plan = text(&comes_to(node, &id, "waiting")["steps"][0]["plan"]["text"]);
    (id, plan)
}

/// Approves a plan, and returns the step that has applied it.
#[track_caller]
fn approve(node: &Node, id: &str, state: &str) -> Value {
    node.ok(&["workflow", "approve", id]);
    comes_to(node, id, state)["steps"][2].clone()
}

const MANIFESTS: &str = "\
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {ports: [{port: 80}]}
---
apiVersion: example.org/v1
kind: Widget
metadata: {name: one}
";

const DEFINITION: &str = "\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

const TEMPLATE: &str = "\
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }}}
data:
  color: {{ .Values.color | quote }}
  url: postgres://app:{{ .Values.db.password }}@db
---
apiVersion: v1
kind: Secret
metadata: {name: {{ .Release.Name }}}
data: {password: {{ .Values.db.password | b64enc }}}
---
apiVersion: example.org/v1
kind: Gadget
metadata: {name: {{ .Release.Name }}}
";

/// One test, because the API server takes a quarter of a minute to start.
#[test]
fn helm_and_kubectl_apply_what_was_approved() {
    let programs = ["etcd", "kube-apiserver", "kubectl", "openssl", "helm", "git"];
    isolated("helm_and_kubectl_apply_what_was_approved", programs, |[etcd, apiserver, kubectl, openssl, helm, _]| {
        let cluster = Cluster::start(1);
        let kubernetes = Kubernetes::start(&cluster, [etcd, apiserver, kubectl, openssl]);
        cluster[0].feed(&["secret", "set", "db"], "correct-horse").done();
        let gadgets = DEFINITION.replace("widget", "gadget").replace("Widget", "Gadget");
        let files = [
            ("k8s/all.yaml", MANIFESTS),
            ("k8s/crd.yml", DEFINITION),
            ("chart/Chart.yaml", "{apiVersion: v2, name: site, version: 0.1.0}"),
            ("chart/crds/gadgets.yaml", &gadgets),
            ("chart/templates/all.yaml", TEMPLATE),
        ];
        let checkout = format!("checkout: '{}'", repository(&cluster, &files));
        let common = format!("program: {}, kubeconfig: kube, namespace: shop", kubernetes.kubectl);
        manifests(&cluster[0], &kubernetes, &checkout, &common);
        secrets(&cluster[0], &kubernetes, &common);
        jobs(&cluster[0], &kubernetes, &common);
        releases(&cluster[0], &kubernetes, &checkout, &format!("program: {helm}, kubeconfig: kube, namespace: site"));
    });
}

fn manifests(node: &Node, kubernetes: &Kubernetes, checkout: &str, common: &str) {
    let step = |more: &str, color: &str| {
        let inline = format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: web}}, data: {{color: {color}}}}}");
        format!("{checkout}, kubernetes: {{{common}, {more} manifests: [k8s, {inline}]}}")
    };
    let (id, text) = plan(node, &step("", "red"));
    assert!(text.contains("+ Widget one") && text.contains("5 to create"), "{text}");
    assert!(!kubernetes.run("get namespace shop").status.success(), "a plan changes nothing");
    assert_eq!(approve(node, &id, "succeeded")["typed_outputs"]["created"], 5);
    kubernetes.ok("get -n shop widget one");

    let (id, text) = plan(node, &step("force-conflicts: true,", "blue"));
    let (destination, text) = text.split_once('\n').unwrap();
    assert!(destination.starts_with("Destination: the namespace shop of "), "{destination}");
    assert_eq!(
        text,
        "~ ConfigMap shop/web\n    ~ data.color: red -> blue\nPlan: 0 to create, 1 to update, 0 to delete.\n"
    );
    kubernetes.ok(r#"patch -n shop configmap web -p {"data":{"color":"green"}}"#);
    assert!(approve(node, &id, "failed")["error"].to_string().contains("has changed since the plan"));

    let widget = "{apiVersion: example.org/v1, kind: Widget, metadata: {name: one}}";
    let gone = "{apiVersion: gone.example.org/v1, kind: Gone, metadata: {name: one}}";
    let (id, text) = plan(node, &format!("kubernetes: {{{common}, action: delete, manifests: [{widget}, {gone}]}}"));
    assert!(text.contains("\n- Widget shop/one\n"), "{text}");
    approve(node, &id, "succeeded");
    assert!(!kubernetes.run("get -n shop widget one").status.success());

    // The kubeconfig names another server by the time of the approval. It responds just like the first.
    let (id, _) = plan(node, &format!("kubernetes: {{{common}, manifests: [{widget}]}}"));
    let kubeconfig = std::fs::read_to_string(&kubernetes.kubeconfig).unwrap();
    node.feed(&["secret", "set", "kube"], &kubeconfig.replace("127.0.0.1", "localhost")).done();
    assert!(approve(node, &id, "failed")["error"].to_string().contains("the plan was made for the namespace shop of"));
    node.feed(&["secret", "set", "kube"], &kubeconfig).done();
}

fn secrets(node: &Node, kubernetes: &Kubernetes, common: &str) {
    let step = format!("kubernetes: {{{common}, action: sync-secrets, secrets: {{db: {{password: db}}}}}}");
    let (id, text) = plan(node, &step);
    assert!(text.contains("data.password: (hidden)"), "{text}");
    approve(node, &id, "succeeded");
    let stored = kubernetes.ok("get -n shop secret db -o jsonpath={.data.password}");
    assert_eq!(stored, "Y29ycmVjdC1ob3JzZQ==");
    let logs = node.run(&["workflow", "logs", &id]);
    assert!(!(logs.stdout + &logs.stderr).contains(&stored));
    let again = comes_to(node, &begin(node, &format!("{step}, approve: Apply?")), "succeeded");
    assert_eq!(again["steps"][1]["state"], "skipped");
}

fn jobs(node: &Node, kubernetes: &Kubernetes, common: &str) {
    let pod = "{spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}";
    let job = format!("{{apiVersion: batch/v1, kind: Job, metadata: {{name: migrate}}, spec: {{template: {pod}}}}}");
    let started = || {
        let id = begin(node, &format!("kubernetes: {{{common}, action: job, manifests: {job}}}"));
        let is_created = |logs: crate::cluster::Answer| (logs.stdout + &logs.stderr).contains("created Job");
        eventually("the Job", || is_created(node.run(&["workflow", "logs", &id])).then_some(id.clone()))
    };
    // The test plays the Job controller.
    let finish = |conditions: [&str; 2], mut status: Value| {
        status["conditions"] =
            conditions.iter().map(|it| json!({"type": it, "status": "True", "reason": "Test"})).collect();
        status["startTime"] = "2026-01-01T00:00:00Z".into();
        kubernetes.ok(&format!(
            "patch -n shop job migrate --subresource=status --type=merge -p {}",
            json!({"status": status})
        ));
    };
    let id = started();
    finish(["SuccessCriteriaMet", "Complete"], json!({"succeeded": 1, "completionTime": "2026-01-01T00:00:01Z"}));
    assert_eq!(comes_to(node, &id, "succeeded")["steps"][0]["outputs"]["succeeded"], "1");

    let id = started();
    finish(["FailureTarget", "Failed"], json!({"failed": 1}));
    assert_eq!(comes_to(node, &id, "failed")["steps"][0]["error"], "the Job shop/migrate has failed: Test");

    let id = started();
    node.ok(&["workflow", "cancel", &id]);
    comes_to(node, &id, "cancelled");
    assert!(!kubernetes.run("get -n shop job migrate").status.success());
}

fn releases(node: &Node, kubernetes: &Kubernetes, checkout: &str, common: &str) {
    let step = |fields: &str| format!("{checkout}, helm: {{{common}, release: web, wait: false, {fields}}}");
    let upgrade =
        |color| step(&format!("chart: ./chart, values: {{color: {color}}}, secret-values: {{db.password: db}}"));
    let color = || kubernetes.run("get -n site configmap web -o jsonpath={.data.color}").stdout;
    let (id, text) = plan(node, &upgrade("red"));
    assert!(text.starts_with("Install") && text.contains("+ Gadget web") && text.contains("(hidden)"), "{text}");
    assert_eq!(approve(node, &id, "succeeded")["typed_outputs"]["revision"], 1);

    let (id, text) = plan(node, &upgrade("blue"));
    assert!(text.contains("data.color: red -> blue") && text.contains("0 to create, 1 to update"), "{text}");
    assert_eq!(
        (color(), approve(node, &id, "succeeded")["outputs"]["status"].clone()),
        (b"red".into(), json!("deployed"))
    );
    assert_eq!(comes_to(node, &begin(node, &upgrade("blue")), "succeeded")["steps"][0]["outputs"]["revision"], "2");

    let (id, text) = plan(node, &step("action: rollback"));
    assert!(text.contains("from revision 2 to 1") && text.contains("blue -> red"), "{text}");
    approve(node, &id, "succeeded");
    assert_eq!(color(), b"red");

    // No plan shows a rotated secret, although a rollback is given no secrets at all.
    node.feed(&["secret", "set", "db"], "rotated-value").done();
    for step in [upgrade("red"), step("action: rollback")] {
        let (id, text) = plan(node, &step);
        approve(node, &id, "succeeded");
        let logs = node.run(&["workflow", "logs", &id]);
        let shown = text + &logs.stdout + &logs.stderr;
        assert!(shown.contains("~ data.url: postgres://app:[secret db.password of revision "), "{shown}");
        assert!(!shown.contains("correct-horse") && !shown.contains("rotated-value"), "{shown}");
    }
    node.feed(&["secret", "set", "db"], "correct-horse").done();

    kubernetes.ok("delete -n site configmap web");
    comes_to(node, &begin(node, &upgrade("red").replace("wait: false", "wait: false, repair: true")), "succeeded");
    assert_eq!(color(), b"red");

    let (id, text) = plan(node, &step("action: uninstall"));
    assert!(text.contains("Destination: the namespace site of "), "{text}");
    assert!(text.contains("3 to delete"), "{text}");
    assert_eq!(approve(node, &id, "succeeded")["outputs"]["status"], "uninstalled");

    // The API server knows the chart's kinds by now.
    let (id, text) = plan(node, &upgrade("red"));
    assert!(text.contains("+ CustomResourceDefinition gadgets.example.org"), "{text}");
    node.feed(&["secret", "set", "db"], "battery-staple").done();
    assert!(approve(node, &id, "failed")["error"].to_string().contains("a secret value has changed"));
}

#[test]
fn a_large_plan_is_applied_on_another_node() {
    let cluster = Cluster::start(2);
    let workflow = "
name: w
steps:
  - name: plan
    nodes: [n1]
    run: seq 900000 >plan; echo a >artifact
    plan: plan
    artifacts: artifact
  - {nodes: [n2], apply: plan, run: 'seq 900000 | cmp - plan; test ! -e artifact'}
  - {artifacts-from: plan, run: test -e artifact -a ! -e plan}
";
    cluster[0].feed(&["workflow", "deploy", "-"], workflow).done();
    comes_to(&cluster[0], &start(&cluster[0], &[]), "succeeded");
}

#[test]
fn a_dry_run_fails_steps_at_a_rate_and_a_seed_repeats_it() {
    let cluster = Cluster::empty();
    let file = cluster.file("w.yaml", "{name: w, steps: [{name: a, run: x, matrix: {n: [1, 2, 3, 4, 5, 6, 7, 8]}}]}");
    let states = |more: &[&str]| {
        let answer =
            narun(&[&["workflow", "run-local", &file, "--dry-run", "-o", "json", "--fault-rate"], more].concat());
        let run: Value = serde_json::from_str(&answer.stdout).unwrap();
        run["steps"].as_array().unwrap().iter().map(|step| step["state"] == "failed").collect::<Vec<_>>()
    };
    assert_eq!([states(&["0"]), states(&["100%"])], [[false; 8], [true; 8]]);
    let some = states(&["50%", "--seed", "1"]);
    assert!(some.contains(&true) && some.contains(&false) && some == states(&["0.5", "--seed", "1"]));
}
