// Authenticated requests. Session storage is private to this port and tab, unlike a cookie.

const TIMEOUT_MS = 35_000; // The node waits 30 seconds for a manager.
const SLOW_MS = 4000; // longer than the poll of an operation
const issued = document.querySelector("meta[name=session]").content;
const ending = new AbortController();
let token = issued;
if (issued) history.replaceState(null, "", `/${location.hash}`);
try {
  if (issued) sessionStorage.setItem("session", issued);
  else token = sessionStorage.getItem("session");
} catch {
  // Storage is disabled, so the session lasts until the page is reloaded.
}

// Aborted when the session ends. Nothing may be requested after that.
export const sessionEnd = ending.signal;

// Forget the token, because another program can now take the port.
export function endSession() {
  token = "";
  ending.abort();
  try {
    sessionStorage.removeItem("session");
  } catch {
    // Storage is disabled.
  }
}

// Return a successful response. An error has a `status` only if the node has responded.
export async function request(path, options = {}) {
  const headers = { ...options.headers, Authorization: `Bearer ${token}` };
  const response = await fetch(path, { ...options, headers }).catch((cause) => {
    throw new Error("no response from swarmd", { cause });
  });
  if (response.ok) return response;
  const { message } = await response.json().catch(() => ({ message: response.statusText }));
  throw Object.assign(new Error(message), { status: response.status });
}

// A browser opens only six connections to a port, and queues other requests. A stream that can be
// resumed gives up its connection on this signal: if the tab is hidden, or a request has to wait.
let release = new AbortController();
export const releaseSignal = () => release.signal;

function releaseConnections() {
  release.abort();
  release = new AbortController();
}
document.addEventListener("visibilitychange", releaseConnections);

// The time limit also keeps the browser from sending a queued action much later.
export async function requestJson(path, options) {
  const waiting = setTimeout(releaseConnections, SLOW_MS);
  try {
    const response = await request(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return await response.json();
  } finally {
    clearTimeout(waiting);
  }
}

// Yield the records of a JSON lines response, in batches as they arrive.
export async function* readRecords(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      const lines = (partial + value).split("\n");
      partial = lines.pop();
      yield lines.map((line) => JSON.parse(line));
    }
  } finally {
    await reader.cancel();
  }
}
