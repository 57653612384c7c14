// SPDX-License-Identifier: Apache-2.0

// Requests to cleatctl, and the ways in which pages wait for them.

import { fill, h, muted, notice } from "./dom.js";
import { time } from "./format.js";

// takeToken moves the token from the address to the storage of this origin, which unlike a
// cookie is not shared with other ports.
export function takeToken() {
  const [, token] = location.hash.match(/^#token=(\w+)/) ?? [];
  if (!token) return false;
  localStorage.setItem("token", token);
  history.replaceState(null, "", "#overview");
  return true;
}

// The token is read once: another tab may store that of another cluster on the same port.
takeToken();
const authorization = `Bearer ${localStorage.getItem("token")}`;

export async function call(method, request, signal, progress) {
  const lost = () => {
    throw Object.assign(new Error("cleatctl ui does not respond. If it has exited, start it again and open the address that it prints."), { lost: true });
  };
  const response = await fetch(`api/${method}`, {
    method: "POST",
    headers: { authorization },
    body: JSON.stringify(request),
    signal,
  }).catch(lost);
  const transform = (chunk, stream) => {
    progress?.();
    stream.enqueue(chunk);
  };
  const text = await new Response(response.body.pipeThrough(new TransformStream({ transform }))).text().catch(lost);
  if (!response.ok) throw Object.assign(new Error(text.trim()), { conflict: response.status === 409 });
  return JSON.parse(text);
}

// facts describes this cleatctl.
export const facts = call("about", {});

// callInTime gives up if nothing arrives for longer than cleatctl's own timeout, as when an
// ssh tunnel hangs.
export async function callInTime(method, request, ...signals) {
  const deadline = new AbortController();
  const silence = Math.min((await facts).timeout + 5000, 2 ** 31 - 1);
  let timer;
  const restart = () => {
    clearTimeout(timer);
    timer = setTimeout(() => deadline.abort(), silence);
  };
  restart();
  return call(method, request, AbortSignal.any([deadline.signal, ...signals]), restart).finally(() => clearTimeout(timer));
}

// write is call for a change. The page takes no input until it knows the outcome. A change that
// begins with a scan passes call as send, because it can take longer than the timeout.
export async function write(method, request, send = callInTime) {
  const focused = document.activeElement;
  document.body.inert = true;
  try {
    return await send(method, request);
  } catch (error) {
    throw error.lost ? new Error(`The change may or may not have been made: ${error.message}`) : error;
  } finally {
    document.body.inert = false;
    focused.focus();
  }
}

// show fills an element with the result of some work, or with its error. It ignores the
// call while the element waits for earlier work.
export async function show(element, waiting, work) {
  if (element.ariaBusy) return;
  element.ariaBusy = true;
  fill(element, muted(waiting));
  try {
    fill(element, await work());
  } catch (error) {
    fill(element, notice(error.message, "fault"));
  }
  element.ariaBusy = null;
}

// once returns an element for the result of some work.
export function once(waiting, work) {
  const element = h(".stack");
  show(element, waiting, work);
  return element;
}

// poll repeats work while the tab is visible. Slow work is repeated less often.
export async function poll(signal, work, shortest = 1000) {
  while (!signal.aborted) {
    const start = performance.now();
    if (!document.hidden) await work();
    const pause = Math.min(Math.max(shortest, 3 * (performance.now() - start)), 10000);
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

// live returns an element that follows the response to a request. It waits while the user
// clicks or selects in it. What may be outdated is dimmed. After an error it is also dated, and
// its elements of the class "verdict" are hidden.
export function live(method, request, signal, render, onerror) {
  const failure = notice("", "fault"), caption = muted();
  const content = h(".stack", muted("Loading…"));
  let shown, confirmed; // the response, and when it was last received
  document.addEventListener("visibilitychange", () => content.classList.add("stale"), { signal }); // a hidden tab does not poll
  poll(signal, async () => {
    try {
      const response = await callInTime(method, request, signal);
      const text = JSON.stringify(response);
      const inUse = content.matches(":active") || !getSelection().isCollapsed && content.contains(getSelection().anchorNode);
      if ((text !== shown || content.matches(".failed")) && !inUse) {
        const scrolled = content.querySelector("pre")?.scrollTop;
        fill(content, render(response));
        content.querySelector("pre")?.scrollTo(0, scrolled);
        shown = text;
      }
      if (text === shown) confirmed = Date.now();
      fill(failure);
      fill(caption);
      content.classList.remove("failed");
      content.classList.toggle("stale", text !== shown);
    } catch (error) {
      if (failure.textContent !== error.message) fill(failure, error.message);
      if (!shown) fill(content);
      else fill(caption, `Not current. This is the state of ${time(confirmed)}:`);
      content.classList.add("stale", "failed");
      onerror?.();
    }
  });
  return h(".stack", failure, caption, content);
}
