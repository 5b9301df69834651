// Service and node tiles. Each is created once and then updated in place.

import {
  collator,
  createElement,
  formatGiB,
  pluralize,
  serviceColour,
  setText,
  setWidth,
} from "./helpers.js";

export const SEVERITY = [
  "held",
  "failing",
  "paused",
  "waiting",
  "updating",
  "rolling back",
  "ok",
  "stopped",
];
const STATUS_CLASSES = {
  ok: "good",
  updating: "busy",
  "rolling back": "busy",
  waiting: "busy",
  stopped: "dim",
};
const COMPACT_THRESHOLD = 80; // with more nodes than this, use small tiles so that all are visible

export const statusClass = (service) => STATUS_CLASSES[service.state] ?? "bad";
export const isUpdating = (service) =>
  service.state === "updating" || service.state === "rolling back";

function createTile(kind, id, ...children) {
  const button = createElement("button", "", "tile", ...children);
  button.tabIndex = -1; // tiles are reached with the arrow keys
  button.dataset.subject = `${kind}/${id}`;
  return createElement("li", "", "tile-item", button);
}

export function serviceTile(service, existing) {
  const element =
    existing ??
    createTile(
      "service",
      service.id,
      createElement("span", "", "row", createElement("b"), createElement("span")),
      createElement(
        "span",
        "",
        "bar",
        createElement("i", "", "current"),
        createElement("i", "", "outdated"),
      ),
      createElement("span"),
    );
  const button = element.firstChild;
  const [heading, bar, caption] = button.children;
  const status = statusClass(service);
  button.style.setProperty("--tone", serviceColour(service.id));
  setText(heading.firstChild, service.name);
  setText(
    heading.lastChild,
    service.mode.endsWith("job")
      ? `${service.running} running`
      : `${service.running}/${service.wanted}`,
    status,
  );
  const upToDate = isUpdating(service) ? service.new : service.running;
  bar.className = `bar ${status}`;
  setWidth(bar.firstChild, service.wanted ? upToDate / service.wanted : 0);
  setWidth(bar.lastChild, service.wanted ? (service.running - upToDate) / service.wanted : 0);
  const summary = isUpdating(service)
    ? `${service.state}: ${service.new} of ${service.wanted} updated`
    : [service.state, service.why].filter(Boolean).join(": ");
  setText(
    caption,
    service.state === "ok" ? service.image : summary,
    service.state === "ok" ? "dim" : `dim ${status}`,
  );
  button.title = service.why || service.image;
  return element;
}

function createMeter(name, className = "") {
  const track = createElement(
    "span",
    "",
    "track",
    createElement("i", "", "reserved"),
    createElement("i", "", "used"),
  );
  return createElement(
    "span",
    "",
    `meter ${className}`,
    createElement("span", name),
    track,
    createElement("span", "", "value"),
  );
}

function drawMeter(element, reserved, total, used) {
  const [, track, value] = element.children;
  setWidth(track.firstChild, total ? reserved / total : 0);
  setWidth(track.lastChild, (used ?? 0) / 100);
  track.lastChild.classList.toggle("hot", used >= 90);
  setText(value, used == null ? "–" : `${used} %`);
}

export function nodeTile(node, vitals, existing) {
  const element =
    existing ??
    createTile(
      "node",
      node.id,
      createElement("span", "", "row", createElement("b"), createElement("span")),
      createElement("span", "", "bar"),
      createElement("span", "", "dim"),
      createMeter("CPU", "cpu"),
      createMeter("Mem"),
    );
  const button = element.firstChild;
  const [heading, bar, caption, cpu, memory] = button.children;
  const isReady = node.state === "ready";
  const isActive = node.availability === "active";
  const isHealthy = isReady && !node.degraded;
  const tone = isActive && !node.problems.length ? "good" : "busy";
  button.style.setProperty("--tone", `var(--${isHealthy ? tone : "bad"})`);
  button.classList.toggle("down", !isReady);
  setText(heading.firstChild, node.name);
  const role = node.leader ? "leader" : node.manager ? "manager" : "";
  setText(
    heading.lastChild,
    isHealthy ? (isActive ? role : node.availability) : isReady ? "degraded" : node.state,
    isHealthy ? "dim" : "bad",
  );
  const count = node.tasks.reduce((sum, [, number]) => sum + number, 0);
  const shares = JSON.stringify(node.tasks);
  if (bar.dataset.shares !== shares) {
    bar.dataset.shares = shares;
    bar.replaceChildren(
      ...node.tasks.map(([id, number]) => {
        const segment = createElement("i");
        segment.style.background = serviceColour(id);
        setWidth(segment, number / count);
        return segment;
      }),
    );
  }
  setText(caption, pluralize(count, "task"), "dim");
  drawMeter(cpu, node.cpus[0], node.cpus[1], vitals?.cpu);
  drawMeter(memory, node.memory[0], node.memory[1], vitals?.memory);
  return element;
}

// Build the tooltip of a node, with the details that do not fit on a small tile.
export function describeNode(node, vitals, nameOf) {
  const services = node.tasks.slice(0, 8).map(([id, number]) => `${nameOf(id)}: ${number}`);
  return [
    node.name,
    `${node.state}, ${node.availability}`,
    ...node.problems,
    ...describeResources(node, vitals),
    ...services,
  ].join("\n");
}

// Describe resource usage as text, for tooltips and screen readers.
export function describeResources(node, vitals) {
  const describe = (name, [reserved, total], used, format) => {
    const use = used == null ? "" : `${used} % in use, `;
    return `${name}: ${use}${format(reserved)} of ${format(total)} reserved, ${format(Math.max(0, total - reserved))} free`;
  };
  const cores = (count) => `${Number(count.toFixed(2))}`;
  return [
    describe("CPUs", node.cpus, vitals?.cpu, cores),
    describe("Memory", node.memory, vitals?.memory, formatGiB),
  ];
}

export const bySeverity = (a, b) =>
  SEVERITY.indexOf(a.state) - SEVERITY.indexOf(b.state) || collator.compare(a.name, b.name);

// Move only the tiles whose position changed, to preserve the focus.
export function syncChildren(list, tiles) {
  tiles.forEach((tile, index) => {
    if (list.children[index] !== tile) list.insertBefore(tile, list.children[index] ?? null);
  });
  while (list.children.length > tiles.length) list.lastChild.remove();
}

// Rebuild the racks only if nodes were added, removed or moved.
export function layoutNodes(container, nodes, tilesById) {
  const layoutKey = nodes.map((node) => `${node.rack}/${node.id}`).join();
  if (layoutKey === container.layoutKey) return;
  container.layoutKey = layoutKey;
  container.classList.toggle("compact", nodes.length > COMPACT_THRESHOLD);
  const racks = new Map();
  for (const node of nodes) {
    if (!racks.has(node.rack)) racks.set(node.rack, []);
    racks.get(node.rack).push(tilesById.get(node.id));
  }
  container.replaceChildren(
    ...[...racks]
      .sort(([a], [b]) => collator.compare(a, b))
      .map(([rack, tiles]) => {
        const element = createElement("div", "", "rack");
        if (racks.size > 1 || rack)
          element.append(createElement("h3", rack ? `rack ${rack}` : "no rack"));
        element.append(createElement("ul", "", "", ...tiles));
        return element;
      }),
  );
}

// Make a tile list a single tab stop. Returns a function that restores the stop after a redraw.
export function enableArrowKeys(container) {
  const tiles = () => [...container.querySelectorAll(".tile")];
  container.addEventListener("focusin", ({ target }) => {
    for (const tile of container.querySelectorAll('.tile[tabindex="0"]')) tile.tabIndex = -1;
    target.tabIndex = 0;
  });
  container.addEventListener("keydown", (event) => {
    const all = tiles();
    const index = all.indexOf(document.activeElement);
    if (index < 0) return;
    const column = all[index].getBoundingClientRect().left;
    const inColumn = (tile) => Math.abs(tile.getBoundingClientRect().left - column) < 4;
    const next = {
      ArrowRight: () => all[index + 1],
      ArrowLeft: () => all[index - 1],
      ArrowDown: () => all.slice(index + 1).find(inColumn),
      ArrowUp: () => all.slice(0, index).reverse().find(inColumn),
      Home: () => all[0],
      End: () => all.at(-1),
    }[event.key]?.();
    if (next) {
      event.preventDefault();
      next.focus();
    }
  });
  return () => {
    const first = container.querySelector(".tile");
    if (first && !container.querySelector('.tile[tabindex="0"]')) first.tabIndex = 0;
  };
}
