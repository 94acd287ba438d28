/** `GET /v1/events`, read with `fetch`: `EventSource` cannot send a token. */

import { useEffect, useState } from "preact/hooks";
import { Problem } from "./problems.js";
/** @import {Session} from "./session.js" */
/** @import {Load} from "./ui.js" */

const PAUSE_MS_MIN = 1000;
const PAUSE_MS_MAX = 30_000;

/**
 * Reloads after each block with an alert, and whenever an alert may have been missed. A node has
 * few streams, so a hidden page uses none, and a page without one polls.
 * @param {Session} session @param {Load<unknown>} load
 */
export function useAlerts(session, load) {
  // Wait for the first result, because a reload would delay it.
  const isLoading = !("data" in load || "error" in load);
  const [isHidden, setHidden] = useState(document.hidden);
  useEffect(() => {
    const stop = new AbortController();
    const { signal } = stop;
    document.addEventListener("visibilitychange", () => setHidden(document.hidden), { signal });
    if (!isHidden && !isLoading) follow(session, load.reload, signal);
    return () => stop.abort();
  }, [session, isHidden, isLoading]);
}

/** @param {Session} session @param {() => void} reload @param {AbortSignal} signal */
async function follow(session, reload, signal) {
  for (let pauseMs = PAUSE_MS_MIN; !signal.aborted; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
    try {
      const { body } = await session.request("/v1/events", { signal });
      pauseMs = PAUSE_MS_MIN;
      reload();
      if (body) await read(body.pipeThrough(new TextDecoderStream()).getReader(), reload);
    } catch (error) {
      if (error instanceof Problem && error.status) reload();
    }
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

/** @param {ReadableStreamDefaultReader<string>} reader @param {() => void} reload */
async function read(reader, reload) {
  let rest = "";
  let isStale = false;
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const events = (rest + piece.value).split("\n\n");
    rest = events.pop() ?? "";
    for (const event of events) {
      const type = event.match(/^event: (.+)$/m)?.[1];
      if (type === "alert") isStale = true;
      if (type === "block" && isStale) {
        isStale = false;
        reload();
      }
    }
  }
}
