//! Which of an app's variables and secrets each part gets. Pure.

use std::collections::BTreeMap;

use narun_core::ids::{AppName, SecretName, ServiceName};

use super::{App, Part, is_secret_of, secret_name};
use crate::mistake::{Mistake, Mistakes};
use crate::{EnvVar, ServiceSpec, words};

/// Whether a variable has the form that `secretsFile` gives to one with a value.
fn is_of_file(app: &AppName, variable: &EnvVar) -> bool {
    variable.secret.is_some() && secret_name(app, &variable.name).ok() == variable.secret
}

impl Part {
    fn selects(&self, selection: Option<&Vec<String>>, name: &str) -> bool {
        // A developer's `.env` often sets `PORT`, which must not hide the port that the instance is given.
        (self.spec.ports.is_empty() || name != "PORT")
            && selection.is_none_or(|names| names.iter().any(|it| it == name))
    }

    /// Puts the variables of the app's `env` and `secretsFile` before its own. Of two with one name, the later one
    /// wins.
    pub(super) fn share(&mut self, env: &[EnvVar], of_file: &[EnvVar]) {
        let env = env.iter().filter(|it| self.selects(self.shared_env.as_ref(), &it.name));
        let of_file = of_file.iter().filter(|it| self.selects(self.shared_secrets.as_ref(), &it.name));
        let shared: Vec<EnvVar> = env.chain(of_file).cloned().collect();
        for variable in shared.into_iter().chain(std::mem::take(&mut self.spec.env)) {
            self.set(variable);
        }
    }

    fn set(&mut self, variable: EnvVar) {
        match self.spec.env.iter_mut().find(|known| known.name == variable.name) {
            Some(known) => *known = variable,
            None => self.spec.env.push(variable),
        }
    }

    /// Sets a variable as if `secretsFile` had it. Returns false if the part does not take it.
    fn take(&mut self, variable: &EnvVar) -> bool {
        let takes = self.selects(self.shared_secrets.as_ref(), &variable.name)
            && !self.own_env.contains(&variable.name)
            && !self.is_owner();
        if takes {
            self.set(variable.clone());
        }
        takes
    }

    fn is_owner(&self) -> bool {
        self.spec.owns_shared_volumes(!self.source.is_empty())
    }
}

impl App {
    /// Stands in for a `secretsFile` that is absent: each part keeps the variables of that file which its `deployed`
    /// specification has. A new part gets those that all parts with secrets have, and any part those that it selects.
    pub fn keep_secrets(&mut self, deployed: &BTreeMap<ServiceName, ServiceSpec>) {
        let app = &self.name;
        let of_file = |spec: &ServiceSpec| -> Vec<EnvVar> {
            let is_empty = |variable: &EnvVar| variable.secret.is_none() && variable.value.is_empty();
            spec.env.iter().filter(|it| is_of_file(app, it) || is_empty(it)).cloned().collect()
        };
        let is_selective =
            |name: &ServiceName| self.parts.iter().any(|part| part.spec.name == *name && part.shared_secrets.is_some());
        let complete: Vec<Vec<EnvVar>> = deployed
            .values()
            .filter(|spec| !is_selective(&spec.name))
            .map(of_file)
            .filter(|it| !it.is_empty())
            .collect();
        let all: Vec<EnvVar> = deployed.values().flat_map(of_file).collect();
        for part in &mut self.parts {
            let before = deployed.get(&part.spec.name);
            let gets = |variable: &&EnvVar| match before {
                _ if part.shared_secrets.is_some() => true,
                Some(spec) => spec.env.contains(variable),
                None => complete.iter().all(|variables| variables.contains(variable)),
            };
            let is_set = |variable: &EnvVar| part.spec.env.iter().any(|known| known.name == variable.name);
            // An empty variable may have come from `env`, which has a value now.
            let kept: Vec<&EnvVar> = all.iter().filter(gets).filter(|it| it.secret.is_some() || !is_set(it)).collect();
            for variable in kept {
                if part.take(variable) {
                    self.file_secrets.extend(variable.secret.clone());
                }
            }
            // The order is part of the launch hash.
            let place = |name: &str| before?.env.iter().position(|known| known.name == name);
            part.spec.env.sort_by_key(|variable| place(&variable.name).unwrap_or(usize::MAX));
        }
    }

    /// Gives the parts a stored secret `APP.NAME` as the variable `NAME`, unless `secretsFile` has that.
    pub fn add_secret(&mut self, secret: &SecretName) {
        let name = secret.as_str().split_once('.').map(|(_, name)| name.to_owned()).unwrap_or_default();
        let is_variable = (words::VARIABLE.check)(&name).is_ok() && !name.contains(|it: char| it.is_lowercase());
        if is_secret_of(&self.name, secret) && is_variable && self.file_secrets.insert(secret.clone()) {
            let variable = EnvVar { name, value: String::new(), secret: Some(secret.clone()) };
            self.parts.iter_mut().for_each(|part| _ = part.take(&variable));
        }
    }

    /// Each `${NAME}` in a variable that nothing replaces, with its part and variable, if the app has secrets.
    pub fn unknown_references(&self) -> Vec<(&ServiceName, &str, &str)> {
        let mut found = Vec::new();
        for Part { spec, .. } in self.parts.iter().filter(|_| self.secrets_file.is_some()) {
            let is_secret = |name: &str| spec.env.iter().any(|it| it.name == name && it.secret.is_some());
            for EnvVar { name: variable, value, .. } in &spec.env {
                let starts = value.match_indices("${").filter(|(at, _)| !value[..*at].ends_with('$'));
                let names = starts.filter_map(|(at, _)| Some(value[at + 2..].split_once('}')?.0));
                let names = names.filter(|name| (words::VARIABLE.check)(name).is_ok() && !is_secret(name));
                let unknown = names.filter(|name| !name.starts_with("NARUN_") && *name != "PORT");
                found.extend(unknown.map(|name| (&spec.name, variable.as_str(), name)));
            }
        }
        found
    }

    /// Checks the names that the parts select, once the app has the variables of its `secretsFile`.
    pub fn check_variables(&self) -> Result<(), Mistakes> {
        let mut mistakes = Vec::new();
        for Part { name, spec, shared_env, shared_secrets, .. } in &self.parts {
            let mut wrong = |field, text| mistakes.push(Mistake::new(format!("services.{name}.{field}"), text));
            let find = |name: &str| spec.env.iter().find(|variable| variable.name == name);
            for (field, source, names) in
                [("sharedEnv", "env", shared_env), ("sharedSecrets", "secretsFile", shared_secrets)]
            {
                for name in names.iter().flatten().filter(|name| find(name).is_none() && *name != "PORT") {
                    wrong(field, format!("the app's `{source}` has no variable `{name}`"));
                }
            }
            for name in spec.release.build_secrets.iter().flatten().filter(|name| find(name).is_none()) {
                match self.file_secrets.iter().any(|it| secret_name(&self.name, name).is_ok_and(|own| own == *it)) {
                    true => wrong("sharedSecrets", format!("lacks `{name}`, which `buildSecrets` names")),
                    false => wrong("buildSecrets", format!("the service has no variable `{name}`")),
                }
            }
            let secrets = self.file_secrets.iter().filter_map(|secret| Some(secret.as_str().split_once('.')?.1));
            for name in secrets.filter(|name| shared_secrets.is_some() && find(name).is_none()) {
                if let Some(user) = spec.env.iter().find(|it| it.value.contains(&format!("${{{name}}}"))) {
                    wrong("sharedSecrets", format!("lacks `{name}`, to which `{}` refers", user.name));
                }
            }
        }
        Mistakes::check(mistakes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EnvFiles;

    const SERVICES: &str =
        "web: {env: {URL: 'x://${B}@h', OWN: {secret: shop.OWN}}}, db: {sharedSecrets: B, sharedEnv: []}";

    fn app(services: &str, secrets: &str) -> App {
        let text = format!("{{name: shop, secretsFile: .env, env: {{A: plain, FLAG: x}}, services: {{{services}}}}}");
        App::parse_with(&text, &mut EnvFiles::new(&|_| Ok(secrets.to_owned()))).unwrap()
    }

    fn specs(app: &App) -> BTreeMap<ServiceName, ServiceSpec> {
        app.parts.iter().map(|part| (part.spec.name.clone(), part.spec.clone())).collect()
    }

    fn names(part: &Part) -> Vec<&str> {
        part.spec.env.iter().map(|variable| variable.name.as_str()).collect()
    }

    #[test]
    fn a_checkout_without_the_file_gives_the_same_specifications() {
        let services = format!("{SERVICES}, worker: {{}}");
        let deployed = app(&services, "Z=1\nB=2\nEMPTY=\nA=3\nURL=4");
        assert_eq!((names(&deployed.parts[1]), deployed.check_variables()), (vec!["B"], Ok(())));
        let mut without = app(&services, "");
        without.keep_secrets(&specs(&deployed));
        assert_eq!((specs(&without), without.check_variables()), (specs(&deployed), Ok(())));

        // The secret that only `web` names does not spread.
        let mut extended = app(&format!("{services}, new: {{}}"), "");
        extended.keep_secrets(&specs(&deployed));
        assert_eq!(names(&extended.parts[3]), ["A", "FLAG", "B", "Z", "EMPTY"]);
    }

    #[test]
    fn a_reference_that_nothing_replaces_is_found() {
        let app = app("web: {env: {URL: '${B} ${TYPO} $${C} ${NARUN_REPLICA_INDEX} ${'}}", "B=2");
        assert_eq!(app.unknown_references(), [(&app.parts[0].spec.name, "URL", "TYPO")]);
    }

    #[test]
    fn a_selection_must_exist_and_cover_the_references() {
        for (part, field) in [
            ("sharedSecrets: C", "sharedSecrets"),
            ("sharedEnv: C", "sharedEnv"),
            ("build: make, buildSecrets: [C]", "buildSecrets"),
            ("build: make, buildSecrets: [B], sharedSecrets: []", "sharedSecrets"),
            ("sharedSecrets: [], env: {URL: '${B}'}", "sharedSecrets"),
        ] {
            let mistakes = app(&format!("web: {{{part}}}"), "B=2").check_variables().unwrap_err();
            assert_eq!(
                mistakes.iter().map(|it| it.path.clone()).collect::<Vec<_>>(),
                [format!("services.web.{field}")]
            );
        }
    }
}
