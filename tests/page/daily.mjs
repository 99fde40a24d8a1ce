// The start page and the view of an app. Each daily task starts within two clicks of the start page.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import path from "node:path";
import {
  accessible,
  command,
  done,
  eventually,
  go,
  logLines,
  more,
  nodes,
  open,
  overflowing,
  shot,
} from "./browser.mjs";

const [node] = nodes;
const site = `shop.localhost:${more.port}`;
const gate = `${more.folder}.gate`;
const MESSAGE = "Add <img src=x onerror=alert(1)> `coupons`";
const PATH = "<b>new<i>.txt";

mkdirSync(more.folder);
const write = (name, text) => writeFileSync(path.join(more.folder, name), text);
const git = (...words) =>
  execFileSync("git", ["-C", more.folder, "-c", "user.name=Test", "-c", "user.email=test@example.org", ...words], {
    env: { ...process.env, GIT_CONFIG_GLOBAL: "/dev/null" },
  });

/** Commits the app with a value of its variable, and deploys it. */
function up(message, currency) {
  write(
    "narun.yaml",
    `name: shop
secretsFile: .env
env: {CURRENCY: "${currency}"}
services:
  web:
    build: echo 'compiling <assets>'; until [ -e ${gate} ]; do sleep 0.1; done
    command: '[ -e ${gate} ] || { echo cannot reach the database; exit 1; }; exec python3 -u -m http.server -b 127.0.0.1 $PORT'
    ports: [{name: http}]
    routes: [{host: shop.localhost, tls: "off"}]
  db:
    command: echo '<b>ready</b>'; exec sleep 600
    volumes: [{name: data, path: data, backup: {schedule: "@daily", consistency: none}}]
  report: {command: echo sent, cronSchedule: "@daily"}
`,
  );
  git("add", ".");
  git("commit", "-qm", message);
  return command(node, "up", more.folder);
}

const status = () =>
  new Promise((resolve) => {
    const request = { host: "127.0.0.1", port: more.port, headers: { host: site }, agent: false };
    get(request, (response) => resolve(response.resume().statusCode)).on("error", () => resolve(undefined));
  });

const page = await open(node);
const dialog = page.getByRole("dialog");
const button = (name, within = /** @type {any} */ (page)) => within.getByRole("button", { name, exact: true });
const tile = (name) => page.getByRole("group", { name, exact: true });

/** The first click. */
async function toApp() {
  await go(page, "");
  await page.locator("#apps").getByRole("link", { name: "shop", exact: true }).click();
  await page.getByRole("heading", { level: 1, name: "shop" }).waitFor();
}

await page.getByRole("heading", { name: "Deploy your first app" }).waitFor();
await accessible(page, "empty");
await shot(page, "daily-empty");

git("init", "-q");
write(".gitignore", ".env\n");
write(".env", "PAYMENT_KEY=first-value\n");
writeFileSync(gate, "");
await up("Open the shop", "EUR");
await command(node, "cron", "run", "shop-report", "--wait");
await eventually("the site", async () => (await status()) === 200);

await tile("Sites").getByText("1 of 1 site up").waitFor();
assert.equal(await tile("Sites").getByRole("link").getAttribute("href"), `http://${site}`);
await tile("Schedules").getByText("1 schedule on time").waitFor();
await tile("Backups").getByText("1 of 1 volume backed up").waitFor();
await accessible(page, "start");
await shot(page, "daily-start");

// The logs of all parts, and a deploy with the output of its build.
await toApp();
const logs = page.getByRole("log", { name: "Output of shop", exact: true });
await eventually("the lines of all parts", async () => {
  const lines = await logLines(logs);
  return lines.includes("<b>ready</b>") && lines.includes("sent") && lines.some((line) => line.includes("GET /"));
});
rmSync(gate);
write(PATH, "");
const deployed = up(MESSAGE, "<i>USD</i>");
await page.getByRole("log", { name: "Output of the build of shop-web" }).getByText("compiling <assets>").waitFor();
await accessible(page, "build");
await shot(page, "daily-build");
writeFileSync(gate, "");
await deployed;
await page.locator("#revisions").getByText(MESSAGE).waitFor();
await page.locator("#variables").getByText("<i>USD</i>").waitFor();
await button("Changes of revision 2").click();
await dialog.getByText(PATH).first().waitFor();
await dialog.locator(".added", { hasText: "<i>USD</i>" }).first().waitFor();
await accessible(page, "changes");
await shot(page, "daily-changes");
await page.keyboard.press("Escape");
await page.getByRole("img", { name: /^Requests from .*at most [1-9].*; revision 2 at/ }).waitFor();

// A console, by keyboard.
await toApp();
await button("Console").waitFor();
await page.keyboard.press("Tab");
await page.keyboard.press("Enter");
await dialog.getByText(/[$#] ?$/).waitFor();
await page.keyboard.type("echo $((6 * 7)) $CURRENCY\n");
await dialog.getByText("42 <i>USD</i>").waitFor();
await button("Close", dialog).click();

await button("Run a command").click();
await page.keyboard.type("echo backfill in $CURRENCY");
await button("Run", dialog).click();
await page.getByRole("log").getByText("backfill in <i>USD</i>").waitFor();

await toApp();
await page.locator("#commands").getByText("backfill").waitFor();
await button("New value for shop.PAYMENT_KEY").click();
await page.keyboard.type("second-value");
await button("Store", dialog).click();
await button("Restart now", dialog).click();
const key = () =>
  command(node, "exec", "--data-dir", node.data, "shop", "--", "sh", "-c", "echo $PAYMENT_KEY").catch(() => "");
await eventually("the new value", async () => (await key()) === "second-value\n");

// Every width and scheme, with all rights and with those of a reader.
for (const [width, scheme, role] of /** @type {any[]} */ ([
  [1440, "light", "admin"],
  [1440, "dark", "read"],
  [360, "light", "read"],
  [360, "dark", "admin"],
])) {
  const other = await open(node, { width, scheme, words: ["--role", role] });
  const refused = [];
  other.on("response", (response) => response.status() === 403 && refused.push(response.url()));
  for (const [part, last] of [
    ["", ".glance a[href='#/backups']:has-text('backed up')"],
    ["apps/shop", "#backups"],
  ]) {
    const name = `daily-${part ? "app" : "start"}-${width}-${scheme}`;
    await go(other, part);
    await other.locator(last).waitFor();
    await other.waitForFunction(() => !document.querySelector("main [aria-busy]"));
    await shot(other, name, true);
    await accessible(other, name);
    assert(await other.evaluate(() => document.documentElement.scrollWidth <= innerWidth), name);
    assert.deepEqual(await overflowing(other), [], name);
  }
  const controls = other.getByRole("button", {
    name: /^(Console|Run|Restart|Restore|Roll back|New value|Delete|Take)/,
  });
  assert.equal((await controls.count()) > 0, role === "admin");
  assert.equal(await other.locator("main img, main bdi *, main code *").count(), 0);
  assert.deepEqual(refused, []);
  await other.context().close();
}

await toApp();
await page.getByRole("button", { name: /^Restore snapshot/ }).click();
await button("Continue", dialog).click();
await button("Restore", dialog).click();
await page.getByText(/^The restore of .*: done/).waitFor();

await toApp();
await button("Roll back to revision 1").click();
await button("Roll back", dialog).click();
await page.locator("#revisions").getByText("rollback to 1").waitFor();
await page.locator("#variables").getByText("EUR").waitFor();

// Why the site is down.
await command(node, "service", "stop", "shop-web", "--wait");
rmSync(gate);
await command(node, "service", "start", "shop-web");
await go(page, "");
await tile("Sites").getByText("0 of 1 site up").waitFor();
await toApp();
const problems = page.getByRole("list", { name: "Problems" });
await problems.getByText("cannot reach the database").first().waitFor();
await button("Restart shop-web-0", problems).waitFor();
await accessible(page, "problem");
await shot(page, "daily-problem");
await done();
