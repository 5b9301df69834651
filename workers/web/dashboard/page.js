// The page: what the feed tells is kept, and what changed is drawn.

import { hide, isAbout, isOpen, refresh, show, told } from "./details.js";
import { byRank, described, nodeTile, place, placeNodes, roam, serviceTile } from "./tiles.js";
import { $, colour, counted, day, make, order, put, span } from "./helpers.js";

const ENTRIES = 60;
const MANAGER_LAG = 5; // seconds, from which on one counts as behind
const known = { node: new Map(), service: new Map(), vitals: new Map(), readOnly: true };
const drawn = { node: new Map(), service: new Map() };
const settle = [roam($("services")), roam($("nodes"))];

function hear(news) {
  if (news.lost) {
    say([["No manager answers this node: trying again", "swarmd status"]]);
    return;
  }
  known.readOnly = news.readOnly;
  if (news.all) forget();
  take(news);
  const managers = [...known.node.values()].filter((one) => one.manager);
  const running = [...known.service.values()].reduce((sum, one) => sum + one.running, 0);
  put($("totals"), [counted(known.node.size, "node"), counted(known.service.size, "service"), `${counted(running, "task")} running`].join(" · "));
  say(news.wrong, news.more);
  drawLists();
  drawManagers(managers, news);
  drawJournal(news);
  if (news.all) look();
  else if (isOpen() && ["node", "service", "vitals"].some((kind) => Object.keys(news[kind]).some((id) => isAbout(kind === "vitals" ? "node" : kind, id)))) refresh(known);
}

function forget() {
  for (const kept of [known.node, known.service, known.vitals]) kept.clear();
  $("nodes").places = null;
  $("journal").replaceChildren();
}

function take(news) {
  for (const kind of ["service", "node", "vitals"]) {
    for (const [id, one] of Object.entries(news[kind])) {
      if (one === null) known[kind].delete(id);
      else known[kind].set(id, one);
    }
  }
  // By name: neighbours get their colours one after the other, and so different ones.
  for (const one of Object.values(news.service).filter(Boolean).sort((a, b) => order.compare(a.name, b.name))) colour(one.id);
  for (const id of Object.keys(news.service)) redraw("service", id, serviceTile);
  for (const id of new Set([...Object.keys(news.node), ...Object.keys(news.vitals)])) {
    redraw("node", id, (one, before) => nodeTile(one, known.vitals.get(id), before));
  }
  for (const kind of ["node", "service"]) {
    for (const id of drawn[kind].keys()) if (!known[kind].has(id)) drawn[kind].delete(id);
  }
}

function redraw(kind, id, draw) {
  const one = known[kind].get(id);
  if (one) drawn[kind].set(id, draw(one, drawn[kind].get(id)));
}

function matches(one) {
  const wanted = $("search").value.trim().toLowerCase();
  return !wanted || [one.name, one.image, one.rack, one.state].some((text) => text?.toLowerCase().includes(wanted));
}

function drawLists() {
  const services = [...known.service.values()].filter(matches).sort(byRank);
  place($("services"), services.map((one) => drawn.service.get(one.id)));
  const nodes = [...known.node.values()].filter(matches);
  nodes.sort((a, b) => order.compare(a.name, b.name) || order.compare(a.id, b.id));
  placeNodes($("nodes"), nodes, drawn.node);
  $("no-services").hidden = known.service.size > 0;
  $("nothing").hidden = !known.node.size || services.length + nodes.length > 0;
  for (const one of settle) one();
}

// The worst in one sentence, with the command that helps; the others a click away.
function say(wrong, more = 0) {
  const [first, ...others] = wrong;
  $("wrong").className = first ? "bad" : "good";
  put($("sentence"), first ? first[0] : "All is well");
  put($("help"), first ? first[1] : "");
  $("others").hidden = !others.length;
  put($("others").firstElementChild, `and ${counted(others.length + more, "other thing")}`);
  const lines = others.map(([sentence, command]) => make("li", `${sentence} `, "", make("code", command)));
  if (more) lines.push(make("li", `… and ${more} more`));
  if ($("others").said !== JSON.stringify(others)) $("others").lastElementChild.replaceChildren(...lines);
  $("others").said = JSON.stringify(others);
}

function drawManagers(managers, { backup, root }) {
  const rows = managers.sort((a, b) => order.compare(a.name, b.name)).map((one) => {
    const lag = known.vitals.get(one.id)?.lag;
    const late = lag >= MANAGER_LAG;
    const words = one.state !== "ready" ? one.state : one.leader ? "leads" : late ? `${lag} s behind` : lag == null ? "follows" : "up to date";
    return [one.name, words, one.state !== "ready" || late ? "bad" : "good"];
  });
  const now = Date.now() / 1000;
  const ends = [...known.vitals].filter(([, one]) => one.ends).map(([id, one]) => [one.ends, known.node.get(id)?.name ?? ""]);
  const [first, name] = ends.reduce((least, one) => (one[0] < least[0] ? one : least), [Infinity, ""]);
  if (root) {
    rows.push(["Last backup", backup ? `${span(now - backup)} ago` : "none yet", backup ? "" : "dim"]);
    rows.push(["Next certificate to end", first < Infinity ? `${day(first)} (${name})` : "–", ""]);
    rows.push(["Root CA", `until ${day(root)}`, ""]);
  }
  const text = JSON.stringify(rows);
  if ($("managers").said === text) return;
  $("managers").said = text;
  $("managers").replaceChildren(...rows.map(([what, words, look]) => make("div", "", "", make("dt", what), make("dd", words, look))));
}

function drawJournal(news) {
  const list = $("journal");
  for (const entry of news.journal) list.prepend(told(entry, known));
  while (list.children.length > ENTRIES) list.lastChild.remove();
  $("no-journal").hidden = list.children.length > 0;
}

// The address says what is open: so the browser's own way back closes it.
function look() {
  const [kind, id] = location.hash.slice(1).split("/");
  if (id && known[kind]?.has(id)) show(kind, id, known);
  else if (isOpen()) close();
}

function close() {
  const about = location.hash.slice(1);
  hide();
  document.querySelector(`.tile[data-about="${CSS.escape(about)}"]`)?.focus();
}

document.addEventListener("click", ({ target }) => {
  const about = target.closest(".tile")?.dataset.about;
  if (about && `#${about}` !== location.hash) location.hash = about;
});
function describe({ target }) {
  const tile = target.closest(".tile");
  const one = known.node.get(tile?.dataset.about.slice("node/".length));
  if (one) tile.title = described(one, known.vitals.get(one.id), (id) => known.service.get(id)?.name ?? id);
}
$("nodes").addEventListener("pointerover", describe);
$("nodes").addEventListener("focusin", describe);
$("close").onclick = () => {
  close();
  history.pushState(null, "", location.pathname);
};
$("search").oninput = drawLists;
addEventListener("popstate", look);
addEventListener("keydown", (event) => {
  if ($("ask").open) return;
  if (event.key === "Escape" && isOpen()) $("close").click();
  if (event.key === "/" && event.target !== $("search")) {
    event.preventDefault();
    $("search").focus();
  }
});

const feed = new EventSource("/live");
feed.onmessage = (event) => hear(JSON.parse(event.data));
feed.onerror = () => say([["This node does not answer: trying again", "swarmd status"]]);
