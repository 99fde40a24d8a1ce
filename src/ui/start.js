// Opens the session. `index.html` runs this module first, so that the request overlaps with loading the others.

import { call, hasSession, signIn } from "./api.js";

/** @typedef {{ session?: import("./api.js").Session, error?: import("./api.js").Refused, isResumed?: boolean }} Opened */

/** Signs in with the code in the address, or resumes the stored session. @returns {Promise<Opened>} */
export async function openSession() {
  const code = /^#code=(\w+)$/.exec(location.hash)?.[1];
  // A code works only once, and must not stay in the history.
  if (code) history.replaceState(null, "", location.pathname);
  else if (!hasSession()) return {};
  try {
    return { session: await (code ? signIn({ code }) : call("GET", "v1/session")) };
  } catch (error) {
    return { error: /** @type {import("./api.js").Refused} */ (error), isResumed: !code };
  }
}

export const opened = openSession();
