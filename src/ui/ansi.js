// Lines of output as a terminal shows them: colours, and texts that are written over. For output without a terminal of its own.

/** @typedef {import("./types").Span} Span */
/** @typedef {{ color?: string, background?: string, style?: string }} Pen */

/** How long a line is shown at most, in characters. */
const LENGTH_MAX = 20_000;

const TAB = 8;

/** Control sequences (ECMA-48, 5.4), control strings and control characters. */
const CONTROLS =
  /\x1b\[([0-9;:<=>?]*)[ -/]*([@-~])|\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[ -/]*[0-~]|[\x00-\x1f\x7f-\x9f]/g;

/** The first sign that a text is not plain. */
const CONTROL = /[\x00-\x1f\x7f-\x9f]/;

/** What stands at the end of a line that is too long. @type {Span} */
const REST = { text: " … download the log to see the rest", style: "faint" };

/** A sequence whose end has not come yet. */
const CUT = /\x1b(?:\[[0-9;:<=>?]*[ -/]*|[\]PX^_][^\x07\x1b]*)?$/;

/** Styles by the codes that begin them (ECMA-48, 8.3.117). */
const STYLES = new Map([
  [1, "bold"],
  [2, "faint"],
  [3, "italic"],
  [4, "underline"],
  [7, "inverse"],
  [9, "strike"],
]);

/** @type {Map<number, string[]>} */
const ENDS = new Map([
  [22, ["bold", "faint"]],
  [23, ["italic"]],
  [24, ["underline"]],
  [27, ["inverse"]],
  [29, ["strike"]],
]);

/** One line, which may still grow. */
export class Line {
  /** @param {Pen | null} pen how text looks from here on; none: as usual */
  constructor(pen) {
    this.pen = pen;
    /** Most lines are plain text, and stay it. */
    this.plain = "";
    /** @type {string[]} */
    this.characters = [];
    /** @type {(Pen | null)[]} */
    this.pens = [];
    this.at = 0;
    this.rest = "";
    this.isCut = false;
  }

  /** @param {string} piece */
  write(piece) {
    if (this.pen === null && this.rest === "" && this.characters.length === 0 && !CONTROL.test(piece)) {
      this.plain += piece;
      return;
    }
    const before = this.plain;
    this.plain = "";
    this.put(before);
    let text = this.rest + piece;
    this.rest = CUT.exec(text)?.[0] ?? "";
    if (this.rest) text = text.slice(0, -this.rest.length);
    let from = 0;
    for (const control of text.matchAll(CONTROLS)) {
      this.put(text.slice(from, control.index));
      from = control.index + control[0].length;
      this.obey(control[0], control[1] ?? "", control[2] ?? "");
    }
    this.put(text.slice(from));
  }

  /** @param {string} text */
  put(text) {
    for (const character of text) {
      if (this.at >= LENGTH_MAX) {
        this.isCut = true;
        return;
      }
      while (this.characters.length < this.at) this.fill(this.characters.length);
      this.characters[this.at] = character;
      this.pens[this.at] = this.pen;
      this.at += 1;
    }
  }

  /** @param {number} at */
  fill(at) {
    this.characters[at] = " ";
    this.pens[at] = null;
  }

  /** @param {string} all @param {string} numbers @param {string} end */
  obey(all, numbers, end) {
    const first = Math.min(Number.parseInt(numbers, 10) || 0, LENGTH_MAX);
    if (all === "\r") this.at = 0;
    else if (all === "\b") this.at = Math.max(0, this.at - 1);
    else if (all === "\t") this.at = Math.min(LENGTH_MAX, (Math.floor(this.at / TAB) + 1) * TAB);
    else if (end === "m") this.pen = changed(this.pen, numbers);
    else if (end === "C") this.at = Math.min(LENGTH_MAX, this.at + Math.max(1, first));
    else if (end === "D") this.at = Math.max(0, this.at - Math.max(1, first));
    else if (end === "G") this.at = Math.max(0, first - 1);
    else if (end === "K") this.erase(first);
  }

  /** @param {number} part 0: what follows, 1: what is before, 2: all */
  erase(part) {
    if (part === 0 || part === 2) this.characters.length = this.pens.length = Math.min(this.at, this.characters.length);
    if (part === 1 || part === 2) for (let at = 0; at < this.characters.length && at <= this.at; at += 1) this.fill(at);
  }

  /** The line in pieces that look alike. @returns {Span[]} */
  spans() {
    if (this.plain) {
      const text = this.plain.slice(0, LENGTH_MAX);
      return text.length < this.plain.length ? [{ text }, REST] : [{ text }];
    }
    /** @type {Span[]} */
    const spans = [];
    let from = 0;
    for (let at = 1; at <= this.characters.length; at += 1) {
      if (at < this.characters.length && this.pens[at] === this.pens[from]) continue;
      spans.push({ text: this.characters.slice(from, at).join(""), ...this.pens[from] });
      from = at;
    }
    if (this.isCut) spans.push(REST);
    return spans;
  }
}

/** How text looks after a sequence that changes that. @param {Pen | null} pen @param {string} numbers @returns {Pen | null} */
function changed(pen, numbers) {
  const codes = numbers.split(/[;:]/).map((text) => Number.parseInt(text, 10) || 0);
  /** @type {Pen} */
  let next = { ...pen };
  const styles = new Set(next.style?.split(" "));
  for (let at = 0; at < codes.length; at += 1) {
    const code = codes[at];
    if (code === 0) {
      next = {};
      styles.clear();
    } else if (code === 38 || code === 48) {
      const isIndexed = codes[at + 1] === 5;
      const color = isIndexed ? String(codes[at + 2] ?? 0) : hex(codes.slice(at + 2, at + 5));
      if (code === 38) next.color = color;
      else next.background = color;
      at += isIndexed ? 2 : 4;
    } else if (code >= 30 && code <= 37) next.color = String(code - 30);
    else if (code >= 90 && code <= 97) next.color = String(code - 82);
    else if (code >= 40 && code <= 47) next.background = String(code - 40);
    else if (code >= 100 && code <= 107) next.background = String(code - 92);
    else if (code === 39) delete next.color;
    else if (code === 49) delete next.background;
    else if (STYLES.has(code)) styles.add(/** @type {string} */ (STYLES.get(code)));
    else ENDS.get(code)?.forEach((style) => styles.delete(style));
  }
  if (styles.size > 0) next.style = [...styles].join(" ");
  else delete next.style;
  return Object.keys(next).length > 0 ? next : null;
}

/** @param {number[]} parts */
const hex = (parts) =>
  `#${[0, 1, 2]
    .map((at) =>
      Math.min(parts[at] ?? 0, 255)
        .toString(16)
        .padStart(2, "0"),
    )
    .join("")}`;

/** The steps of the colours 16 to 231, and the greys after them. */
const STEPS = [0, 95, 135, 175, 215, 255];

/** A colour of the palette; the first sixteen belong to the style sheet. @param {string} color */
function painted(color) {
  if (color.startsWith("#")) return color;
  const number = Math.min(Number(color), 255);
  if (number < 16) return `var(--c${number})`;
  if (number >= 232) return hex(Array(3).fill(8 + (number - 232) * 10));
  const cube = number - 16;
  return hex([STEPS[Math.floor(cube / 36)], STEPS[Math.floor(cube / 6) % 6], STEPS[cube % 6]]);
}

/**
 * Puts a line into the page, with marks where a text is found.
 *
 * @param {Element} element
 * @param {Span[]} spans
 * @param {string} [found]
 */
export function paint(element, spans, found = "") {
  const pieces = spans.flatMap((span) => (found ? marked(span, found) : [[span, false]]));
  element.replaceChildren(
    ...pieces.map((piece) => {
      const [span, isFound] = /** @type {[Span, boolean]} */ (piece);
      if (!isFound && !span.color && !span.background && !span.style) return document.createTextNode(span.text);
      const part = document.createElement(isFound ? "mark" : "span");
      part.textContent = span.text;
      if (span.style) part.className = span.style;
      // Each takes two places, whatever font it comes from.
      if (span.style?.includes("wide")) {
        part.replaceChildren(
          ...[...span.text].map((character) => {
            const place = document.createElement("i");
            place.textContent = character;
            return place;
          }),
        );
      }
      if (!isFound && span.color) part.style.color = painted(span.color);
      if (!isFound && span.background) part.style.background = painted(span.background);
      return part;
    }),
  );
}

/** @param {Span} span @param {string} found @returns {[Span, boolean][]} */
function marked(span, found) {
  const parts = span.text.split(found);
  return parts.flatMap((text, at) => {
    /** @type {[Span, boolean][]} */
    const pieces = [[{ ...span, text }, false]];
    return at === 0 ? pieces : [[{ ...span, text: found }, true], ...pieces];
  });
}
