// The graphs of a service's recent CPU and memory use.

import {
  $,
  createElement,
  formatBytes,
  formatPercent,
  formatTime,
  pluralize,
  sleep,
} from "./helpers.js";
import { isStale } from "./stale.js";
import { requestJson } from "./session.js";

const POLL_MS = 2000;
const MIN_SPAN_SECONDS = 60;
const [WIDTH, HEIGHT] = [300, 60];

export async function followUsage(id, signal) {
  $("usage").replaceChildren();
  while (!signal.aborted) {
    const usage = await requestJson(`/usage/${id}`).catch(() => null);
    if (signal.aborted) return;
    $("usage").classList.toggle("stale", !usage);
    if (usage && !isStale()) draw(usage);
    await sleep(POLL_MS);
  }
}

function draw(usage) {
  if (!usage.points.length) {
    $("usage").replaceChildren(createElement("p", "No recent data.", "dim"));
    return;
  }
  $("usage").replaceChildren(
    drawGraph(usage, "CPU", 1, 10, formatPercent),
    drawGraph(usage, "Memory", 2, 2 ** 20, formatBytes),
  );
}

// Each point is [time, CPU percent, memory bytes, tasks]. The vertical axis starts at zero.
function drawGraph({ now, interval, points }, title, column, minScale, format) {
  const start = Math.min(points[0][0], now - MIN_SPAN_SECONDS);
  const peak = Math.max(...points.map((point) => point[column]));
  const scale = 1.1 * Math.max(peak, minScale);
  const isGap = (earlier, later) => later - earlier > 3 * interval;
  const steps = points.map((point, index) => {
    const x = (WIDTH * (point[0] - start)) / (now - start);
    const position = `${x.toFixed(1)},${(HEIGHT * (1 - point[column] / scale)).toFixed(1)}`;
    const startsLine = index === 0 || isGap(points[index - 1][0], point[0]);
    return startsLine ? `M${position}h0` : `L${position}`;
  });
  const last = points.at(-1);
  const current = isGap(last[0], now)
    ? "no current data"
    : `${format(last[column])} in ${pluralize(last[3], "replica")}`;
  const graph = createSvg(
    "svg",
    {
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: "none",
      role: "img",
      "aria-label": `${title} use since ${formatTime(start)}`,
    },
    createSvg("path", { d: steps.join("") }),
  );
  const axis = [formatTime(start), `peak ${format(peak)}`, "now"];
  return createElement(
    "figure",
    "",
    "",
    createElement("figcaption", "", "", createElement("b", title), ` ${current}`),
    graph,
    createElement("p", "", "axis dim", ...axis.map((text) => createElement("span", text))),
  );
}

function createSvg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}
