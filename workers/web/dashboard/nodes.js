// Node tiles. Each is created once and then updated in place.

import {
  collator,
  createElement,
  formatGiB,
  groupBy,
  pluralize,
  serviceColour,
  setText,
  setWidth,
} from "./helpers.js";

const COMPACT_THRESHOLD = 80; // with more nodes than this, use small tiles so that all are visible

function createTile(id, ...children) {
  const button = createElement("button", "", "tile", ...children);
  button.tabIndex = -1; // tiles are reached with the arrow keys
  button.dataset.subject = `node/${id}`;
  return createElement("li", "", "tile-item", button);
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
  setText(value, used == null ? "–" : `${used}%`);
}

export function nodeTile(node, vitals, existing) {
  const element =
    existing ??
    createTile(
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
  setText(caption, pluralize(count, "replica"), "dim");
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
    const use = used == null ? "" : `${used}% in use, `;
    return `${name}: ${use}${format(reserved)} of ${format(total)} reserved, ${format(Math.max(0, total - reserved))} free`;
  };
  const cores = (count) => `${Number(count.toFixed(2))}`;
  return [
    describe("CPUs", node.cpus, vitals?.cpu, cores),
    describe("Memory", node.memory, vitals?.memory, formatGiB),
  ];
}

// Rebuild the racks only if nodes were added, removed or moved.
export function layoutNodes(container, nodes, tilesById) {
  const layoutKey = nodes.map((node) => `${node.rack}/${node.id}`).join();
  if (layoutKey === container.layoutKey) return;
  container.layoutKey = layoutKey;
  container.classList.toggle("compact", nodes.length > COMPACT_THRESHOLD);
  const racks = groupBy(nodes, (node) => [node.rack]);
  container.replaceChildren(
    ...[...racks]
      .sort(([a], [b]) => collator.compare(a, b))
      .map(([rack, members]) => {
        const tiles = members.map((node) => tilesById.get(node.id));
        const element = createElement("div", "", "rack");
        if (racks.size > 1 || rack)
          element.append(createElement("h3", rack ? `rack ${rack}` : "no rack"));
        element.append(createElement("ul", "", "", ...tiles));
        return element;
      }),
  );
}
