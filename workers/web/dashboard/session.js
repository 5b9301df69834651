// Authenticated requests. Unlike a cookie, local storage is private to this port.

const issued = document.querySelector("meta[name=session]").content;
let token = issued;
if (issued) history.replaceState(null, "", `/${location.hash}`);
try {
  if (issued) localStorage.setItem("session", issued);
  else token = localStorage.getItem("session");
} catch {
  // Storage is disabled, so the session lasts until the page is reloaded.
}

export const request = (path, options = {}) =>
  fetch(path, { ...options, headers: { ...options.headers, Authorization: `Bearer ${token}` } });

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
