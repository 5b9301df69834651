"""watch: what the Watch API sends, for which selectors, and how it resumes."""

import contextlib
import queue
import threading
import time

import grpc

from tests.swarmkit import wirekit as wk
from tests.swarmkit.probes.agent import pool_of
from tests.swarmkit.probes.responses import PACKAGE, error_result, fields, msg, probe, wait

G = "watch"
CREATE, UPDATE, REMOVE = 1, 2, 4
ALL = CREATE | UPDATE | REMOVE
ACTIONS = {1: "create", 2: "update", 4: "remove"}


class Watcher:
    """A Watch stream; events() drains what came until nothing has for a while."""

    def __init__(self, c, *entries, **request):
        self.call = c.watch.Watch(msg("WatchRequest", entries=entries, **request))
        self.queue = queue.Queue()
        self.ended = None
        threading.Thread(target=self._pump, daemon=True).start()
        self.first = self.next(5)

    def _pump(self):
        try:
            for message in self.call:
                self.queue.put(message)
        except grpc.RpcError as error:
            self.ended = error_result(error)
        self.queue.put(None)

    def next(self, timeout=3):
        with contextlib.suppress(queue.Empty):
            return self.queue.get(timeout=timeout)

    def messages(self, quiet=0.5, most=50):
        found = []
        while len(found) < most and (message := self.next(quiet)) is not None:
            found.append(message)
        return found

    def events(self, quiet=0.5):
        return [event for message in self.messages(quiet) for event in message.events]

    def close(self):
        self.call.cancel()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def entry(kind, action=ALL, *filters):
    """A WatchEntry; for any action give ALL, since the reference refuses an entry with none."""
    return {"kind": kind, "action": action, "filters": list(filters)}


def brief(event):
    kind = event.object.WhichOneof("Object")
    one = getattr(event.object, kind)
    name = one.spec.annotations.name if kind in ("service", "secret", "config", "network") else ""
    return [ACTIONS.get(event.action, event.action), kind, name]


@probe(G)
def first_message_is_empty(c):
    with Watcher(c, entry("service")) as w:
        return {"first": fields(w.first), "more": len(w.messages(0.2))}


@probe(G)
def secret_life(c):
    """Create, update labels, remove: action, kind, whether the data shows, the versions."""
    with Watcher(c, entry("secret")) as w:
        one = c.secret(data=b"hidden")
        c.api.UpdateSecret(
            msg(
                "UpdateSecretRequest",
                secret_id=one.id,
                secret_version=one.meta.version,
                spec={"annotations": {"name": one.spec.annotations.name, "labels": {"a": "b"}}},
            ),
            timeout=5,
        )
        c.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=one.id), timeout=5)
        messages = w.messages()
        events = [e for m in messages for e in m.events]
        versions = [m.version.index for m in messages]
        return {
            "events": [brief(e) for e in events],
            "data": [len(e.object.secret.spec.data) for e in events],
            "one_event_each": [len(m.events) for m in messages],
            "versions_rise": versions == sorted(set(versions)) and versions[0] > 0,
            "object_version_is_message_version": [
                m.events[0].object.secret.meta.version.index == m.version.index for m in messages
            ],
            "old": [e.HasField("old_object") for e in events],
        }


@probe(G)
def old_object(c):
    with Watcher(c, entry("config"), include_old_object=True) as w:
        one = c.config(data=b"v")
        c.api.UpdateConfig(
            msg(
                "UpdateConfigRequest",
                config_id=one.id,
                config_version=one.meta.version,
                spec={"annotations": {"name": one.spec.annotations.name, "labels": {"a": "b"}}},
            ),
            timeout=5,
        )
        c.api.RemoveConfig(msg("RemoveConfigRequest", config_id=one.id), timeout=5)
        return [
            [
                *brief(e),
                dict(e.old_object.config.spec.annotations.labels)
                if e.HasField("old_object")
                else None,
                dict(e.object.config.spec.annotations.labels),
            ]
            for e in w.events()
        ]


def filtered(name, *entries, service=True):
    """Which of a fixed series of changes those entries let through."""

    @probe(G, name)
    def run(c):
        tag = c.name("")

        def fill(value):
            return value.replace("TAG", tag) if isinstance(value, str) else value

        built = [
            {**e, "filters": [{k: fill(v) for k, v in f.items()} for f in e["filters"]]}
            for e in entries
        ]
        with Watcher(c, *built) as w:
            if w.ended or w.first is None:
                return w.ended
            a, b = c.create(name="aa" + tag, replicas=0), c.create(name="bb" + tag, replicas=0)
            c.update(a.id, lambda spec: spec.annotations.labels.update({"x": "y"}))
            one = c.secret(name="ss" + tag)
            c.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=one.id), timeout=5)
            c.remove(a.id, b.id)
            seen = []
            for event in w.events():
                if brief(event)[1] in ("service", "secret") and (
                    not seen or seen[-1] != brief(event)
                ):
                    seen.append(brief(event))
            # The allocator's own updates of a service come when they come: only their kinds count.
            first = [e for e in seen if e[0] != "update"]
            return {"events": first, "updates": sorted({e[2] for e in seen if e[0] == "update"})}


filtered("no_entries")
filtered("kind_service", entry("service"))
filtered("action_none", entry("service", 0))
filtered("action_unknown_bit", entry("service", 8))
filtered("action_create_only", entry("service", CREATE))
filtered("action_create_and_remove", entry("service", CREATE | REMOVE))
filtered("action_update_only", entry("service", UPDATE))
filtered("two_kinds", entry("service", CREATE), entry("secret", REMOVE))
filtered("by_name", entry("service", ALL, {"name": "aaTAG"}))
filtered("by_name_other_case", entry("service", ALL, {"name": "AATAG"}))
filtered("by_name_prefix", entry("service", ALL, {"name_prefix": "bb"}))
filtered("two_filters", entry("service", ALL, {"name": "aaTAG"}, {"name_prefix": "bb"}))
filtered(
    "two_entries_are_or",
    entry("service", ALL, {"name": "aaTAG"}),
    entry("service", ALL, {"name": "bbTAG"}),
)
filtered("kind_unknown", entry("nosuch"))
filtered("kind_empty", entry(""))
filtered("kind_capital", entry("Service"))
filtered(
    "selector_of_another_kind", entry("service", ALL, {"slot": {"service_id": "x", "slot": 1}})
)
filtered("selector_role_on_service", entry("service", ALL, {"role": "WORKER"}))


@probe(G)
def by_id_and_prefix(c):
    a, b = c.create(replicas=0), c.create(replicas=0)
    time.sleep(0.3)
    try:
        with (
            Watcher(c, entry("service", ALL, {"id": a.id})) as w,
            Watcher(c, entry("service", ALL, {"id_prefix": b.id[:15]})) as v,
        ):
            for one in (a, b):
                c.update(one.id, lambda spec: spec.annotations.labels.update({"x": "y"}))
            ids = {a.id: "a", b.id: "b"}
            return [sorted({ids[e.object.service.id] for e in x.events()}) for x in (w, v)]
    finally:
        c.remove(a.id, b.id)


@probe(G)
def tasks_by_service_slot_node_and_state(c):
    with pool_of(c, 1) as (pool, (agent,)), c.having(pool=pool, replicas=0) as s:
        filters = {
            "service": {"service_id": s.id},
            "slot": {"slot": {"service_id": s.id, "slot": 2}},
            "node": {"node_id": agent.id},
            "desired": {"desired_state": "SHUTDOWN"},
        }
        with contextlib.ExitStack() as stack:
            watchers = {
                k: stack.enter_context(Watcher(c, entry("task", ALL, f)))
                for k, f in filters.items()
            }
            c.scale(s.id, 2)
            c.running(s.id, 2)
            c.remove(s.id)
            wait(lambda: not c.tasks(s.id), 10)
            result = {}
            for name, watcher in watchers.items():
                tasks = [
                    (ACTIONS[e.action], e.object.task)
                    for e in watcher.events()
                    if e.object.task.service_id == s.id
                ]
                result[name] = {
                    "actions": sorted({a for a, _ in tasks}),
                    "slots": sorted({t.slot for _, t in tasks}),
                }
            return result


@probe(G)
def task_life(c):
    """The states of one task of a service from creation to removal, as the events tell them."""
    with pool_of(c, 1) as (pool, (_agent,)), Watcher(c, entry("task")) as w:
        with c.having(pool=pool) as s:
            c.running(s.id, 1)
        wait(lambda: not c.tasks(s.id), 10)
        states = wk.enum(PACKAGE + "TaskState")
        seen = []
        for e in w.events():
            task = e.object.task
            if task.service_id == s.id:
                now = [
                    ACTIONS[e.action],
                    states.Name(task.status.state),
                    states.Name(task.desired_state),
                    task.status.message,
                ]
                if not seen or seen[-1] != now:
                    seen.append(now)
        return seen


@probe(G)
def by_referenced_secret(c):
    one = c.secret()
    refs = [{"secret_id": one.id, "secret_name": one.spec.annotations.name, "file": {"name": "f"}}]
    with Watcher(c, entry("service", CREATE, {"referenced_secret_id": one.id})) as w:
        with (
            c.having(replicas=0, container={"secrets": refs}, name=c.name("uses")),
            c.having(replicas=0, name=c.name("not")),
        ):
            events = [brief(e) for e in w.events()]
    c.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=one.id), timeout=5)
    return events


@probe(G)
def node_by_role(c):
    with (
        Watcher(c, entry("node", CREATE, {"role": "WORKER"})) as w,
        Watcher(c, entry("node", CREATE, {"role": "MANAGER"})) as v,
    ):
        c.drop_node(c.enrol()[2])
        return [len(w.events()), len(v.events())]


@probe(G)
def node_join_events(c):
    """What happens to a node object on joining."""
    with Watcher(c, entry("node")) as w:
        node_id = c.enrol()[2]
        c.drop_node(node_id)
        states = wk.enum(PACKAGE + "IssuanceStatus.State")
        return [
            [ACTIONS[e.action], states.Name(e.object.node.certificate.status.state)]
            for e in w.events()
            if e.object.node.id == node_id and e.action != UPDATE
        ]


@probe(G)
def cluster_events_are_not_redacted(c):
    """A cluster's update as watched: whether its CA key and tokens show."""
    with Watcher(c, entry("cluster")) as w:
        c.update_cluster(lambda spec: spec.annotations.labels.update({"w": "1"}))
        c.update_cluster(lambda spec: spec.annotations.labels.clear())
        one = w.events()[0].object.cluster
        return {
            "ca_key": len(one.root_ca.ca_key) > 0,
            "tokens": bool(one.root_ca.join_tokens.worker),
            "bootstrap_keys": len(one.network_bootstrap_keys),
        }


@probe(G)
def resume(c):
    """From a version just past: what changed after it comes again, without old_object."""
    with Watcher(c, entry("secret")) as w:
        made = [c.secret() for _ in range(3)]
        versions = [m.version for m in w.messages()]
    with Watcher(c, entry("secret"), resume_from=versions[0], include_old_object=True) as w:
        again = w.messages()
    names = [[brief(e)[:2] for e in m.events] for m in again]
    same = [m.version.index for m in again] == [v.index for v in versions[1:]]
    for one in made:
        c.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=one.id), timeout=5)
    return {"messages": names, "same_versions": same, "first": fields(w.first)}


def resumed(name, version):
    @probe(G, "resume_" + name)
    def run(c):
        with Watcher(c, entry("secret"), resume_from={"index": version}) as w:
            w.next(1)
            return w.ended or "watching"


resumed("zero", 0)
resumed("one", 1)
resumed("future", 10**9)
