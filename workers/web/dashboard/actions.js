// Action buttons. Each opens a dialog that shows the equivalent command, and then its outcome.

import { $, createElement, setText, sleep } from "./helpers.js";
import { requestJson, sessionEnd } from "./session.js";
import { enableAction } from "./stale.js";

const POLL_MS = 2000;
// The question and the command of each action. The node lists those that apply.
const ACTIONS = {
  scale: ({ name }, count) => [
    `How many replicas should ${name} have?`,
    `swarmctl service scale ${name}=${count}`,
  ],
  restart: ({ name }) => [`Restart ${name}?`, `swarmd restart ${name}`],
  "run now": ({ name, running }) => [
    running ? `${name} is already running. Run it once more?` : `Run ${name} now?`,
    `swarmd restart ${name}`,
  ],
  stop: ({ name }) => [`Stop ${name} until you start it again?`, `swarmd stop ${name}`],
  start: ({ name }) => [`Start ${name}?`, `swarmd start ${name}`],
  "roll back": ({ name, stack, isStack, revision, to }) => [
    // A service of a stack has other revision numbers than the stack's history.
    `Roll back ${name}${to ? ` to ${stack ? "its own " : ""}${to}` : ""}?`,
    `swarmd rollback ${isStack && revision ? `--to ${revision} ` : ""}${name}`,
  ],
  drain: ({ name }) => [
    `Drain ${name} and move its replicas to other nodes?`,
    `swarmctl node drain ${name}`,
  ],
  activate: ({ name }) => [
    `Allow replicas to run on ${name} again?`,
    `swarmctl node activate ${name}`,
  ],
};
const PROGRESS = {
  sending: "Sending the request…",
  waiting: "Waiting for the outcome. The action continues if you close this dialog.",
};
const dialog = $("action-dialog");
let shown = null; // the request that the dialog displays

const isShown = (request) => dialog.open && shown === request;
const capitalize = (action) => action[0].toUpperCase() + action.slice(1);

// Keep the existing buttons if possible, because one of them may have the focus.
export function drawActions(container, actions, target) {
  container.target = target;
  if (container.renderedKey === actions.join()) return;
  container.renderedKey = actions.join();
  const hadFocus = container.contains(document.activeElement);
  const findFocus = () => container.firstChild ?? $("close");
  container.replaceChildren(
    ...actions.map((action) =>
      createButton(capitalize(action), action, () => container.target, findFocus),
    ),
  );
  if (hadFocus) findFocus().focus();
}

// `findFocus` returns the element to focus after the dialog, if the button no longer exists.
export function createButton(label, action, getTarget, findFocus) {
  const button = createElement("button", label);
  button.dataset.action = action;
  button.onclick = () => ask({ action, target: getTarget(), findFocus });
  enableAction(button);
  return button;
}

function pathOf({ action, target }) {
  if (target.isStack) return "/roll-back-stack";
  return action === "run now" ? "/restart" : `/${action.replace(" ", "-")}`;
}

async function ask(request) {
  const { action, target } = request;
  let preview = {};
  if (action === "roll back") {
    const query = `${encodeURIComponent(target.id)}?revision=${target.revision ?? 0}`;
    preview = await requestJson(`${pathOf(request)}/${query}`).catch(describeError);
  }
  if (dialog.open) return;
  request.to = preview.target;
  if (preview.number) preview.lines.unshift(...target.describeRevision(preview.number));
  $("count").value = request.count = target.replicas ?? 0;
  open(request, preview.failed ? "refused" : "asking", preview);
  if (action === "scale") $("count").select();
}

const describeError = (error) => ({ failed: true, lines: [error.message] });

function open(request, phase, result) {
  shown = request;
  draw(phase, result);
  dialog.showModal();
  dialog.scrollTop = 0;
}

// The phase is "asking", "refused", "sending", "waiting" or "ended".
function draw(phase, { failed, lines = [] }) {
  drawCommand();
  const text = [...(shown.warnings ?? []), ...lines].join("\n");
  setText($("changes"), failed ? "" : text);
  setText($("action-error"), failed ? text : "");
  setText($("action-progress"), PROGRESS[phase] ?? "");
  $("count-field").hidden = shown.action !== "scale";
  $("count").disabled = phase !== "asking";
  setText($("confirm"), capitalize(shown.action));
  setText($("cancel"), phase === "asking" ? "Cancel" : "Close");
  $("confirm").isBlocked = phase !== "asking";
  $("confirm").hidden = phase !== "asking" && phase !== "refused";
  enableAction($("confirm"));
  if (dialog.open && $("confirm").disabled) $("cancel").focus();
}

function drawCommand() {
  const { action, target, to, count } = shown;
  const [question, command] = ACTIONS[action]({ ...target, to }, count);
  setText($("question"), question);
  setText($("command"), command);
}

// Run the action. If the dialog has been closed meanwhile, only a failure opens it again.
async function run(request) {
  draw("sending", {});
  const result = await follow(request, await send(request));
  const hasText = result.failed || result.lines?.length || request.warnings?.length;
  if (isShown(request) && hasText) draw("ended", result);
  else if (isShown(request)) dialog.close();
  else if (result.failed) {
    while (dialog.open)
      await new Promise((resolve) => dialog.addEventListener("close", resolve, { once: true }));
    open(request, "ended", result);
  }
}

async function send(request) {
  const { action, target, to, count } = request;
  const body = {
    id: target.id,
    revision: target.revision,
    count: Number(count),
    shown: action === "scale" ? target.replicas : to, // refused if this is outdated
  };
  try {
    const result = await requestJson(pathOf(request), {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
    request.warnings = result.warnings;
    return result;
  } catch (error) {
    return error.status ? describeError(error) : describeUnknown(error.message);
  }
}

const describeUnknown = (cause) => ({ failed: true, lines: [`The outcome is unknown: ${cause}`] });

// Wait for the manager's decision, also across a restart of swarmd.
async function follow(request, state) {
  while (state.operation) {
    if (sessionEnd.aborted) return describeUnknown("this session has ended");
    if (isShown(request)) draw("waiting", state);
    // With the version, the request occupies one of the browser's few connections until a change.
    const version = isShown(request) ? state.version : 0;
    try {
      state = await requestJson(`/operation/${state.operation}?version=${version}`);
      if (state.operation && !version) await sleep(POLL_MS);
    } catch (error) {
      if (error.status < 500) return describeUnknown(error.message);
      await sleep(POLL_MS);
    }
  }
  return state;
}

$("count").oninput = () => {
  shown.count = $("count").value;
  drawCommand();
};
$("action-form").onsubmit = (event) => {
  if (event.submitter !== $("confirm")) return;
  event.preventDefault();
  run(shown);
};
dialog.onclose = () => {
  if (dialog.open) return; // It already shows another request.
  const hasFocus = document.activeElement !== document.body && !dialog.matches(":focus-within");
  if (!hasFocus) shown.findFocus().focus();
  shown = null;
};
