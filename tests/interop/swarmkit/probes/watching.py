"""Probes for Watch API events, filters and resumption."""

import contextlib
import queue
import threading
import time

import grpc

from tests.interop.swarmkit import wirekit as wk
from tests.interop.swarmkit.probes.agent import agent_pool
from tests.interop.swarmkit.probes.responses import PACKAGE, error_result, fields, msg, probe, wait

GROUP = "watch"
CREATE, UPDATE, REMOVE = 1, 2, 4
ALL = CREATE | UPDATE | REMOVE
ACTIONS = {1: "create", 2: "update", 4: "remove"}


class Watcher:
    """A Watch stream. `events` collects events until the stream is idle."""

    def __init__(self, cluster, *entries, **request):
        self.call = cluster.watch.Watch(msg("WatchRequest", entries=entries, **request))
        self.queue = queue.Queue()
        self.end_status = None
        threading.Thread(target=self._read_stream, daemon=True).start()
        self.first = self.next(5)

    def _read_stream(self):
        try:
            for message in self.call:
                self.queue.put(message)
        except grpc.RpcError as error:
            self.end_status = error_result(error)
        self.queue.put(None)

    def next(self, timeout=3):
        with contextlib.suppress(queue.Empty):
            return self.queue.get(timeout=timeout)

    def messages(self, idle_timeout=0.5, limit=50):
        messages = []
        while len(messages) < limit and (message := self.next(idle_timeout)) is not None:
            messages.append(message)
        return messages

    def events(self, idle_timeout=0.5):
        return [event for message in self.messages(idle_timeout) for event in message.events]

    def close(self):
        self.call.cancel()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def entry(kind, action=ALL, *filters):
    """Build a WatchEntry. Use ALL for any action, because SwarmKit rejects an empty mask."""
    return {"kind": kind, "action": action, "filters": list(filters)}


def summarize(event):
    kind = event.object.WhichOneof("Object")
    obj = getattr(event.object, kind)
    name = obj.spec.annotations.name if kind in ("service", "secret", "config", "network") else ""
    return [ACTIONS.get(event.action, event.action), kind, name]


@probe(GROUP)
def first_message_is_empty(cluster):
    with Watcher(cluster, entry("service")) as watcher:
        return {"first": fields(watcher.first), "more": len(watcher.messages(0.2))}


@probe(GROUP)
def secret_life(cluster):
    """Record the events for creating, updating and removing a secret."""
    with Watcher(cluster, entry("secret")) as watcher:
        secret = cluster.secret(data=b"hidden")
        cluster.api.UpdateSecret(
            msg(
                "UpdateSecretRequest",
                secret_id=secret.id,
                secret_version=secret.meta.version,
                spec={"annotations": {"name": secret.spec.annotations.name, "labels": {"a": "b"}}},
            ),
            timeout=5,
        )
        cluster.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=secret.id), timeout=5)
        messages = watcher.messages()
        events = [e for m in messages for e in m.events]
        versions = [m.version.index for m in messages]
        return {
            "events": [summarize(e) for e in events],
            "data": [len(e.object.secret.spec.data) for e in events],
            "one_event_each": [len(m.events) for m in messages],
            "versions_rise": versions == sorted(set(versions)) and versions[0] > 0,
            "object_version_is_message_version": [
                m.events[0].object.secret.meta.version.index == m.version.index for m in messages
            ],
            "old": [e.HasField("old_object") for e in events],
        }


@probe(GROUP)
def old_object(cluster):
    with Watcher(cluster, entry("config"), include_old_object=True) as watcher:
        config = cluster.config(data=b"v")
        cluster.api.UpdateConfig(
            msg(
                "UpdateConfigRequest",
                config_id=config.id,
                config_version=config.meta.version,
                spec={"annotations": {"name": config.spec.annotations.name, "labels": {"a": "b"}}},
            ),
            timeout=5,
        )
        cluster.api.RemoveConfig(msg("RemoveConfigRequest", config_id=config.id), timeout=5)
        return [
            [
                *summarize(e),
                dict(e.old_object.config.spec.annotations.labels)
                if e.HasField("old_object")
                else None,
                dict(e.object.config.spec.annotations.labels),
            ]
            for e in watcher.events()
        ]


def add_filter_probe(name, *entries, service=True):
    """Register a probe that records which of a fixed series of changes match the entries."""

    @probe(GROUP, name)
    def run(cluster):
        tag = cluster.name("")

        def fill(value):
            return value.replace("TAG", tag) if isinstance(value, str) else value

        built = [
            {**e, "filters": [{k: fill(v) for k, v in f.items()} for f in e["filters"]]}
            for e in entries
        ]
        with Watcher(cluster, *built) as watcher:
            if watcher.end_status or watcher.first is None:
                return watcher.end_status
            a, b = (
                cluster.create(name="aa" + tag, replicas=0),
                cluster.create(name="bb" + tag, replicas=0),
            )
            cluster.update(a.id, lambda spec: spec.annotations.labels.update({"x": "y"}))
            secret = cluster.secret(name="ss" + tag)
            cluster.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=secret.id), timeout=5)
            cluster.remove(a.id, b.id)
            history = []
            for event in watcher.events():
                if summarize(event)[1] in ("service", "secret") and (
                    not history or history[-1] != summarize(event)
                ):
                    history.append(summarize(event))
            # The allocator updates services at unpredictable times, so ignore the order of updates.
            first = [e for e in history if e[0] != "update"]
            return {"events": first, "updates": sorted({e[2] for e in history if e[0] == "update"})}


add_filter_probe("no_entries")
add_filter_probe("kind_service", entry("service"))
add_filter_probe("action_none", entry("service", 0))
add_filter_probe("action_unknown_bit", entry("service", 8))
add_filter_probe("action_create_only", entry("service", CREATE))
add_filter_probe("action_create_and_remove", entry("service", CREATE | REMOVE))
add_filter_probe("action_update_only", entry("service", UPDATE))
add_filter_probe("two_kinds", entry("service", CREATE), entry("secret", REMOVE))
add_filter_probe("by_name", entry("service", ALL, {"name": "aaTAG"}))
add_filter_probe("by_name_other_case", entry("service", ALL, {"name": "AATAG"}))
add_filter_probe("by_name_prefix", entry("service", ALL, {"name_prefix": "bb"}))
add_filter_probe("two_filters", entry("service", ALL, {"name": "aaTAG"}, {"name_prefix": "bb"}))
add_filter_probe(
    "two_entries_are_or",
    entry("service", ALL, {"name": "aaTAG"}),
    entry("service", ALL, {"name": "bbTAG"}),
)
add_filter_probe("kind_unknown", entry("nosuch"))
add_filter_probe("kind_empty", entry(""))
add_filter_probe("kind_capital", entry("Service"))
add_filter_probe(
    "selector_of_another_kind", entry("service", ALL, {"slot": {"service_id": "x", "slot": 1}})
)
add_filter_probe("selector_role_on_service", entry("service", ALL, {"role": "WORKER"}))


@probe(GROUP)
def by_id_and_prefix(cluster):
    a, b = cluster.create(replicas=0), cluster.create(replicas=0)
    time.sleep(0.3)
    try:
        with (
            Watcher(cluster, entry("service", ALL, {"id": a.id})) as watcher,
            Watcher(cluster, entry("service", ALL, {"id_prefix": b.id[:15]})) as prefix_watcher,
        ):
            for service in (a, b):
                cluster.update(service.id, lambda spec: spec.annotations.labels.update({"x": "y"}))
            ids = {a.id: "a", b.id: "b"}
            return [
                sorted({ids[e.object.service.id] for e in x.events()})
                for x in (watcher, prefix_watcher)
            ]
    finally:
        cluster.remove(a.id, b.id)


@probe(GROUP)
def tasks_by_service_slot_node_and_state(cluster):
    with (
        agent_pool(cluster, 1) as (pool, (agent,)),
        cluster.temporary_service(pool=pool, replicas=0) as service,
    ):
        filters = {
            "service": {"service_id": service.id},
            "slot": {"slot": {"service_id": service.id, "slot": 2}},
            "node": {"node_id": agent.id},
            "desired": {"desired_state": "SHUTDOWN"},
        }
        with contextlib.ExitStack() as stack:
            watchers = {
                k: stack.enter_context(Watcher(cluster, entry("task", ALL, f)))
                for k, f in filters.items()
            }
            cluster.scale(service.id, 2)
            cluster.wait_running(service.id, 2)
            cluster.remove(service.id)
            wait(lambda: not cluster.tasks(service.id), 10)
            result = {}
            for name, watcher in watchers.items():
                tasks = [
                    (ACTIONS[e.action], e.object.task)
                    for e in watcher.events()
                    if e.object.task.service_id == service.id
                ]
                result[name] = {
                    "actions": sorted({a for a, _ in tasks}),
                    "slots": sorted({t.slot for _, t in tasks}),
                }
            return result


@probe(GROUP)
def task_life(cluster):
    """Record a task's states from creation to removal."""
    with agent_pool(cluster, 1) as (pool, (_agent,)), Watcher(cluster, entry("task")) as watcher:
        with cluster.temporary_service(pool=pool) as service:
            cluster.wait_running(service.id, 1)
        wait(lambda: not cluster.tasks(service.id), 10)
        states = wk.enum(PACKAGE + "TaskState")
        history = []
        for e in watcher.events():
            task = e.object.task
            if task.service_id == service.id:
                step = [
                    ACTIONS[e.action],
                    states.Name(task.status.state),
                    states.Name(task.desired_state),
                    task.status.message,
                ]
                if not history or history[-1] != step:
                    history.append(step)
        return history


@probe(GROUP)
def by_referenced_secret(cluster):
    secret = cluster.secret()
    refs = [
        {"secret_id": secret.id, "secret_name": secret.spec.annotations.name, "file": {"name": "f"}}
    ]
    with Watcher(cluster, entry("service", CREATE, {"referenced_secret_id": secret.id})) as watcher:
        with (
            cluster.temporary_service(
                replicas=0, container={"secrets": refs}, name=cluster.name("uses")
            ),
            cluster.temporary_service(replicas=0, name=cluster.name("not")),
        ):
            events = [summarize(e) for e in watcher.events()]
    cluster.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=secret.id), timeout=5)
    return events


@probe(GROUP)
def node_by_role(cluster):
    with (
        Watcher(cluster, entry("node", CREATE, {"role": "WORKER"})) as watcher,
        Watcher(cluster, entry("node", CREATE, {"role": "MANAGER"})) as manager_watcher,
    ):
        cluster.drop_node(cluster.enroll()[2])
        return [len(watcher.events()), len(manager_watcher.events())]


@probe(GROUP)
def node_join_events(cluster):
    """Record the events for a node that joins."""
    with Watcher(cluster, entry("node")) as watcher:
        node_id = cluster.enroll()[2]
        cluster.drop_node(node_id)
        states = wk.enum(PACKAGE + "IssuanceStatus.State")
        return [
            [ACTIONS[e.action], states.Name(e.object.node.certificate.status.state)]
            for e in watcher.events()
            if e.object.node.id == node_id and e.action != UPDATE
        ]


@probe(GROUP)
def cluster_events_are_not_redacted(cluster):
    """Record whether cluster events expose the CA key and join tokens."""
    with Watcher(cluster, entry("cluster")) as watcher:
        cluster.update_cluster(lambda spec: spec.annotations.labels.update({"w": "1"}))
        cluster.update_cluster(lambda spec: spec.annotations.labels.clear())
        obj = watcher.events()[0].object.cluster
        return {
            "ca_key": len(obj.root_ca.ca_key) > 0,
            "tokens": bool(obj.root_ca.join_tokens.worker),
            "bootstrap_keys": len(obj.network_bootstrap_keys),
        }


@probe(GROUP)
def resume(cluster):
    """Record the events that are replayed when resuming from a recent version."""
    with Watcher(cluster, entry("secret")) as watcher:
        secrets = [cluster.secret() for _ in range(3)]
        versions = [m.version for m in watcher.messages()]
    with Watcher(
        cluster, entry("secret"), resume_from=versions[0], include_old_object=True
    ) as watcher:
        replayed = watcher.messages()
    names = [[summarize(e)[:2] for e in m.events] for m in replayed]
    same = [m.version.index for m in replayed] == [v.index for v in versions[1:]]
    for secret in secrets:
        cluster.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=secret.id), timeout=5)
    return {"messages": names, "same_versions": same, "first": fields(watcher.first)}


def add_resume_probe(name, version):
    @probe(GROUP, "resume_" + name)
    def run(cluster):
        with Watcher(cluster, entry("secret"), resume_from={"index": version}) as watcher:
            watcher.next(1)
            return watcher.end_status or "watching"


add_resume_probe("zero", 0)
add_resume_probe("one", 1)
add_resume_probe("future", 10**9)
