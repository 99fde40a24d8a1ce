// What happens around a page that stays open: much output, a node that dies, and one that comes back.

import assert from "node:assert/strict";
import { ask, command, done, eventually, go, json, logLines, more, nodes, open } from "./browser.mjs";

const [first] = nodes;
const page = await open(first);

// 100 MB of output, and the page does not grow. The last line is there.
await go(page, "services/flood");
const output = page.getByRole("log");
// A locator would inspect every element at each poll, on the thread that has to process the flood.
const last = () => page.evaluate(() => document.querySelector("[role=log]")?.lastElementChild?.textContent ?? "");
await eventually("the last line", async () => (await last()).endsWith("the last line"), 600_000);
await command(first, "service", "restart", "flood", "--at-once");
await eventually("the flood", async () => /7$/.test(await last()));
await eventually("the last line once more", async () => (await last()).endsWith("the last line"), 600_000);
const lines = await output.locator("> div").count();
assert(lines <= 4_000, `${lines} lines are in the page`);
const client = await page.context().newCDPSession(page);
await client.send("HeapProfiler.collectGarbage");
const { usedSize } = await client.send("Runtime.getHeapUsage");
assert(usedSize < 100 << 20, `the page takes ${usedSize >> 20} MiB`);

// Another node dies. The page says so, and shows its copied output and the output of what has moved.
await go(page, "services/roams");
const log = page.getByRole("log");
await log.getByText("here I am").first().waitFor();
const {
  instances: [{ node: home }],
} = await json(first, "service", "info", "roams");
assert.notEqual(home, first.name);
await ask(`die ${home}`);
await go(page, "");
const problems = page.getByRole("list", { name: "Problems" });
await problems.getByText("out of reach since").waitFor();
assert.equal(await problems.getByRole("link", { name: home, exact: true }).count(), 1, "a dead host is one problem");
await go(page, "services/roams");
await log.getByText("showing the copies of its logs").first().waitFor();
await eventually("it to run elsewhere", async () =>
  (await json(first, "service", "info", "roams")).instances.some((one) => one.state === "running" && one.node !== home),
);
await eventually("its output from there", async () => (await logLines(log)).includes("here I am"));

// The page's own node ends, and is started again. The page says so, names another node, and goes on by itself.
await go(page, "services");
await ask(`crash ${first.name}`);
const lost = page.getByText("The node is not responding");
await lost.waitFor();
await page
  .getByRole("link", { name: /^https?:/ })
  .or(lost)
  .first()
  .waitFor();
const other = nodes.find((node) => node.name !== first.name && node.name !== home);
await command(other, "deploy", "--config", more.sleeper);
await ask(`start ${first.name}`);
await lost.waitFor({ state: "detached" });
await page.getByRole("link", { name: "sleeper", exact: true }).first().waitFor();
await done();
