// Every part of the page, on a phone and on a large screen, by day and by night: complete, accessible and without errors.

import assert from "node:assert/strict";
import { accessible, command, done, eventually, go, json, more, nodes, open, overflowing, shot } from "./browser.mjs";

const [node] = nodes;
const [job] = await json(node, "job", "list");
const parts = [
  "",
  "services",
  "services/web",
  "services/bad",
  "apps",
  "schedules",
  "schedules/tick",
  "jobs",
  `jobs/${job.job_id}`,
  "nodes",
  "nodes/n2",
  "secrets",
  "backups",
  "files",
  "events",
  "access",
];
for (const [width, scheme] of /** @type {any[]} */ ([
  [1440, "light"],
  [1440, "dark"],
  [360, "light"],
  [360, "dark"],
])) {
  const page = await open(node, { width, scheme });
  for (const part of parts) {
    await go(page, part);
    await page.waitForFunction(() => !document.querySelector("main [aria-busy]"));
    const name = `${part.replaceAll("/", "-") || "now"}-${width}-${scheme}`;
    await shot(page, name);
    await accessible(page, name);
    // Nothing is wider than the screen, and no table is cut off.
    const wide = await page.evaluate(
      () =>
        document.documentElement.scrollWidth > innerWidth &&
        [...document.querySelectorAll("body *")]
          .filter((one) => one.getBoundingClientRect().right > innerWidth)
          .map((one) => one.outerHTML.slice(0, 80)),
    );
    assert.equal(wide, false, name);
    assert.deepEqual(await overflowing(page), [], name);
  }
  for (const [open, name] of [
    ["Run a command", "command"],
    ["Deploy", "deploy"],
  ]) {
    await go(page, "");
    await page.getByRole("button", { name: open, exact: true }).click();
    await accessible(page, `${name}-${width}-${scheme}`);
    await shot(page, `${name}-${width}-${scheme}`);
    await page.keyboard.press("Escape");
  }
  await page.context().close();
}

// Everything can be reached by keyboard, and is found by its name.
const page = await open(node);
await page.keyboard.press("Control+k");
await page.keyboard.type("web");
await accessible(page, "palette");
await page.keyboard.press("Enter");
await page.getByRole("heading", { level: 1, name: "web" }).waitFor();
assert.equal(await page.evaluate(() => document.activeElement.tagName), "H1", "whoever listens hears where they are");

// The first page says what is wrong, why, and what the program has said last.
await go(page, "");
const problems = page.getByRole("list", { name: "Problems" });
await problems.getByText("exited with code 3").waitFor();
await problems.getByText("no <b>such</b> thing").waitFor();

// A revision's number, tag and age stay on one line, also in a narrow column.
await page.setViewportSize({ width: 1120, height: 900 });
const summary = page.locator("#services td", { hasText: "1 · v1 · " }).first();
const height = await summary.evaluate((cell) => {
  const range = document.createRange();
  range.selectNodeContents(cell);
  return range.getBoundingClientRect().height;
});
assert(height < 30, `the text is ${height} px high`);

// What happens is seen without a reload.
await go(page, "services");
await command(node, "deploy", "--config", more.sleeper);
await page.getByRole("link", { name: "sleeper", exact: true }).first().waitFor();
await command(node, "service", "delete", "sleeper", "-y");
await eventually(
  "the deleted service to go",
  async () => (await page.getByRole("link", { name: "sleeper", exact: true }).count()) === 0,
);

// A link is good once, and not for those who have none.
const link = (await command(node, "ui", "--no-open")).trim();
const other = await page.context().browser().newContext();
const first = await other.newPage();
await first.goto(link);
await first.getByRole("navigation").waitFor();
const second = await (await page.context().browser().newContext()).newPage();
await second.goto(link);
await second.getByText("this link was already used").waitFor();
await accessible(second, "sign-in");
await shot(second, "sign-in");
// Signing out ends the session on the node, too.
await first.getByTitle("Signed-in user").click();
await first.getByRole("button", { name: "Sign out" }).click();
await first.getByRole("heading", { name: "Sign in" }).waitFor();

// A proxy can show the page below a path. Streams and downloads work there, too.
if (more.proxy) {
  const behind = await open(node, { url: more.proxy });
  await go(behind, "services/web");
  await behind.getByRole("log").getByText("<b>GET</b> /").first().waitFor();
}

// Each role is offered what it may do.
for (const [role, offers, lists] of /** @type {any[]} */ ([
  ["read", 0, 0],
  ["approve", 0, 0],
  ["operate", 0, 0],
  ["operate --run-as nobody", 1, 0],
  ["admin", 1, 1],
])) {
  const seen = await open(node, { words: ["--role", ...role.split(" ")] });
  await seen.getByRole("heading", { level: 1 }).waitFor();
  await seen.getByRole("link", { name: "web", exact: true }).first().waitFor();
  assert.equal(await seen.getByRole("button", { name: "Deploy", exact: true }).count(), offers, role);
  assert.equal(await seen.getByRole("link", { name: "Access", exact: true }).count(), lists, role);
  await seen.context().close();
}
await done();
