// What can be done: each after a question that shows the command of the same effect.

import { $, make } from "./helpers.js";

function actions(kind, one) {
  if (kind === "node") {
    return [one.availability === "active"
      ? ["drain", `Move all tasks away from ${one.name}?`, () => `swarmctl node drain ${one.name}`]
      : ["activate", `Let tasks come to ${one.name} again?`, () => `swarmctl node activate ${one.name}`]];
  }
  return [
    one.scales && ["scale", `How many tasks of ${one.name} are to run?`, (count) => `swarmctl service scale ${one.name}=${count}`],
    ["restart", `Restart all tasks of ${one.name}, a few at a time?`, () => `swarmctl service restart ${one.name}`],
    ["roll back", `Go back to what ${one.name} was before its last update?`, () => `swarmctl service rollback ${one.name}`],
  ].filter(Boolean);
}

const titled = (what) => what[0].toUpperCase() + what.slice(1);

// The buttons stay while the details are drawn again: one of them may have the focus.
export function drawActions(part, kind, one) {
  const found = actions(kind, one);
  const names = `${kind}/${one.id}/${found.map(([what]) => what).join()}`;
  if (part.names === names) return;
  part.names = names;
  part.replaceChildren(...found.map(([what, question, command]) => {
    const made = make("button", titled(what));
    made.onclick = () => ask(what, question, command, one);
    return made;
  }));
}

function ask(what, question, command, one) {
  const [count, yes] = [$("count"), $("yes")];
  const write = () => { $("command").textContent = command(count.value); };
  $("question").textContent = question;
  $("count-part").hidden = what !== "scale";
  $("refused").textContent = "";
  count.value = one.wanted ?? 0;
  count.oninput = write;
  write();
  yes.textContent = titled(what);
  yes.disabled = false;
  $("ask-form").onsubmit = async (event) => {
    if (event.submitter !== yes) return;
    event.preventDefault();
    yes.disabled = true;
    const refusal = await send(what, { id: one.id, count: count.valueAsNumber });
    yes.disabled = false;
    $("refused").textContent = refusal;
    if (!refusal) $("ask").close();
  };
  $("ask").showModal();
}

async function send(what, body) {
  try {
    const answer = await fetch(`/${what.replace(" ", "-")}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
    if (answer.ok) return "";
    const text = await answer.text();
    return answer.headers.get("Content-Type")?.includes("json") ? JSON.parse(text).message : text;
  } catch {
    return "The node does not answer: nothing was changed, as far as is known here";
  }
}
