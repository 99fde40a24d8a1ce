// Everything that can be done on the page, as a user does it.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { command, done, eventually, go, json, logLines, more, nodes, open } from "./browser.mjs";

const [node] = nodes;
const page = await open(node);
const button = (name, /** @type {any} */ within = page) => within.getByRole("button", { name, exact: true });
const dialog = page.getByRole("dialog");
/** Does what asks first. */
const agree = async (name) => {
  await button(name).click();
  await button(name, dialog).click();
};
const heading = (name) => page.getByRole("heading", { level: 1, name }).waitFor();
const running = async (name) =>
  (await json(node, "service", "info", name)).instances.filter((one) => one.state === "running");

/** Drops a file on the page. */
const drop = async (name, content) => {
  const data = await page.evaluateHandle(
    ([name, content]) => {
      const data = new DataTransfer();
      data.items.add(new File([content], name));
      return data;
    },
    [name, content],
  );
  await page.dispatchEvent("main", "drop", { dataTransfer: data });
};

// A new build takes the place of the old one, even if the upload of that one fails later.
const held = [];
await page.route("**/v1/blobs", (route) => held.push(route), { times: 1 });
await drop("build.sh", "#!/bin/sh\necho old\n");
await eventually("an upload", () => held.length === 1);
await drop("build.sh", "#!/bin/sh\necho new\n");
await dialog.getByText("any/any").waitFor();
await Promise.all([page.waitForEvent("requestfailed"), held[0].abort()]);
await page.evaluate(() => new Promise(requestAnimationFrame));
assert.equal(await dialog.getByText("any/any").count(), 1);
await button("Close", dialog).click();

// A dropped file is a service after two clicks.
await drop(
  "Hello App.sh",
  "#!/bin/sh\nn=0\nwhile :; do n=$((n+1)); printf 'line %d of %s\\n' $n \"$1 $GREETING\"; sleep 0.2; done\n",
);
await dialog.getByText("any/any").waitFor();
assert.equal(await dialog.getByLabel("Name").inputValue(), "hello-app");
await dialog.getByLabel("Arguments").fill("'two words'");
await dialog.getByLabel("Variables").fill("GREETING=a=b");
await dialog.getByLabel("Instances").fill("2");
await button("Deploy", dialog).click();
await heading("hello-app");
const output = page.getByRole("log");
await output
  .getByText(/^line \d+ of two words a=b$/)
  .first()
  .waitFor();
await eventually("two instances", async () => (await running("hello-app")).length === 2);

// Restart one, and all at once; the output goes on.
const firstLines = (count) =>
  eventually(
    `the first line of ${count} runs`,
    async () => (await logLines(output)).filter((line) => line.startsWith("line 1 of")).length === count,
  );
await firstLines(2);
const [before] = await running("hello-app");
await button(`Restart ${before.instance}`).click();
await eventually("another process", async () =>
  (await running("hello-app")).some((one) => one.instance === before.instance && one.pid !== before.pid),
);
await firstLines(3);
const pids = (await running("hello-app")).map((one) => one.pid);
await agree("Restart all at once");
await eventually("other processes", async () => {
  const now = await running("hello-app");
  return now.length === 2 && now.every((one) => !pids.includes(one.pid));
});
await firstLines(5);

// Scale, stop, start, deploy with a change, and go back.
await button("Scale").click();
await dialog.getByLabel("Instances").fill("1");
await button("Scale", dialog).click();
await eventually("one instance", async () => (await running("hello-app")).length === 1);
await agree("Stop");
await eventually("no instance", async () => (await running("hello-app")).length === 0);
await button("Start").click();
await eventually("one instance", async () => (await running("hello-app")).length === 1);
await button("Deploy").click();
const text = await dialog.getByLabel("Specification").inputValue();
await dialog.getByLabel("Specification").fill(text.replace("a=b", "changed"));
await button("Deploy", dialog).click();
await output
  .getByText(/two words changed$/)
  .first()
  .waitFor();
await page
  .getByRole("button", { name: /^Roll back to revision/ })
  .first()
  .click();
await eventually(
  "the earlier revision",
  async () => (await json(node, "service", "info", "hello-app")).revision.cause === "rollback",
);
// A shell that is opened in the old instance would exit with it.
await eventually("the instance to be replaced", async () => (await running("hello-app")).some((one) => one.current));

// Search and download.
await page.getByRole("searchbox").fill("line 3 of");
await output.locator("mark").first().waitFor();
const [file] = await Promise.all([page.waitForEvent("download"), button("Download").click()]);
const lines = readFileSync(await file.path(), "utf8")
  .trim()
  .split("\n");
assert(
  lines.length > 0 && lines.every((line) => /^\[20.*Z\] \[hello-app-\d\] \[stdout\] line 3 of/.test(line)),
  lines[0],
);

// A shell beside an instance.
await button(/^Shell in hello-app-\d$/)
  .first()
  .click();
await dialog.getByRole("textbox").pressSequentially("echo $((6*7)) $NARUN_APP_NAME\n");
await dialog.getByText("42 hello-app").waitFor();
// It is as large as its place on the page, for the program as well as for the eye.
await dialog
  .getByRole("textbox")
  .pressSequentially("clear; stty size; printf '%*s\\n' $(stty size | cut -d\" \" -f2) end\n");
const rows = dialog.locator(".rows > div");
await eventually("a line that ends at the edge", async () =>
  (await rows.allInnerTexts()).some((row) => /^ +end$/.test(row) && row.length > 100),
);
// The three key presses must arrive within one second, so the page's clock is frozen while they are sent.
await page.evaluate(() => {
  const now = performance.now();
  performance.now = () => now;
});
await page.keyboard.press("Control+]");
await page.keyboard.press("Control+]");
await page.keyboard.press("Control+]");
await page.evaluate(() => delete performance.now);
assert.equal(await page.evaluate(() => document.activeElement.tagName), "BUTTON", "the keyboard can leave a terminal");
await page.keyboard.press("Escape");

// What cannot be undone asks first.
await button("Delete").click();
await button("Back", dialog).click();
assert.equal((await running("hello-app")).length, 1);
await agree("Delete");
await heading("Services");
await eventually(
  "the service to go",
  async () => !(await json(node, "service", "list")).some((one) => one.service === "hello-app"),
);

// A command, with its output; then edited and run again.
await go(page, "jobs");
await button("Run a command").click();
await dialog
  .getByLabel("Command")
  .fill("echo one; printf '10 %%\\r90 %%\\n'; printf '\\033[1;31mred\\033[0m\\n'; exit 3");
await page.keyboard.press("Control+Enter");
await output.getByText("red", { exact: true }).waitFor();
const printed = (await logLines(output)).join("\n");
assert.match(printed, /one[^]*\n.*90 %/);
assert(!printed.includes("10 %"), "what was written over is gone");
await page.getByText("failed, code 3").waitFor();
await button("Edit and run again").click();
await dialog.getByLabel("Command").fill("sleep 600");
await button("Run", dialog).click();
await page.getByText("running", { exact: true }).waitFor();
await agree("Cancel job");
await page.getByText(/^cancelled/).waitFor();
await agree("Delete");
await heading("Jobs");

// A job with a terminal that fills the screen. A second viewer sees the same.
await button("Run a command").click();
await dialog.getByLabel("Command").fill("printf '\\033[2J\\033[5;10Hhere'; read name; echo \"hello $name\"; sleep 600");
await dialog.getByLabel("Use an interactive terminal").check();
await button("Run", dialog).click();
const terminal = page.getByRole("group", { name: /^Terminal/ });
await terminal.getByText("here").waitFor();
const viewer = await open(node, { words: ["--role", "read"] });
await viewer.evaluate((hash) => {
  location.hash = hash;
}, new URL(page.url()).hash);
await viewer
  .getByRole("group", { name: /^Terminal/ })
  .getByText("here")
  .waitFor();
await terminal.getByRole("textbox").pressSequentially("Zoë\n");
await terminal.getByText("hello Zoë").waitFor();
await viewer.getByText("hello Zoë").waitFor();
await viewer.context().close();

// Schedules.
await go(page, "schedules/tick");
await button("Pause").click();
await button("Resume").waitFor();
await button("Run now").click();
await page.getByText(", manual").first().waitFor();
await page
  .getByRole("button", { name: /^Output of the run/ })
  .first()
  .click();
await dialog.getByRole("log").getByText("ticked").waitFor();
await page.keyboard.press("Escape");

// Nodes.
await go(page, "nodes/n2");
await agree("Drain");
await button("Uncordon").click();
await button("Labels").click();
await dialog.getByLabel("Labels").fill("zone=a");
await button("Store", dialog).click();
await eventually("the label", async () => (await json(node, "node", "info", "n2")).labels.zone === "a");

// A restart, and an upgrade whose binary the node refuses.
const started = async () => (await json(node, "node", "info", "n2")).started_at;
const startedBefore = await started();
await agree("Restart");
await eventually("the restart", async () => (await started()) !== startedBefore);
await go(page, "nodes");
await button("Upgrade").click();
await dialog.getByLabel("Binaries").setInputFiles({ name: "narun", mimeType: "text/plain", buffer: Buffer.from("x") });
await dialog.getByLabel("Digests").fill(`${"0".repeat(64)}  narun`);
await button("Upgrade", dialog).click();
await page.getByText("does not have the given digest").waitFor();
await page.keyboard.press("Escape");

// Files and secrets.
await go(page, "files");
await drop("site.conf", "hello");
await page.getByRole("rowheader", { name: "site.conf" }).waitFor();
const [stored] = await Promise.all([page.waitForEvent("download"), button("Download site.conf").click()]);
assert.equal(readFileSync(await stored.path(), "utf8"), "hello");
await go(page, "secrets");
await button("New secret").click();
await dialog.getByLabel("Name").fill("db");
await dialog.getByLabel("Value").fill("s3cret");
await button("Store", dialog).click();
await page.getByRole("rowheader", { name: "db" }).waitFor();
await go(page, "files");
await button("Delete site.conf").click();
await button("Delete", dialog).click();
await page.getByText("No files").waitFor();

// A token that was made on the page signs in.
await go(page, "access");
await button("New token").click();
await dialog.getByLabel("Holder").fill("anna");
await button("Create", dialog).click();
const token = (await dialog.locator("pre").innerText()).trim();
const other = await (await page.context().browser().newContext()).newPage();
await other.goto(node.url);
await other.getByLabel("Token").fill(token);
await other.getByRole("button", { name: "Sign in" }).click();
await other.getByText("anna").waitFor();
assert.equal(await other.getByRole("button", { name: "Deploy" }).count(), 0);

// Whoever may run programs as one user is not offered another.
const operator = await open(node, { words: ["--role", "operate", "--run-as", more.user] });
await operator.getByRole("button", { name: "Run a command" }).click();
await operator.getByRole("textbox", { name: /^Command/ }).fill("id -un");
await operator.getByRole("button", { name: "Run", exact: true }).click();
await operator.getByRole("log").getByText(more.user, { exact: true }).waitFor();
assert.equal(await operator.getByRole("link", { name: "Access" }).count(), 0);
await command(node, "status");
await done();
