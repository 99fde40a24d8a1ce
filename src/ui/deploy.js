// Deploys a program: from a dropped file, or a service once more with changes.

import { call, named, upload } from "./api.js";
import { ownUser, place } from "./command.js";
import { act, complain, confirmed, dialog } from "./dialogs.js";
import { h } from "./dom.js";
import { check, field, form, line, lines } from "./forms.js";
import { redraw } from "./live.js";
import { scopeHelp, told } from "./parts.js";
import { services } from "./services.js";
import { ago, size } from "./words.js";

/**
 * @typedef {import("./types").Service} Service
 * @typedef {import("./types").ImageRef} ImageRef
 * @typedef {{ name: string, size: number, part: number, images: ImageRef[], whyNone: string }} Sent a file on its way to the node
 */

/** Files that describe a service rather than being its program. */
export const SPECIFICATION = /\.(ya?ml|json)$/i;
const SPECIFICATION_MAX = 1 << 20;

/** A word of a command line: plain characters, and parts in quotes. */
const WORD = /(?:[^\s"'\\]|\\.|"(?:[^"\\]|\\.)*"|'[^']*')+/gs;
const QUOTED = /\\(.)|"((?:[^"\\]|\\.)*)"|'([^']*)'/gs;

/** The words of a command line, with quotes as in a shell. @param {string} text */
export function words(text) {
  if (text.replace(WORD, "").trim()) throw new Error("Unterminated quote in the arguments");
  const plain = (/** @type {string} */ word) =>
    word.replace(QUOTED, (_, one, double, single) => one ?? single ?? double.replace(/\\(["\\$`])/g, "$1"));
  return [...text.matchAll(WORD)].map(([word]) => plain(word));
}

/** A specification as people save it: in UTF-8 or UTF-16. @param {File} file */
export async function decoded(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const [first, second] = bytes;
  const isBig = (first === 0xfe && second === 0xff) || first === 0;
  const isLittle = (first === 0xff && second === 0xfe) || second === 0;
  try {
    return new TextDecoder(isBig ? "utf-16be" : isLittle ? "utf-16le" : "utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error(`\`${file.name}\` is not valid text: save it as UTF-8`);
  }
}

/** A good name for a service with this program. @param {string} file */
const nameOf = (file) =>
  file
    .toLowerCase()
    .replace(/\.(sh|py|js|jar|rb|pl|exe)$/, "")
    .replace(/[^a-z0-9._-]+/g, "-")
    .replace(/^[^a-z0-9]+|[^a-z0-9]+$/g, "")
    .slice(0, 63);

/** Variables, one in each line. @param {string} text */
const variables = (text) =>
  text
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const at = line.indexOf("=");
      if (at < 1) throw new Error(`The variable \`${line}\` must have the form NAME=VALUE`);
      return { name: line.slice(0, at).trim(), value: line.slice(at + 1) };
    });

/** The programs that a new specification keeps. The node pulls a container image that has changed. @param {Service | undefined} service @param {string} text */
function kept(service, text) {
  const { images = [], spec = "" } = service?.revision ?? {};
  const imageOf = (/** @type {string} */ text) => /^image:(.*)$/m.exec(text)?.[1].trim();
  if (imageOf(text) === imageOf(spec)) return images;
  return images.filter((one) => one.release || !one.container).map((one) => ({ ...one, container: undefined }));
}

/** @param {{ service?: Service, files?: File[], isCron?: boolean }} [given] */
export function deploy({ service: given, files = [], isCron = false } = {}) {
  /** What is deployed once more. */
  let service = given;
  const wish = {
    name: "",
    tag: "v1",
    /** Empty: one instance, or the count that an existing service was scaled to. */
    replicas: "",
    args: "",
    env: "",
    node: "",
    user: ownUser(),
    isCron,
    schedule: "0 2 * * *",
    interpreter: "",
    /** The whole specification; none: it is made of the rest. */
    text: service?.revision.spec ?? "",
  };
  /** @type {Sent[]} */
  const sent = [];

  const specification = () => {
    const replicas = wish.replicas ? Number(wish.replicas) : undefined;
    const spec = {
      name: wish.name.trim(),
      tag: wish.tag.trim(),
      ...(wish.interpreter && { command: wish.interpreter.trim() }),
      ...(wish.args.trim() && { args: words(wish.args) }),
      ...(wish.env.trim() && { env: variables(wish.env) }),
      ...(wish.user && { user: wish.user.trim() }),
      ...(wish.isCron && { runMode: "cron", cronSchedule: wish.schedule.trim() }),
      ...(wish.node && { nodes: [wish.isCron ? { name: wish.node } : { name: wish.node, replicas }] }),
      ...(!wish.isCron && !wish.node && { replicas }),
    };
    return JSON.stringify(spec, null, 2);
  };

  /** Whether nobody minds that this takes the place of what is there. */
  const isAgreed = async () => {
    const name = service?.service ?? (wish.text ? "" : wish.name.trim());
    const found = name && (await call("GET", `v1/services/${named(name)}`).catch(() => null));
    if (!found || found.revision.spec === service?.revision.spec) return true;
    const { revision, by, author, at } = found.revision;
    const text = service
      ? `\`${name}\` has changed in the meantime: revision ${revision}, ${ago(at)}, by ${by ?? `node ${author}`}. Replace it?`
      : `The service \`${name}\` already exists. Replace its settings?`;
    return confirmed("Replace", text);
  };

  const send = async (/** @type {() => void} */ close) => {
    if (!(await isAgreed())) return;
    const images = sent.flatMap((one) => one.images);
    const revised = await act(async () =>
      call("POST", "v1/services", {
        spec: wish.text || specification(),
        images: images.length > 0 ? images : kept(service, wish.text),
        ...(!wish.text && { given: { nodes: !!wish.node, replicas: !!wish.replicas, mode: true, complete: true } }),
      }),
    );
    if (!revised) return;
    close();
    const found = await call("GET", `v1/services/${named(revised.service)}`);
    location.hash = `#/${found.revision.mode === "cron" ? "schedules" : "services"}/${named(revised.service)}`;
  };

  const take = async (/** @type {File[]} */ given) => {
    for (const file of given) {
      if (SPECIFICATION.test(file.name) && file.size < SPECIFICATION_MAX) await described(file);
      else await program(file);
      redraw();
    }
  };

  const described = async (/** @type {File} */ file) => {
    try {
      wish.text = await decoded(file);
    } catch (error) {
      complain(error);
    }
  };

  const drop = (/** @type {string} */ name) => {
    const at = sent.findIndex((one) => one.name === name);
    if (at >= 0) sent.splice(at, 1);
    redraw();
  };

  const program = async (/** @type {File} */ file) => {
    /** @type {Sent} */
    const one = { name: file.name, size: file.size, part: 0, images: [], whyNone: "" };
    // A new version of a file takes the place of the old one.
    drop(file.name);
    sent.push(one);
    wish.name ||= nameOf(file.name);
    // A new build of a service that is there keeps its settings.
    const known = services().value?.find((/** @type {Service} */ one) => one.service === wish.name);
    if (known && !service && !wish.text) [service, wish.text] = [known, known.revision.spec];
    const progress = (/** @type {number} */ part) => {
      one.part = Math.min(part, 0.99);
      redraw();
    };
    try {
      const { hash, size, platforms = ["any/any"], no_program: whyNone = "" } = await upload(file, progress);
      const image = { hash, size, file_name: file.name };
      one.images = platforms.map((platform) => {
        const [os, arch] = platform.split("/");
        return { os, arch, ...image };
      });
      [one.part, one.whyNone] = [1, whyNone];
    } catch (error) {
      // A newer file of that name may have taken its place.
      if (!sent.includes(one)) return;
      drop(one.name);
      complain(error);
    }
  };

  const shown = (/** @type {Sent} */ one) =>
    h(
      "div.sent",
      { key: one.name },
      h("b", null, one.name),
      ` ${size(one.size)} `,
      one.part < 1
        ? h("progress", { value: one.part, "aria-label": `Upload of ${one.name}` })
        : h("span.soft", null, one.images.map((image) => `${image.os}/${image.arch}`).join(", ")),
      " ",
      h("button", { type: "button", "aria-label": `Remove ${one.name}`, onclick: () => drop(one.name) }, "Remove"),
      one.whyNone && h("small", null, ...told(one.whyNone)),
    );

  /** Says which program is replaced, if it has another name. */
  const replaced = () => {
    const old = service?.revision.images.map((image) => image.file_name) ?? [];
    const isNew = old.length > 0 && sent.some((one) => !old.includes(one.name));
    return (
      isNew &&
      h(
        "p.warning",
        null,
        ...told(`\`${service?.service}\` currently runs \`${old.join(", ")}\`, which will be replaced.`),
      )
    );
  };

  const invitation = () => {
    if (sent.length > 0) return "Add a program for another platform";
    if (service?.revision.images[0]?.release) return "The deployed folder is kept, unless you drop a program here";
    if (service?.revision.images[0]?.container) return "The container image is kept, unless you change its name below";
    if (service) return "Drop a new program here, or keep the current one";
    return "Drop a program, a script or a specification here, or choose a file";
  };

  const fields = () => [
    h(
      "div.columns",
      null,
      field("Name", line(wish, "name", { required: true, autofocus: true }), scopeHelp()),
      field("Version", line(wish, "tag", { required: true })),
    ),
    sent.some((one) => one.whyNone) &&
      field(
        "Interpreter",
        line(wish, "interpreter", { required: true, placeholder: "python3" }),
        "The program that runs the file. It must be installed on the nodes.",
      ),
    field("Arguments", line(wish, "args")),
    field("Variables", lines(wish, "env", { rows: 2, placeholder: "PORT=8080" }), "One per line."),
    h(
      "div.columns",
      null,
      wish.isCron
        ? field("Schedule", line(wish, "schedule", { required: true }), "`minute hour day month weekday`, in UTC")
        : field("Instances", line(wish, "replicas", { type: "number", min: 0, max: 10_000, placeholder: "1" })),
      ...place(wish),
    ),
    check(wish, "isCron", "Run on a schedule"),
  ];

  dialog(given ? `Deploy ${given.service}` : isCron ? "New schedule" : "Deploy", (close) => {
    const edit = () => act(async () => (wish.text = specification()));
    const more = !wish.text && h("button", { type: "button", onclick: edit }, "Edit as specification");
    return [
      form(
        { name: "Deploy", send: () => send(close), close, more, isBusy: sent.some((one) => one.part < 1) },
        h(
          "label.drop",
          null,
          h("input", {
            type: "file",
            multiple: true,
            onchange: (/** @type {any} */ { target }) => take([...target.files]),
          }),
          h("span", null, invitation()),
        ),
        ...sent.map(shown),
        replaced(),
        service &&
          !given &&
          h("p", null, `${service.service} already exists. It keeps its settings, except those you change here.`),
        wish.text ? field("Specification", lines(wish, "text", { rows: 16 })) : fields(),
      ),
    ];
  });
  take(files);
}
