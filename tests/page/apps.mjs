// Apps and deployed folders: rollouts, revisions with their output, rollbacks, and rebalancing.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { accessible, command, done, eventually, go, json, more, nodes, open, overflowing, shot } from "./browser.mjs";

const [node, other] = nodes;
const page = await open(node);
const dialog = page.getByRole("dialog");
const title = page.getByRole("heading", { level: 1 });
const problems = page.getByRole("list", { name: "Problems" });

/** @param {string} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name, exact: true });

/** @param {string} name */
const link = (name) => page.getByRole("link", { name, exact: true });

/** Waits until the view's title shows a state. @param {string} name */
const state = (name) => title.getByRole("img", { name, exact: true }).waitFor();

/** The row of a revision. @param {number} number */
const revision = (number) =>
  page.locator("#revisions tbody tr").filter({ has: page.locator("th", { hasText: new RegExp(`^${number}$`) }) });

/** Writes a file, and returns its path. @param {string} name @param {string} text */
function write(name, text) {
  const file = path.join(more.folder, name);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(file, text);
  return file;
}

const shop = path.join(more.folder, "shop");
const git = (/** @type {string[]} */ ...words) =>
  execFileSync("git", ["-C", shop, "-c", "user.name=Anna", "-c", "user.email=anna@example.org", ...words], {
    encoding: "utf8",
    env: { ...process.env, GIT_CONFIG_GLOBAL: "/dev/null" },
  }).trim();

/** Commits a version of the app, and returns the commit. The worker runs once, and exits with `code`. */
function commit(/** @type {string} */ version, code = 0) {
  const program = `case $1 in
migrate) echo "migrated to ${version}"; until [ -e '${more.folder}/gate' ]; do sleep 0.1; done ;;
web) echo "GET / 200"; exec sleep 600 ;;
worker) echo "worker <b>${version}</b> exits"; exit ${code} ;;
esac
`;
  write("shop/app.sh", program);
  git("add", ".");
  git("commit", "-qm", version);
  return git("rev-parse", "HEAD");
}

const SHOP = `name: shop
preDeploy: sh app.sh migrate
services:
  web: {command: exec sh app.sh web, description: The storefront}
  worker: {command: exec sh app.sh worker, restart: never}
`;
write("shop/narun.yaml", SHOP);
git("init", "-q");

// All instances start on the first node, so that there is something to rebalance.
await command(node, "node", "drain", other.name);

// The Now view follows events.
const follower = await open(node, { polls: false });
await follower.getByText("Nothing is deployed yet").first().waitFor();
const first = commit("v1");
const deployed = command(node, "up", shop, "--tag", "v1");
await follower.getByText("2 services").waitFor();
await follower.context().close();

// A rollout shows its progress.
await link("shop").first().click();
await state("rolling out");
await page.getByText("Revision 1: 0 of 2 parts ready").waitFor();
await shot(page, "app-rolling-out");
write("gate", "");
await deployed;
await state("ready");
const { by } = (await json(node, "app", "info", "shop")).revision;
await revision(1).getByText(by).waitFor();
await revision(1).getByText(first.slice(0, 10)).waitFor();
await button("Output of revision 1").click();
await dialog.getByRole("log").getByText("migrated to v1").waitFor();
await page.keyboard.press("Escape");

// A failed update shows the last lines of the process that failed, and cannot be returned to.
commit("v2", 3);
await assert.rejects(command(node, "up", shop, "--tag", "v2"), /rolled back/);
await problems.getByText("worker <b>v2</b> exits").first().waitFor();
await revision(2).getByText("rolled back").first().waitFor();
assert.deepEqual(await revision(2).getByRole("button").allTextContents(), ["Output", "Changes"]);
await accessible(page, "app");
await shot(page, "app");
await button("Output of revision 2").click();
await dialog.getByText("worker <b>v2</b> exits").waitFor();
await dialog.getByRole("log").getByText("migrated to v2").waitFor();
await shot(page, "deploy-output");
await page.keyboard.press("Escape");
await go(page, "");
await problems.getByText("worker <b>v2</b> exits").first().waitFor();
assert.equal(await problems.getByText("GET / 200").count(), 0);
await shot(page, "now-with-app");

// `preDeploy` is not presented as a schedule.
await go(page, "events");
const event = page.getByRole("cell", { name: /^preDeploy of shop-\w+: succeeded$/ }).first();
assert.match(await event.getByRole("link").getAttribute("href"), /^#\/services\//);

// A part names its app, and is neither deployed nor rolled back by itself. Compare lists the changed files.
await go(page, "services/shop-worker");
await link("shop").waitFor();
await button("Compare revision 2").click();
await dialog.getByText("changed app.sh").waitFor();
await shot(page, "compare");
await page.keyboard.press("Escape");
assert.equal(await page.getByRole("button", { name: /^(Deploy|Roll back)/ }).count(), 0);

// A rollback lists the parts that it removes.
write("shop/narun.yaml", `${SHOP}  extra: {source: none, command: /bin/sleep, args: ["600"]}\n`);
commit("v3");
await command(node, "up", shop, "--tag", "v3");
await go(page, "apps/shop");
await link("extra").waitFor();
await button("Roll back to revision 1").click();
await dialog.getByText("removed: shop-extra").waitFor();
await shot(page, "app-rollback");
await button("Roll back", dialog).click();
await link("extra").waitFor({ state: "detached" });
await revision(5).getByText("rollback to 1").waitFor();

// A token sees only what it allows, and nothing is cut off on a phone.
const reader = await open(node, { width: 390, words: ["--role", "read"] });
await go(reader, "apps/shop");
await button("Output of revision 1", reader).waitFor();
await reader.getByText("The storefront").waitFor();
assert.equal(await reader.getByRole("button", { name: /^(Delete|Roll back)/ }).count(), 0);
assert.deepEqual(await overflowing(reader), []);
await shot(reader, "app-390");
await reader.context().close();

// A deletion shows its impact first.
await button("Delete app").click();
await dialog.getByRole("list", { name: "Consequences" }).getByText("shop-web").first().waitFor();
await button("Delete app", dialog).click();
await page.getByText("No apps yet").waitFor();

// This service crashes at its first start.
const crashOnce = `mkdir '${more.folder}/crashed' && exit 3; exec sleep 600`;
const shaky = { name: "shaky", tag: "v1", command: "/bin/sh", args: ["-c", crashOnce] };
const recovered = command(node, "deploy", "--config", write("shaky.json", JSON.stringify(shaky)), "--wait");

// A normal rollout is not a problem. The instances are ready once their gate exists.
const SITE = `name: site
tag: v1
replicas: 2
command: exec sh run.sh
env: {COLOR: red}
health: {exec: {command: [/usr/bin/test, -e, '${more.folder}/ready']}, intervalSeconds: 1, startSeconds: 60}
`;
const site = path.dirname(write("site/run.sh", 'echo "the color is $COLOR"; exec sleep 600\n'));
await command(node, "deploy", "--config", write("site.yaml", SITE), site);
await go(page, "services/site");
await page.getByRole("list", { name: "Progress" }).getByText("0 of 2 instances ready").waitFor();
assert.equal(await page.locator(".wrong").count(), 0);
await shot(page, "service-rolling-out");
write("ready", "");
await state("ready");

// Changing one setting keeps the folder.
const images = async () => (await json(node, "service", "info", "site")).revision.images;
const before = await images();
await button("Deploy").click();
const specification = dialog.getByLabel("Specification");
await specification.fill((await specification.inputValue()).replace(/\bred\b/, "blue"));
await button("Deploy", dialog).click();
await page.getByRole("log").getByText("the color is blue").first().waitFor();
assert(before[0].release);
assert.deepEqual(await images(), before);

// A revision that has failed offers its output, but no rollback.
const broken = write("broken.yaml", `${SITE}preDeploy: [sh, -c, 'echo no such table; exit 4']\n`);
await assert.rejects(command(node, "deploy", "--config", broken, site, "--wait"), /code 4/);
await button("Output of revision 3").click();
await dialog.getByText("no such table").first().waitFor();
await page.keyboard.press("Escape");
await button("Roll back to revision 2").click();
await button("Compare revision 3").waitFor();
assert.deepEqual(await revision(3).getByRole("button").allTextContents(), ["Output", "Compare"]);
await shot(page, "service-revisions");

// An instance that has just crashed is not shown as healthy, although it is ready again.
await recovered;
await go(page, "services/shaky");
await state("restarted after a failure");

// Rebalance shows the moves before it makes them.
await command(node, "node", "uncordon", other.name);
await go(page, "services");
await button("Rebalance").click();
await dialog.getByText(new RegExp(`site-\\d from ${node.name} to ${other.name}`)).waitFor();
const current = () => json(node, "service", "info", "site");
assert.notEqual((await current()).revision.cause, "rebalance");
await button("Rebalance", dialog).click();
await eventually("an instance to move", async () => (await current()).instances.some((one) => one.node === other.name));
await done();
