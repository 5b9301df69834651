// The tiles of services and nodes: made once, then only what changed in them is drawn.

import { colour, counted, gibibytes, make, order, put, widen } from "./helpers.js";

export const RANKS = ["held", "failing", "paused", "waiting", "updating", "rolling back", "ok"];
const TONES = { ok: "good", updating: "busy", "rolling back": "busy", waiting: "busy" };
const MANY = 80; // nodes, from which on each is drawn small, so that all can be seen at once

export const tone = (service) => TONES[service.state] ?? "bad";
export const isMoving = (service) => service.state === "updating" || service.state === "rolling back";

function tile(kind, id, ...children) {
  const button = make("button", "", "tile", ...children);
  button.tabIndex = -1; // the arrow keys lead from one to the next
  button.dataset.about = `${kind}/${id}`;
  return make("li", "", "holder", button);
}

export function serviceTile(one, before) {
  const made = before ?? tile(
    "service", one.id,
    make("span", "", "row", make("b"), make("span")),
    make("span", "", "bar", make("i", "", "fresh"), make("i", "", "there")),
    make("span"),
  );
  const button = made.firstChild;
  const [first, bar, words] = button.children;
  const colours = tone(one);
  button.style.setProperty("--tone", colour(one.id));
  put(first.firstChild, one.name);
  put(first.lastChild, one.mode.endsWith("job") ? `${one.running} at work` : `${one.running}/${one.wanted}`, colours);
  const fresh = isMoving(one) ? one.new : one.running;
  bar.className = `bar ${colours}`;
  widen(bar.firstChild, one.wanted ? fresh / one.wanted : 0);
  widen(bar.lastChild, one.wanted ? (one.running - fresh) / one.wanted : 0);
  const said = isMoving(one) ? `${one.state}: ${one.new} of ${one.wanted} are new` : `${one.state}: ${one.why}`;
  put(words, one.state === "ok" ? one.image : said, one.state === "ok" ? "dim" : `dim ${colours}`);
  button.title = one.why || one.image;
  return made;
}

function meter(name, look = "") {
  const track = make("span", "", "track", make("i", "", "reserved"), make("i", "", "used"));
  return make("span", "", `meter ${look}`, make("span", name), track, make("span", "", "value"));
}

function drawMeter(made, reserved, total, used) {
  const [, track, value] = made.children;
  widen(track.firstChild, total ? reserved / total : 0);
  widen(track.lastChild, (used ?? 0) / 100);
  track.lastChild.classList.toggle("hot", used >= 90);
  put(value, used == null ? "–" : `${used} %`);
}

export function nodeTile(one, vitals, before) {
  const made = before ?? tile(
    "node", one.id,
    make("span", "", "row", make("b"), make("span")),
    make("span", "", "bar"), make("span", "", "dim"), meter("CPU", "cpu"), meter("Mem"),
  );
  const button = made.firstChild;
  const [first, bar, words, cpu, memory] = button.children;
  const fine = one.state === "ready";
  const open = one.availability === "active";
  button.style.setProperty("--tone", `var(--${fine ? (open ? "good" : "busy") : "bad"})`);
  button.classList.toggle("away", !fine);
  put(first.firstChild, one.name);
  const role = one.leader ? "leader" : one.manager ? "manager" : "";
  put(first.lastChild, fine ? (open ? role : one.availability) : one.state, fine ? "dim" : "bad");
  const count = one.tasks.reduce((sum, [, number]) => sum + number, 0);
  const shares = JSON.stringify(one.tasks);
  if (bar.dataset.shares !== shares) {
    bar.dataset.shares = shares;
    bar.replaceChildren(...one.tasks.map(([id, number]) => {
      const part = make("i");
      part.style.background = colour(id);
      widen(part, number / count);
      return part;
    }));
  }
  put(words, counted(count, "task"), "dim");
  drawMeter(cpu, one.cpus[0], one.cpus[1], vitals?.cpu);
  drawMeter(memory, one.memory[0], one.memory[1], vitals?.memory);
  return made;
}

// What a small tile has no room for; it is put together for the one that is looked at.
export function described(one, vitals, nameOf) {
  const some = one.tasks.slice(0, 8).map(([id, number]) => `${nameOf(id)}: ${number}`);
  return [one.name, `${one.state}, ${one.availability}`, ...resources(one, vitals), ...some].join("\n");
}

// In words, for people and their screen readers.
export function resources(one, vitals) {
  const said = (name, [reserved, total], used, shown) => {
    const use = used == null ? "" : `${used} % in use, `;
    return `${name}: ${use}${shown(reserved)} of ${shown(total)} reserved, ${shown(Math.max(0, total - reserved))} free`;
  };
  const cores = (count) => `${Number(count.toFixed(2))}`;
  return [said("CPUs", one.cpus, vitals?.cpu, cores), said("Memory", one.memory, vitals?.memory, gibibytes)];
}

export const byRank = (a, b) => RANKS.indexOf(a.state) - RANKS.indexOf(b.state) || order.compare(a.name, b.name);

// Moves only what is in another place than before: so the focus stays.
export function place(list, tiles) {
  tiles.forEach((one, index) => {
    if (list.children[index] !== one) list.insertBefore(one, list.children[index] ?? null);
  });
  while (list.children.length > tiles.length) list.lastChild.remove();
}

// Racks are drawn anew where nodes come, go or move; a change of a node is in its tile already.
export function placeNodes(part, found, drawn) {
  const places = found.map((one) => `${one.rack}/${one.id}`).join();
  if (places === part.places) return;
  part.places = places;
  part.classList.toggle("many", found.length > MANY);
  const racks = new Map();
  for (const one of found) {
    if (!racks.has(one.rack)) racks.set(one.rack, []);
    racks.get(one.rack).push(drawn.get(one.id));
  }
  part.replaceChildren(...[...racks].sort(([a], [b]) => order.compare(a, b)).map(([rack, tiles]) => {
    const made = make("div", "", "rack");
    if (racks.size > 1 || rack) made.append(make("h3", rack ? `rack ${rack}` : "elsewhere"));
    made.append(make("ul", "", "", ...tiles));
    return made;
  }));
}

// One stop for the Tab key, and the arrows from there.
export function roam(part) {
  const tiles = () => [...part.querySelectorAll(".tile")];
  part.addEventListener("focusin", ({ target }) => {
    for (const one of part.querySelectorAll('.tile[tabindex="0"]')) one.tabIndex = -1;
    target.tabIndex = 0;
  });
  part.addEventListener("keydown", (event) => {
    const all = tiles();
    const at = all.indexOf(document.activeElement);
    if (at < 0) return;
    const column = all[at].getBoundingClientRect().left;
    const below = (one) => Math.abs(one.getBoundingClientRect().left - column) < 4;
    const next = {
      ArrowRight: () => all[at + 1],
      ArrowLeft: () => all[at - 1],
      ArrowDown: () => all.slice(at + 1).find(below),
      ArrowUp: () => all.slice(0, at).reverse().find(below),
      Home: () => all[0],
      End: () => all.at(-1),
    }[event.key]?.();
    if (next) {
      event.preventDefault();
      next.focus();
    }
  });
  return () => {
    const first = part.querySelector(".tile");
    if (first && !part.querySelector('.tile[tabindex="0"]')) first.tabIndex = 0;
  };
}
