// Modules that are loaded after the start page: when they are slow, when they fail, and when the node is gone.

import assert from "node:assert/strict";
import { ask, complete, done, go, nodes, open } from "./browser.mjs";

const [node] = nodes;
const page = await open(node);
const heading = (/** @type {string} */ name) => page.getByRole("heading", { level: 1, name });
const deploy = page.getByRole("button", { name: "Deploy", exact: true });
const later = /\/ui\/(deploy|jobs)\.js$/;

// The start page does not wait for them. A view and a dialog appear when their modules have arrived.
let release = () => {};
const released = new Promise((resolve) => (release = () => resolve(null)));
await page.route(later, (route) => released.then(() => route.continue()));
await page.reload({ waitUntil: "commit" });
await heading("Nothing is deployed yet").waitFor();
await deploy.click();
await page.getByRole("navigation").getByRole("link", { name: "Jobs" }).click();
await page.getByText("Loading", { exact: true }).waitFor();
release();
await heading("Jobs").and(page.locator(":focus")).waitFor();
await complete(page);
assert.equal(await page.getByRole("dialog").count(), 0, "the navigation has replaced the waiting action");

// A failure is reported, and a reload recovers.
await go(page, "");
await page.unroute(later);
await page.route(later, (route) => route.abort());
await page.reload();
await deploy.click();
await page.getByRole("status").getByText("could not be loaded").waitFor();
await page.getByRole("navigation").getByRole("link", { name: "Jobs" }).click();
await page.getByRole("alert").getByText("could not be loaded").waitFor();
await page.unroute(later);
const requested = page.waitForResponse("**/ui/access.js");
await page.getByRole("button", { name: "Reload" }).click();
await heading("Jobs").waitFor();

// The remaining modules are loaded unasked, so that their views open without the node.
await requested;
await complete(page);
await ask(`die ${node.name}`);
await go(page, "settings");
await heading("Settings").waitFor();
await ask(`start ${node.name}`);
await done();
