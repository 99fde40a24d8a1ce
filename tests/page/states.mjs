// Terraform states: pushing one, restoring a version, and deleting it.

import assert from "node:assert/strict";
import { accessible, done, eventually, go, json, nodes, open, overflowing, shot } from "./browser.mjs";

const page = await open(nodes[0]);
const dialog = page.getByRole("dialog").last();

/** @param {string} name @param {import("playwright-core").Page | import("playwright-core").Locator} within */
const button = (name, within = page) => within.getByRole("button", { name, exact: true });

/** @param {number} serial */
const isCurrent = (serial) =>
  eventually(`the serial is ${serial}`, async () => {
    return (await json(nodes[0], "state", "list"))[0]?.versions[0].serial === serial;
  });

await go(page, "files");
for (const serial of [1, 2]) {
  await button("Push a state").click();
  await dialog.getByLabel("Name").fill("prod");
  const buffer = Buffer.from(JSON.stringify({ serial, lineage: "one", resources: [] }));
  await dialog.getByLabel("State file").setInputFiles({ name: "a.tfstate", mimeType: "application/json", buffer });
  await button("Push", dialog).click();
  await isCurrent(serial);
  await dialog.waitFor({ state: "detached" });
}
await page.locator("#states").getByText("unlocked").waitFor();
await accessible(page, "states");
assert.deepEqual(await overflowing(page), []);

await button("Versions of prod").click();
await button("Download version 2 of prod").waitFor();
await shot(page, "states");
await button("Make version 1 of prod current").click();
await button("Restore", dialog).click();
await isCurrent(1);
await button("Close", dialog).first().click();

await button("Delete the state prod").click();
await button("Delete", dialog).click();
await page.getByText("No states.").waitFor();
await done();
