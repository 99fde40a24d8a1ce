// The page begins here: who has signed in, which part is shown, and when it is drawn.

import { signedOut, signIn, signOut } from "./api.js";
import * as apps from "./apps.js";
import { act, dialogs, sayings } from "./dialogs.js";
import { h, render } from "./dom.js";
import * as events from "./events.js";
import { forget, isWaiting, link, listen, onChange, redraw, settle } from "./live.js";
import { deploy, isLoading, loadAll, loaded, placeholder, using } from "./modules.js";
import * as now from "./now.js";
import { mayAffect, mayOpen, me, scope, sections, told } from "./parts.js";
import * as schedules from "./schedules.js";
import * as services from "./services.js";
import { opened, openSession } from "./start.js";
import { status } from "./status.js";

/**
 * @typedef {{ title: string, content: import("./dom.js").Given[], end?: () => void, drop?: false | ((files: File[]) => unknown) }} Page
 * `drop`: handles dropped files instead of the deploy dialog; false if the view accepts none
 * @typedef {{ page?: () => Page, detail?: (name: string, more: string) => Page }} Part
 * @typedef {import("./modules.js").Name} Name
 */

/**
 * The module of each section, and that of its details if it is another. A name stands for a module that is loaded later.
 *
 * @type {Record<string, [Part | Name, Name?]>}
 */
const PARTS = {
  "": [now],
  services: [services, "service"],
  apps: [apps, "app"],
  schedules: [schedules, "schedule"],
  workflows: ["workflows"],
  jobs: ["jobs"],
  nodes: ["nodes"],
  secrets: ["secrets"],
  backups: ["backups"],
  files: ["files"],
  events: [events],
  settings: ["settings"],
  access: ["access"],
};

/** The time between the first drawing and loading the remaining modules, which would delay its paint, in milliseconds. */
const LOAD_AFTER = 300;

/** Times on the page are as of now: it is drawn this often even if nothing has changed, in milliseconds. */
const DRAW_EVERY = 5_000;

/** How long the first drawing waits for what belongs on it, in milliseconds. */
const BEGINS_WITHIN = 200;

/** How long somebody takes to press what the pointer has reached, in milliseconds. */
const AIMS = 600;

/** After this time without a drawing, the next one is made at once, in milliseconds. */
const STILL = 30;

const header = /** @type {HTMLElement} */ (document.querySelector("header"));
const main = /** @type {HTMLElement} */ (document.querySelector("main"));
const messages = /** @type {HTMLElement} */ (document.querySelector("#said"));

/** @type {Page | null} */
let shown = null;
let isDue = false;
let drawnAt = 0;
/** When somebody has signed in. */
let enteredAt = 0;
/** What is pressed stays where it is until it is let go. */
let isPressed = false;
/** When the pointer has moved over something that can be pressed: that does not run away for a moment. */
let aimedAt = -Infinity;
let whyOut = "";
/** Whether the user has navigated to a view whose heading has not been focused yet. */
let isArriving = false;
/** @type {number | undefined} */
let loading;
/** @type {() => void} */
let stopListening = () => {};

/** The part that the address names, the thing in it, and something of that. */
function place() {
  const [given = "", name = "", more = ""] = location.hash.replace(/^#\/?/, "").split("/");
  const part = Object.hasOwn(PARTS, given) ? given : "";
  const isAllowed = mayOpen(`#/${part}/${name}/${more}`);
  // A list that the session may not open, such as the start page, is replaced by the first list that it may open.
  const first = !isAllowed && !name && sections()[0];
  if (first) return { part: first.section, name, more, isAllowed: true };
  return { part, name: decoded(name), more, isAllowed };
}

/** @param {{ part: string, name: string, more: string }} place @returns {Page} */
function view({ part, name, more }) {
  const [list, details = list] = PARTS[part];
  const wanted = name ? details : list;
  const module = /** @type {Part | undefined} */ (typeof wanted === "string" ? loaded(wanted) : wanted);
  const page = name && module?.detail ? module.detail(name, more) : module?.page?.();
  return page ?? { title: name || part, content: [placeholder(/** @type {Name} */ (wanted))] };
}

/** Moves the focus to the heading of a new view, so that a screen reader announces it. */
function arrive() {
  const title = isArriving && main.querySelector("h1");
  if (!title) return;
  isArriving = false;
  title.setAttribute("tabindex", "-1");
  title.focus({ preventScroll: true });
}

/** Shown instead of a view that the session may not open. @returns {Page} */
const unavailable = () => ({
  title: "Not available",
  content: [
    h("section.top", null, h("h1", null, "Not available")),
    h(
      "p",
      null,
      ...told(`This view is not available to a token that allows only \`${me.session?.actions.join("`, `")}\`.`),
    ),
  ],
});

/** @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function draw() {
  if (isPressed) return;
  [isDue, drawnAt] = [false, performance.now()];
  if (!me.session) {
    render(header, [h("b", null, "narun")]);
    render(main, signInPage());
    loading ??= setTimeout(loadAll, LOAD_AFTER);
    return;
  }
  const { part, name, more, isAllowed } = place();
  const next = isAllowed ? view({ part, name, more }) : unavailable();
  // The first drawing is of everything: each takes time that the answers need.
  const isBeginning = !shown && performance.now() - enteredAt < BEGINS_WITHIN;
  if (isBeginning && (isWaiting() || isLoading())) {
    settle();
    setTimeout(soon, BEGINS_WITHIN);
    return;
  }
  if (shown?.end !== next.end) shown?.end?.();
  shown = next;
  document.title = `${next.title} · narun`;
  render(header, heading(part));
  render(main, [(link.isSilent || (!link.isOpen && link.wasOpen)) && lost(), ...next.content]);
  dialogs.forEach((draw) => draw());
  render(messages, dialogs.size === 0 ? sayings() : []);
  if (!isWaiting()) loading ??= setTimeout(loadAll, LOAD_AFTER);
  settle();
  arrive();
}

/** Draws with the next frame, however often it is asked for until then. */
function soon() {
  if (isDue) return;
  isDue = true;
  if (isPressed) return;
  // A hidden page gets no frames. One that was still for a while does not wait for the next.
  if (document.hidden) setTimeout(draw, 1_000);
  else if (performance.now() - aimedAt < AIMS) setTimeout(draw, AIMS);
  else if (performance.now() - drawnAt > STILL) setTimeout(draw);
  else requestAnimationFrame(draw);
}

const palette = () => using("palette", (module) => module.palette());

/** @param {string} part */
function heading(part) {
  const problems = new Set((status()?.problems ?? []).map((/** @type {any} */ problem) => problem.subject)).size;
  return [
    h("a.name", { href: "#/" }, "narun"),
    h(
      "nav",
      { "aria-label": "Sections" },
      ...sections().map(({ section, name, address }) =>
        h(
          "a",
          { href: address, "aria-current": section === part ? "page" : null, key: section },
          name,
          !section && problems > 0 && h("sup", { "aria-label": `${problems} with problems` }, String(problems)),
        ),
      ),
    ),
    h(
      "button.find",
      { onclick: palette, "aria-keyshortcuts": "Control+K" },
      h("span", null, "Find or run"),
      h("kbd", null, "Ctrl K"),
    ),
    h(
      "details.me",
      null,
      h("summary", { title: "Signed-in user" }, me.session?.holder ?? ""),
      h(
        "div.panel",
        null,
        h("p", null, `Role: ${me.session?.role}`),
        scope().length > 0 && h("p", null, `Scope: ${scope().join(", ")}`),
        h("button", { onclick: () => act(signOut).finally(leave) }, "Sign out"),
      ),
    ),
  ];
}

/** The node is silent. Others show the same. */
function lost() {
  const others = (status()?.nodes ?? []).filter(
    (/** @type {any} */ node) => !node.is_me && node.http && node.status === "alive",
  );
  return h(
    "p.panel.note.wrong",
    { role: "alert", key: "lost" },
    "The node is not responding, or a proxy blocks WebSockets, so this page may be out of date. Reconnecting. ",
    others.length > 0 && [
      "Other nodes also serve the web UI: ",
      ...others
        .slice(0, 5)
        .map((/** @type {any} */ node) => [h("a", { href: `https://${node.http}/` }, node.name), " "])
        .flat(),
    ],
  );
}

/** What was typed on the page for signing in. */
const entry = { token: "" };

function signInPage() {
  const forms = loaded("forms");
  if (!forms) return [placeholder("forms")];
  const { field, line } = forms;
  const enter = (/** @type {Event} */ event) => {
    event.preventDefault();
    begin({ token: entry.token });
    entry.token = "";
  };
  const help = "Run `narun ui` on a cluster host to sign in automatically, or enter a token from `narun token create`.";
  return [
    h(
      "form.panel.sign-in",
      { onsubmit: enter },
      h("h1", null, "Sign in"),
      whyOut && h("p.warning", { role: "alert" }, ...told(whyOut)),
      h("p", null, ...told(help)),
      field(
        "Token",
        line(entry, "token", { type: "password", required: true, autocomplete: "current-password", autofocus: true }),
      ),
      h("footer", null, h("button.primary", null, "Sign in")),
    ),
  ];
}

/** @param {{ token: string }} by */
async function begin(by) {
  try {
    enter(await signIn(by));
  } catch (error) {
    whyOut = explained(/** @type {import("./api.js").Refused} */ (error));
    soon();
  }
}

/** @param {import("./api.js").Refused} error */
const explained = ({ message, hint }) => [message, hint].filter(Boolean).join(". ");

/** @param {import("./api.js").Session} session */
function enter(session) {
  forget();
  me.session = session;
  enteredAt = performance.now();
  whyOut = "";
  stopListening();
  stopListening = listen();
  draw();
}

/** Nobody has signed in any more. */
function leave() {
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  stopListening();
  forget();
  shown?.end?.();
  [me.session, shown, link.wasOpen] = [null, null, false];
  soon();
}

async function start(opening = openSession()) {
  const { session, error, isResumed } = await opening;
  if (session) return enter(session);
  if (error && isResumed) {
    whyOut = error.status === 401 ? "Your session has ended." : error.message;
    if (error.status === 0) setTimeout(() => start(), 2_000);
  } else if (error) whyOut = explained(error);
  soon();
}

signedOut.addEventListener("out", () => {
  if (!me.session) return;
  whyOut = "Your session has ended.";
  leave();
});

addEventListener("hashchange", () => {
  if (location.hash.startsWith("#code=")) return void start();
  // They belong to the page that is left.
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  isArriving = true;
  draw();
  // Whoever goes back finds the place again.
  scrollTo(0, history.state?.scroll ?? 0);
  header.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
});

addEventListener("keydown", (event) => {
  if (
    (event.ctrlKey || event.metaKey) &&
    event.key.toLowerCase() === "k" &&
    me.session &&
    !document.querySelector("dialog") &&
    !(event.target instanceof HTMLTextAreaElement)
  ) {
    event.preventDefault();
    palette();
  }
});

addEventListener(
  "pointermove",
  ({ target, buttons }) => {
    const isAimed = target instanceof Element && target.closest("main button, main a") !== null && buttons === 0;
    aimedAt = isAimed ? performance.now() : -Infinity;
  },
  { passive: true },
);
addEventListener("pointerdown", () => ([isPressed, aimedAt] = [true, -Infinity]), true);
for (const kind of ["pointerup", "pointercancel", "pointermove"]) {
  addEventListener(
    kind,
    (event) => {
      // A button may have been let go outside of the page.
      if (!isPressed || (kind === "pointermove" && /** @type {PointerEvent} */ (event).buttons > 0)) return;
      isPressed = false;
      // The click comes first.
      if (isDue) setTimeout(draw);
    },
    true,
  );
}

/** The handler of files that are dropped on the current view; false if the session may not drop any. */
const dropTarget = () =>
  shown?.drop ?? (mayAffect("service.deploy") && ((/** @type {File[]} */ files) => deploy({ files })));

/** Shows where a file can be dropped. @param {boolean} isOver */
const invite = (isOver) => document.body.classList.toggle("dropping", isOver && Boolean(dropTarget()));
addEventListener("dragover", (event) => {
  event.preventDefault();
  invite(event.dataTransfer?.types.includes("Files") ?? false);
});
addEventListener("dragleave", (event) => {
  if (!event.relatedTarget) invite(false);
});
addEventListener("drop", (event) => {
  const dropped = [...(event.dataTransfer?.files ?? [])];
  invite(false);
  const input = document.querySelector("dialog input[type=file]");
  event.preventDefault();
  if (dropped.length === 0) return;
  if (input instanceof HTMLInputElement) {
    input.files = /** @type {DataTransfer} */ (event.dataTransfer).files;
    input.dispatchEvent(new Event("change"));
  } else if (!document.querySelector("dialog")) {
    const drop = dropTarget();
    if (drop) drop(dropped);
  }
});

/** The pause in scrolling after which the place is remembered, in milliseconds. */
const SCROLLED = 200;
/** @type {number | undefined} */
let scrolling;
history.scrollRestoration = "manual";
addEventListener(
  "scroll",
  () => {
    clearTimeout(scrolling);
    scrolling = setTimeout(() => history.replaceState({ scroll: scrollY }, ""), SCROLLED);
  },
  { passive: true },
);

// Long tables show the rows in sight, with the very next frame.
let isScrolled = false;
addEventListener(
  "scroll",
  () => {
    if (isScrolled || !document.querySelector("table.long")) return;
    isScrolled = true;
    requestAnimationFrame(() => {
      isScrolled = false;
      draw();
    });
  },
  { passive: true },
);
addEventListener("resize", soon);
document.addEventListener("visibilitychange", redraw);
setInterval(() => {
  if (!document.hidden) soon();
}, DRAW_EVERY);

onChange(soon);
start(opened);
