//! The recipe for a project with a `package.json`. Pure.

use serde_json::Value;

use super::recipe::{Project, Recipe, Server, word};

/// Packages whose build is a directory of files, that directory, and whether it is a single-page app.
const BUNDLERS: [(&str, &str, bool); 6] = [
    ("astro", "dist", false),
    ("@docusaurus/core", "build", false),
    ("@sveltejs/adapter-static", "build", false),
    ("react-scripts", "build", true),
    ("@vue/cli-service", "dist", true),
    ("vite", "dist", true),
];

/// Packages whose build is a server.
const SERVERS: [(&str, &str); 3] = [
    ("nuxt", "node .output/server/index.mjs"),
    ("@sveltejs/adapter-node", "node build"),
    ("@astrojs/node", "node dist/server/entry.mjs"),
];

/// How the scripts begin that start a server for development.
const FOR_DEVELOPMENT: [&str; 6] = ["vite", "ng serve", "react-scripts", "astro", "vue-cli-service", "docusaurus"];

pub(super) fn recipe(project: &dyn Project) -> Result<Recipe, String> {
    let text = project.read("package.json").unwrap_or_default();
    let package: Value = serde_json::from_str(&text).map_err(|error| format!("invalid `package.json`: {error}"))?;
    let uses = |name: &str| ["dependencies", "devDependencies"].iter().any(|list| package[list][name].is_string());
    let script = |name: &str| package["scripts"][name].as_str();
    // The build needs the development packages, although `NODE_ENV` is `production`.
    let install = match () {
        () if project.has("pnpm-lock.yaml") => "NODE_ENV= npx --yes pnpm install --frozen-lockfile",
        () if project.has("yarn.lock") => "NODE_ENV= npx --yes yarn install --frozen-lockfile",
        () if project.has("package-lock.json") => "npm ci --include=dev --no-audit --no-fund",
        () => "npm install --include=dev --no-audit --no-fund",
    };
    let start = script("start").filter(|line| !FOR_DEVELOPMENT.iter().any(|it| line.starts_with(it)));
    let mut mains = package["main"].as_str().into_iter().chain(["server.js", "index.js", "app.js"]);
    let server = match () {
        () if let Some((_, command)) = SERVERS.iter().find(|(name, _)| uses(name)) => {
            Server::Command((*command).into())
        }
        () if script("start:prod").is_some() => Server::Command("npm run start:prod".to_owned()),
        () if start.is_some() => Server::Command("npm start".to_owned()),
        () if uses("@angular/core") => {
            Server::Files(format!("dist/{}/browser", package["name"].as_str().unwrap_or_default()), true)
        }
        // Without an adapter of its own, SvelteKit builds nothing that can be served.
        () if uses("@sveltejs/adapter-auto") => Server::Unknown,
        () if let Some((_, dir, is_one_page)) = BUNDLERS.iter().find(|(name, ..)| uses(name)) => {
            Server::Files((*dir).to_owned(), *is_one_page)
        }
        () => {
            mains.find(|it| project.has(it)).map_or(Server::Unknown, |it| Server::Command(format!("node {}", word(it))))
        }
    };
    Ok(Recipe {
        runtime: Some("Node.js and npm"),
        build: [install].into_iter().chain(script("build").map(|_| "npm run build")).map(str::to_owned).collect(),
        env: vec![("NODE_ENV", "production".to_owned())],
        server,
        // Next.js caches pages and images beside its code.
        is_writable: uses("next"),
        ignored: vec!["node_modules/", "/.next/", "/.nuxt/", "/.angular/", "/coverage/"],
        ..Recipe::default()
    })
}
