"""control-services: what GetService, UpdateService, RemoveService and ListServices answer."""

import time

from tests.swarmkit.probes.responses import attempt, fields, msg, probe, secs, wait
from tests.swarmkit.probes.service_specs import G, generic, port

# get


@probe(G)
def get_refusals(c):
    return [
        attempt(c.api.GetService, msg("GetServiceRequest", service_id=i)) for i in ("", "nosuch")
    ]


@probe(G)
def get_by_name_is_not_found(c):
    with c.having() as s:
        return attempt(
            c.api.GetService, msg("GetServiceRequest", service_id=s.spec.annotations.name)
        )


@probe(G)
def get_insert_defaults(c):
    with c.having() as s:
        request = msg("GetServiceRequest", service_id=s.id, insert_defaults=True)
        return attempt(c.api.GetService, request, lambda r: fields(r.service.spec))


@probe(G)
def get_insert_defaults_keeps_set(c):
    task = {"restart": {"condition": "NONE"}}
    with c.having(
        task=task, update={"parallelism": 3}, container={"stop_grace_period": secs(1)}
    ) as s:
        request = msg("GetServiceRequest", service_id=s.id, insert_defaults=True)
        return attempt(c.api.GetService, request, lambda r: fields(r.service.spec))


@probe(G)
def get_insert_defaults_for_job(c):
    with c.having(mode={"replicated_job": {}}) as s:
        request = msg("GetServiceRequest", service_id=s.id, insert_defaults=True)
        return attempt(c.api.GetService, request, lambda r: fields(r.service.spec))


@probe(G)
def get_endpoint_after_create(c):
    """What the allocator fills in: the endpoint spec, and ports."""
    with c.having(endpoint={"ports": [port(8095)]}) as s:
        one = wait(lambda: (x := c.service(s.id)).HasField("endpoint") and x, 5)
        return fields(one.endpoint)


@probe(G)
def get_endpoint_without_ports(c):
    with c.having() as s:
        time.sleep(0.5)
        return fields(c.service(s.id).endpoint) if c.service(s.id).HasField("endpoint") else None


# update


def request_for(s, spec=None, version=None, **more):
    return msg(
        "UpdateServiceRequest",
        service_id=s.id,
        service_version=version or s.meta.version,
        spec=spec or s.spec,
        **more,
    )


@probe(G)
def update_refusals(c):
    with c.having() as s:
        return {
            "no_id": attempt(
                c.api.UpdateService,
                msg("UpdateServiceRequest", spec=s.spec, service_version={"index": 1}),
            ),
            "no_version": attempt(
                c.api.UpdateService, msg("UpdateServiceRequest", service_id=s.id, spec=s.spec)
            ),
            "no_spec": attempt(
                c.api.UpdateService,
                msg("UpdateServiceRequest", service_id=s.id, service_version={"index": 1}),
            ),
            "unknown": attempt(
                c.api.UpdateService,
                msg(
                    "UpdateServiceRequest",
                    service_id="no",
                    spec=s.spec,
                    service_version={"index": 1},
                ),
            ),
            "old_version": attempt(c.api.UpdateService, request_for(s, version={"index": 1})),
            "future_version": attempt(
                c.api.UpdateService, request_for(s, version={"index": 10**9})
            ),
            "zero_version": attempt(c.api.UpdateService, request_for(s, version={"index": 0})),
        }


def updated(c, s, change, **more):
    def one():
        now = c.service(s.id)
        change(now.spec)
        return attempt(c.api.UpdateService, request_for(now, **more), lambda r: fields(r.service))

    result = one()
    return one() if "out of sequence" in result.get("details", "") else result


def mutation(name, change, kind=None):
    @probe(G, "update_" + name)
    def run(c):
        with c.having(replicas=0, **(kind or {})) as s:
            result = updated(c, s, change)
            result.pop("reply", None)
            return result


def to_global(spec):
    getattr(spec, "global").SetInParent()


def set_mode(name):
    return lambda spec: getattr(spec, name).SetInParent()


mutation("rename", lambda spec: setattr(spec.annotations, "name", "other"))
mutation("mode_to_global", to_global)
mutation("mode_to_replicated_job", set_mode("replicated_job"))
mutation(
    "mode_of_job_to_service",
    lambda spec: setattr(spec.replicated, "replicas", 1),
    {"mode": {"replicated_job": {}}},
)
mutation("bad_image", lambda spec: setattr(spec.task.container, "image", ""))
mutation("bad_ratio", lambda spec: setattr(spec.update, "max_failure_ratio", 2))
mutation(
    "missing_secret",
    lambda spec: spec.task.container.secrets.add(
        secret_id="x", secret_name="y", file={"name": "f"}
    ),
)
mutation("same_spec", lambda spec: None)
mutation("old_networks_field", lambda spec: spec.networks.add(target="net"))
mutation("task_networks", lambda spec: spec.task.networks.add(target="net"))
mutation(
    "runtime_to_generic",
    lambda spec: spec.task.generic.CopyFrom(msg("TaskSpec", **generic()).generic),
)
mutation(
    "job_add_update_config",
    lambda spec: setattr(spec.update, "parallelism", 1),
    {"mode": {"replicated_job": {}}},
)
mutation("labels", lambda spec: spec.annotations.labels.update({"a": "b"}))
mutation(
    "duplicate_ports",
    lambda spec: spec.endpoint.ports.extend(
        [msg("PortConfig", **port(9)), msg("PortConfig", **port(9))]
    ),
)


@probe(G)
def update_rename_and_mode_which_first(c):
    def both(spec):
        spec.annotations.name = "other"
        to_global(spec)

    with c.having(replicas=0) as s:
        return updated(c, s, both)


@probe(G)
def update_returns(c):
    """Previous spec, spec versions and status after one update."""
    with c.having(replicas=0) as s:
        result = updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:2"))
        now = c.service(s.id)
        return {
            "result": result,
            "spec_version_is_version_before": now.spec_version.index > 0
            and now.spec_version.index < now.meta.version.index,
            "previous_spec_version": now.previous_spec_version.index,
            "has_previous_version": now.HasField("previous_spec_version"),
        }


@probe(G)
def update_twice_keeps_last_previous(c):
    with c.having(replicas=0) as s:
        for image in ("img:2", "img:3"):
            updated(c, s, lambda spec, image=image: setattr(spec.task.container, "image", image))
        now = c.service(s.id)
        return [now.spec.task.container.image, now.previous_spec.task.container.image]


@probe(G)
def update_reply_version(c):
    """Whether the reply of an update carries the new version, and can be updated again at once."""
    with c.having(replicas=0) as s:
        time.sleep(0.3)
        now = c.service(s.id)
        now.spec.annotations.labels["a"] = "1"
        first = c.api.UpdateService(request_for(now), timeout=5).service
        stale = attempt(c.api.UpdateService, request_for(now))
        return {"rises": first.meta.version.index > now.meta.version.index, "stale_again": stale}


@probe(G)
def rollback_without_previous(c):
    with c.having(replicas=0) as s:
        now = c.service(s.id)
        return attempt(c.api.UpdateService, request_for(now, rollback="PREVIOUS"))


@probe(G)
def rollback_swaps_specs(c):
    with c.having(replicas=0) as s:
        updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:2"))
        result = updated(
            c, s, lambda spec: setattr(spec.task.container, "image", "img:9"), rollback="PREVIOUS"
        )
        now = c.service(s.id)
        return {
            "result": result,
            "images": [now.spec.task.container.image, now.previous_spec.task.container.image],
        }


@probe(G)
def rollback_twice(c):
    with c.having(replicas=0) as s:
        updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:2"))
        seen = []
        for _ in range(2):
            updated(c, s, lambda spec: None, rollback="PREVIOUS")
            now = c.service(s.id)
            seen.append([now.spec.task.container.image, now.previous_spec.task.container.image])
        return seen


@probe(G)
def rollback_needs_valid_spec(c):
    """Even a rollback's ignored spec is checked."""
    with c.having(replicas=0) as s:
        updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:2"))
        now = c.service(s.id)
        now.spec.task.container.image = ""
        return attempt(c.api.UpdateService, request_for(now, rollback="PREVIOUS"))


@probe(G)
def update_clears_status(c):
    """A new update after a rollback leaves no update status behind at once."""
    with c.having(replicas=0) as s:
        updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:2"))
        updated(c, s, lambda spec: None, rollback="PREVIOUS")
        result = updated(c, s, lambda spec: setattr(spec.task.container, "image", "img:3"))
        return "update_status" in result["reply"]


@probe(G)
def update_job_counts_iterations(c):
    with c.having(mode={"replicated_job": {"max_concurrent": 0, "total_completions": 0}}) as s:
        seen = [c.service(s.id).job_status.job_iteration.index]
        for n in range(2):
            updated(c, s, lambda spec, n=n: setattr(spec.task, "force_update", n + 1))
            seen.append(c.service(s.id).job_status.job_iteration.index)
        return seen


# remove


@probe(G)
def remove_refusals(c):
    with c.having() as s:
        pass
    return [
        attempt(c.api.RemoveService, msg("RemoveServiceRequest", service_id=i))
        for i in ("", "nosuch", s.id)
    ]


# list


def listed(c, known, **filters):
    request = msg("ListServicesRequest", filters=filters)
    found = [s.spec.annotations.name for s in c.api.ListServices(request, timeout=10).services]
    return sorted(known.get(n, "(other)") for n in found)


@probe(G)
def list_filters(c):
    tag = c.name("")
    a, b, g = "alpha" + tag, "beta" + tag, "gen" + tag
    one = c.create(name=a, labels={"tier": "web", "k": "1"})
    two = c.create(name=b, labels={"tier": "db"})
    three = c.create(name=g, task=generic())
    names = {a: "a", b: "b", g: "g"}
    try:
        return {
            "names": listed(c, names, names=[a, b]),
            "names_unknown": listed(c, names, names=["no" + tag]),
            "names_other_case": listed(c, names, names=[a.upper()]),
            "name_prefixes": listed(c, names, name_prefixes=[a[:8], "gen-"]),
            "name_prefix_other_case": listed(c, names, name_prefixes=[a.upper()]),
            "id_prefixes": listed(c, names, id_prefixes=[one.id[:20], two.id]),
            "id_prefix_unknown": listed(c, names, id_prefixes=["zzzzzzzzzzzz"]),
            "label": listed(c, names, labels={"tier": "web"}),
            "label_key_only": listed(c, names, labels={"tier": ""}, names=[a, b, g]),
            "labels_and": listed(c, names, labels={"tier": "web", "k": "2"}),
            "names_and_label": listed(c, names, names=[a, b], labels={"tier": "db"}),
            "names_and_id": listed(c, names, names=[a], id_prefixes=[two.id]),
            "runtime_container": listed(c, names, runtimes=["container"], names=[a, b, g]),
            "runtime_generic_kind": listed(c, names, runtimes=["mykind"], names=[a, b, g]),
            "runtime_unknown": listed(c, names, runtimes=["nope"]),
        }
    finally:
        c.remove(one.id, two.id, three.id)


@probe(G)
def list_statuses(c):
    with (
        c.having(replicas=3) as s,
        c.having(mode={"global": {}}, pool="nowhere") as g,
        c.having(mode={"replicated_job": {"max_concurrent": 2, "total_completions": 5}}) as j,
    ):
        wait(lambda: len(c.tasks(s.id)) == 3 and len(c.tasks(j.id)) == 2, 5)
        request = msg("ListServiceStatusesRequest", services=[s.id, g.id, j.id, "nosuch"])
        return attempt(
            c.api.ListServiceStatuses, request, lambda r: [fields(x) for x in r.statuses]
        )


@probe(G)
def list_statuses_empty(c):
    return attempt(
        c.api.ListServiceStatuses, msg("ListServiceStatusesRequest"), lambda r: len(r.statuses)
    )


@probe(G)
def pending_task_shape(c):
    """A task of a service that no node can take: its fields, names and status."""
    with c.having(pool="nowhere", labels={"l": "1"}) as s:
        task = wait(lambda: [t for t in c.tasks(s.id) if t.status.err], 8)[0]
        one = fields(task)
        one["same_spec_version"] = task.spec_version.index == s.spec_version.index
        one["has_spec_version"] = task.HasField("spec_version")
        one["name_is_service"] = one["service_annotations"].pop("name") == s.spec.annotations.name
        one.pop("spec")
        one["status"].pop("err")
        return one
