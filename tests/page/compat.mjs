// srun's WebSocket in a browser, with a token and through the listener; and a command in a git repository.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { command, done, go, more, narun, nodes, open } from "./browser.mjs";

const [node] = nodes;
const page = await open(node);

await go(page, "jobs");
await page.getByRole("button", { name: "Run a command" }).click();
await page.getByRole("textbox", { name: /^Command/ }).fill("./sub/say");
await page.getByLabel("Git repository").fill(more.repository);
await page.getByLabel("Branch, tag or commit").fill("dev");
await page.getByRole("button", { name: "Run", exact: true }).click();
await page.getByRole("log").getByText("second", { exact: true }).waitFor();
await page.getByText(`${more.repository} at dev`, { exact: true }).waitFor();

/**
 * What a page at `url` receives from a command's WebSocket, or null if the connection is refused.
 *
 * @param {string} url @param {string} api @param {string} id @param {string[]} protocols
 */
async function received(url, api, id, protocols) {
  // A new context has no session.
  const other = await (await page.context().browser().newContext()).newPage();
  await other.goto(url);
  const address = `${api.replace("http", "ws")}api/jobs/${id}/logs`;
  return other.evaluate(
    ({ address, protocols }) =>
      new Promise((resolve) => {
        const socket = new WebSocket(address, protocols);
        let text = null;
        socket.onopen = () => (text = "");
        socket.onmessage = (message) => (text += message.data);
        socket.onclose = () => resolve(text);
      }),
    { address, protocols },
  );
}

const options = "token create --for srun --role operate --run-as nobody --scope command".split(" ");
const token = (await command(node, ...options)).trim();
const listener = spawn(narun, ["compat", "srun", "-port=0"], {
  env: { NARUN_API: node.url, NARUN_TOKEN: token },
  stdio: ["ignore", "ignore", "pipe"],
});
try {
  const [line] = await once(createInterface({ input: listener.stderr }), "line");
  const url = `http://${/listening on (.*);/.exec(line)[1]}/`;
  const body = JSON.stringify({ command: "printf '\\033[31mré\\033[0m'" });
  const { id } = await (await fetch(`${url}api/jobs`, { method: "POST", body })).json();
  const [red, atNode] = ["\x1b[31mré\x1b[0m", `${node.url}health`];
  assert.equal(await received(`${url}api/version`, url, id, []), red);
  assert.equal(await received(atNode, url, id, []), null, "a page of another origin is refused");
  assert.equal(await received(atNode, node.url, id, ["narun", `narun-token.${token}`]), red);
  assert.equal(await received(atNode, node.url, id, []), null, "the node requires a token");
} finally {
  listener.kill();
}
await done();
