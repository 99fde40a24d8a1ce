// Settings, the targets of notifications, and the usage of hosts.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { accessible, command, done, eventually, go, nodes, open, overflowing, shot } from "./browser.mjs";

const page = await open(nodes[0]);
const dialog = page.getByRole("dialog");

/** @param {string} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name, exact: true });

const slots = async () => (await command(nodes[0], "settings", "get", "jobs.slots", "--node", "n2")).trim();

await go(page, "settings");
await button("Change jobs.slots").click();
await dialog.getByLabel("Value").fill("many");
await button("Store", dialog).click();
await dialog.getByText(/found.*many/).waitFor();
await dialog.getByLabel("Value").fill("7");
await dialog.getByLabel("Applies to").selectOption("n2");
await button("Store", dialog).click();
await eventually("the value is set", async () => (await slots()) === "7");

let received = 0;
const receiver = createServer((request, response) => {
  received += 1;
  request.resume().on("end", () => response.end());
}).listen(0, "127.0.0.1");
await once(receiver, "listening");
const { port } = /** @type {import("node:net").AddressInfo} */ (receiver.address());
await button("New target").click();
await dialog.getByLabel("Name", { exact: true }).fill("ops");
await dialog.getByLabel("URL").fill(`http://127.0.0.1:${port}/hunter2`);
await accessible(page, "new target");
// A response seems to take an hour, as if the laptop had been suspended. The new target must still appear.
const list = "**/v1/notification-targets";
await page.route(
  list,
  async (route) => {
    await page.evaluate(() => {
      const now = performance.now.bind(performance);
      performance.now = () => now() + 3_600_000;
    });
    await route.continue();
  },
  { times: 1 },
);
await page.waitForResponse(list);
await button("Add", dialog).click();
await page.getByRole("dialog", { name: "Signing secret of ops" }).waitFor();
await page.keyboard.press("Escape");
await button("Test the target ops").click();
await page.getByText("accepted a test message").waitFor();
assert.ok(received > 0);
assert.ok(!(await page.locator("main").innerText()).includes("hunter2"));
await shot(page, "settings");
await accessible(page, "settings");
assert.deepEqual(await overflowing(page), []);
await button("Delete the target ops").click();
await button("Delete", dialog).click();
await page.getByText("No targets").waitFor();
receiver.close();
await button("Unset jobs.slots on n2").click();
await eventually("the value is unset", async () => (await slots()) === "");

const reader = await open(nodes[0], { words: ["--role", "read"], width: 360 });
await go(reader, "settings");
await reader.locator("#settings").waitFor();
assert.equal(await reader.getByRole("button", { name: /^(Change|New target)/ }).count(), 0);
assert.deepEqual(await overflowing(reader), []);

await go(page, "nodes/n2");
await page.getByRole("img", { name: /^CPU from/ }).waitFor();
assert.deepEqual(await page.locator(".chart .values").first().locator("span").allTextContents(), [
  "100 %",
  "50 %",
  "0 %",
]);
await shot(page, "host");
await accessible(page, "host");
await command(nodes[1], "leave", "--yes");
await go(page, "nodes");
await page
  .locator("#nodes")
  .getByText(/^\d+ %$/)
  .first()
  .waitFor();
await page.locator("#departed").getByRole("rowheader", { name: /n2/ }).waitFor();
await shot(page, "hosts");
await done();
