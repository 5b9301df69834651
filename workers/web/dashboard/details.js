// One service or node, close up.

import { drawActions } from "./actions.js";
import { isMoving, resources, tone } from "./tiles.js";
import { $, counted, day, make, moment } from "./helpers.js";

const PAUSE = 1000; // milliseconds, at least, between two looks at the same thing
const SHARE = 5; // … and this many times as long as the look took: it is work for the leader
const LINES = 2000;
let open = null; // what the details are about: {kind, id}
let reading = null; // the logs' reader
let busy = false;
let again = false;

export const isOpen = () => open !== null;
export const isAbout = (kind, id) => open?.kind === kind && open.id === id;

export function show(kind, id, known) {
  if (isAbout(kind, id)) return;
  reading?.abort();
  open = { kind, id };
  $("details").hidden = false;
  $("details").scrollTop = 0;
  for (const part of ["waiting", "tasks", "own-journal", "logs", "slots"]) $(part).replaceChildren();
  $("log-part").hidden = kind === "node";
  if (kind === "service") follow(id);
  refresh(known);
  $("close").focus();
}

export function hide() {
  reading?.abort();
  $("details").hidden = true;
  open = null;
}

export async function refresh(known) {
  const one = open && known[open.kind].get(open.id);
  if (!open) return;
  if (!one) {
    $("facts").replaceChildren(make("dd", "It is gone.", "bad"));
    return;
  }
  const about = open;
  $("details-title").textContent = one.name;
  $("facts").replaceChildren(...facts(about.kind, one, known).flatMap(([name, text, look]) => [make("dt", name), make("dd", text, look)]));
  $("actions").hidden = known.readOnly;
  if (!known.readOnly) drawActions($("actions"), about.kind, one);
  if (busy) {
    again = true;
    return;
  }
  busy = true;
  const begun = performance.now();
  try {
    const found = await ask(`/${about.kind}/${about.id}`);
    if (open === about) draw(about.kind, one, found, known);
  } catch (error) {
    if (open === about) $("waiting").replaceChildren(make("p", error.message, "bad"));
  }
  setTimeout(() => {
    busy = false;
    if (again) refresh(known);
    again = false;
  }, Math.max(PAUSE, SHARE * (performance.now() - begun)));
}

async function ask(path) {
  const answer = await fetch(path);
  const text = await answer.text();
  if (answer.ok) return JSON.parse(text);
  throw new Error(answer.headers.get("Content-Type")?.includes("json") ? JSON.parse(text).message : text.trim());
}

function facts(kind, one, known) {
  if (kind === "service") {
    const update = isMoving(one) ? `, ${one.new} of them new` : "";
    return [
      ["State", one.state === "ok" ? "as it should be" : one.state, tone(one)],
      ["Why", one.why],
      ["Running", `${one.running} of ${one.wanted}${update}`],
      ["Image", one.image],
      ["Mode", one.mode],
    ].filter(([, text]) => text);
  }
  const vitals = known.vitals.get(one.id);
  const role = one.leader ? "manager, leader" : one.manager ? "manager" : "worker";
  return [
    ["State", `${one.state}, ${one.availability}`, one.state === "ready" ? "good" : "bad"],
    ["Role", vitals?.lag ? `${role}, ${vitals.lag} s behind the leader` : role],
    ["Rack", one.rack],
    ...resources(one, vitals).map((text) => text.split(": ")),
    ["Certificate", vitals?.ends ? `valid until ${day(vitals.ends)}` : ""],
  ].filter(([, text]) => text);
}

function draw(kind, one, found, known) {
  const nodeName = (id) => known.node.get(id)?.name ?? id.slice(0, 12);
  $("waiting").replaceChildren(...(kind === "service" ? found.waiting.map(placement) : refusals(found)));
  $("slots").replaceChildren(...(kind === "service" ? squares(one, found.tasks, nodeName) : []));
  $("tasks").replaceChildren(...found.tasks.map((task) => {
    const look = task.state === "running" || task.state === "complete" ? "good" : task.error ? "bad" : "";
    const name = `${task.service}.${task.slot || nodeName(task.node)}`;
    const cells = [make("td", name), make("td", task.node && nodeName(task.node)), make("td", task.state, look), make("td", moment(task.since)), make("td", task.error)];
    return make("tr", "", task.over ? "over" : "", ...cells);
  }));
  const more = found.count - found.tasks.length;
  $("more-tasks").textContent = more > 0 ? `and ${counted(more, "more task")}: swarmctl ${kind} ps ${one.name}` : "";
  $("own-journal").replaceChildren(...found.journal.map((entry) => told(entry, known)));
}

// A square for each living task: so an update is seen to go from the first to the last.
function squares(one, tasks, nodeName) {
  const living = tasks.filter((task) => !task.over);
  return living.map((task) => {
    const state = task.state !== "running" ? "starting" : task.version === one.version ? "fresh" : "there";
    const made = make("i", "", state);
    made.title = `${task.slot || nodeName(task.node)}: ${task.state}${state === "there" ? ", of the version before" : ""}`;
    return made;
  });
}

// All nodes as squares, under the first filter that refuses them; what fits comes last.
function placement(one) {
  const part = make("div", "", "placement", make("h3", `${counted(one.alike, "task")} waiting`), make("p", one.reason, "bad"));
  const list = make("ul", "", "filters");
  const rows = one.filters.filter(([, groups]) => groups.length);
  for (const [filter, groups] of rows) {
    const cost = groups.reduce((sum, [, names]) => sum + names.length, 0);
    const words = groups.slice(0, 4).map(([detail, names]) => make("span", `${some(names)}${detail ? `: ${detail}` : ""}`, "dim"));
    if (groups.length > 4) words.push(make("span", `and ${counted(groups.length - 4, "other reason")}`, "dim"));
    list.append(make("li", "", "", make("b", filter), make("span", `−${cost}`, "bad"), dots(groups.flatMap(([, names]) => names), "no"), ...words));
  }
  list.append(make("li", "", "", make("b", "fit"), make("span", String(one.fitting), one.fitting ? "good" : "bad"), dots(Array(Math.min(one.fitting, 1000)).fill(""), "yes")));
  part.append(make("p", `Of ${counted(one.nodes, "node")}, this is what each filter of the scheduler took away:`, "dim"), list);
  return part;
}

function dots(names, look) {
  return make("span", "", "dots", ...names.map((name) => {
    const made = make("i", "", look);
    made.title = name;
    return made;
  }));
}

const some = (names) => (names.length > 5 ? `${names.slice(0, 4).join(", ")} and ${names.length - 4} more` : names.join(", "));

function refusals(found) {
  const parts = found.closed ? [make("p", `No task comes here: ${found.closed}`, "busy")] : [];
  if (found.refused.length) {
    parts.push(make("h3", "Waiting tasks that it cannot take"), make("ul", "", "", ...found.refused.map(([alike, reason]) => make("li", `${counted(alike, "task")}: ${reason}`))));
  }
  if (found.ports.length) parts.push(make("p", `Ports in use on the host: ${found.ports.join(", ")}`, "dim"));
  return parts;
}

const BAD = new Set(["failed", "rejected", "down", "held", "given up", "orphaned", "lost track"]);
const GOOD = new Set(["ready", "completed", "released", "joined", "created", "backed up", "activated"]);

export function told(entry, known) {
  const subject = entry.service || known.node.get(entry.node)?.name || entry.node.slice(0, 12);
  const tasks = entry.count ? ` (${counted(entry.count, "task")})` : "";
  const text = make("span", "", "", make("b", subject), ` ${entry.what}${tasks}${entry.why ? `: ${entry.why}` : ""}`);
  const made = make("li", "", BAD.has(entry.what) ? "bad" : GOOD.has(entry.what) ? "good" : "", make("time", moment(entry.at)), text);
  return made;
}

async function follow(id) {
  reading = new AbortController();
  const { signal } = reading;
  const lines = $("logs");
  try {
    const answer = await fetch(`/logs/${id}`, { signal });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (;;) {
      const { done, value } = await reader.read();
      if (done || signal.aborted) return;
      const atEnd = lines.scrollTop + lines.clientHeight > lines.scrollHeight - 30;
      lines.append(value);
      while (lines.childNodes.length > LINES) lines.firstChild.remove();
      if (atEnd) lines.scrollTop = lines.scrollHeight;
    }
  } catch {
    // Closed, or no manager answers: the sentence at the top says it.
  }
}
