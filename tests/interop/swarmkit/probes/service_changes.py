"""Probes for GetService, UpdateService, RemoveService and ListServices."""

import time

from tests.interop.swarmkit.probes.responses import attempt, fields, msg, probe, secs, wait
from tests.interop.swarmkit.probes.service_specs import GROUP, generic, port

# get


@probe(GROUP)
def get_refusals(cluster):
    return [
        attempt(cluster.api.GetService, msg("GetServiceRequest", service_id=i))
        for i in ("", "nosuch")
    ]


@probe(GROUP)
def get_by_name_is_not_found(cluster):
    with cluster.temporary_service() as service:
        return attempt(
            cluster.api.GetService,
            msg("GetServiceRequest", service_id=service.spec.annotations.name),
        )


@probe(GROUP)
def get_insert_defaults(cluster):
    with cluster.temporary_service() as service:
        request = msg("GetServiceRequest", service_id=service.id, insert_defaults=True)
        return attempt(cluster.api.GetService, request, lambda r: fields(r.service.spec))


@probe(GROUP)
def get_insert_defaults_keeps_set(cluster):
    task = {"restart": {"condition": "NONE"}}
    with cluster.temporary_service(
        task=task, update={"parallelism": 3}, container={"stop_grace_period": secs(1)}
    ) as service:
        request = msg("GetServiceRequest", service_id=service.id, insert_defaults=True)
        return attempt(cluster.api.GetService, request, lambda r: fields(r.service.spec))


@probe(GROUP)
def get_insert_defaults_for_job(cluster):
    with cluster.temporary_service(mode={"replicated_job": {}}) as service:
        request = msg("GetServiceRequest", service_id=service.id, insert_defaults=True)
        return attempt(cluster.api.GetService, request, lambda r: fields(r.service.spec))


@probe(GROUP)
def get_endpoint_after_create(cluster):
    """Record the endpoint spec and ports that the allocator sets."""
    with cluster.temporary_service(endpoint={"ports": [port(8095)]}) as service:
        allocated = wait(lambda: (x := cluster.service(service.id)).HasField("endpoint") and x, 5)
        return fields(allocated.endpoint)


@probe(GROUP)
def get_endpoint_without_ports(cluster):
    with cluster.temporary_service() as service:
        time.sleep(0.5)
        return (
            fields(cluster.service(service.id).endpoint)
            if cluster.service(service.id).HasField("endpoint")
            else None
        )


# update


def make_update_request(service, spec=None, version=None, **extra):
    return msg(
        "UpdateServiceRequest",
        service_id=service.id,
        service_version=version or service.meta.version,
        spec=spec or service.spec,
        **extra,
    )


@probe(GROUP)
def update_refusals(cluster):
    with cluster.temporary_service() as service:
        return {
            "no_id": attempt(
                cluster.api.UpdateService,
                msg("UpdateServiceRequest", spec=service.spec, service_version={"index": 1}),
            ),
            "no_version": attempt(
                cluster.api.UpdateService,
                msg("UpdateServiceRequest", service_id=service.id, spec=service.spec),
            ),
            "no_spec": attempt(
                cluster.api.UpdateService,
                msg("UpdateServiceRequest", service_id=service.id, service_version={"index": 1}),
            ),
            "unknown": attempt(
                cluster.api.UpdateService,
                msg(
                    "UpdateServiceRequest",
                    service_id="no",
                    spec=service.spec,
                    service_version={"index": 1},
                ),
            ),
            "old_version": attempt(
                cluster.api.UpdateService, make_update_request(service, version={"index": 1})
            ),
            "future_version": attempt(
                cluster.api.UpdateService, make_update_request(service, version={"index": 10**9})
            ),
            "zero_version": attempt(
                cluster.api.UpdateService, make_update_request(service, version={"index": 0})
            ),
        }


def try_update(cluster, service, change, **extra):
    def send():
        current = cluster.service(service.id)
        change(current.spec)
        return attempt(
            cluster.api.UpdateService,
            make_update_request(current, **extra),
            lambda r: fields(r.service),
        )

    result = send()
    return send() if "out of sequence" in result.get("details", "") else result


def add_update_probe(name, change, options=None):
    @probe(GROUP, "update_" + name)
    def run(cluster):
        with cluster.temporary_service(replicas=0, **(options or {})) as service:
            result = try_update(cluster, service, change)
            result.pop("reply", None)
            return result


def to_global(spec):
    getattr(spec, "global").SetInParent()


def set_mode(name):
    return lambda spec: getattr(spec, name).SetInParent()


add_update_probe("rename", lambda spec: setattr(spec.annotations, "name", "other"))
add_update_probe("mode_to_global", to_global)
add_update_probe("mode_to_replicated_job", set_mode("replicated_job"))
add_update_probe(
    "mode_of_job_to_service",
    lambda spec: setattr(spec.replicated, "replicas", 1),
    {"mode": {"replicated_job": {}}},
)
add_update_probe("bad_image", lambda spec: setattr(spec.task.container, "image", ""))
add_update_probe("bad_ratio", lambda spec: setattr(spec.update, "max_failure_ratio", 2))
add_update_probe(
    "missing_secret",
    lambda spec: spec.task.container.secrets.add(
        secret_id="x", secret_name="y", file={"name": "f"}
    ),
)
add_update_probe("same_spec", lambda spec: None)
add_update_probe("old_networks_field", lambda spec: spec.networks.add(target="net"))
add_update_probe("task_networks", lambda spec: spec.task.networks.add(target="net"))
add_update_probe(
    "runtime_to_generic",
    lambda spec: spec.task.generic.CopyFrom(msg("TaskSpec", **generic()).generic),
)
add_update_probe(
    "job_add_update_config",
    lambda spec: setattr(spec.update, "parallelism", 1),
    {"mode": {"replicated_job": {}}},
)
add_update_probe("labels", lambda spec: spec.annotations.labels.update({"a": "b"}))
add_update_probe(
    "duplicate_ports",
    lambda spec: spec.endpoint.ports.extend(
        [msg("PortConfig", **port(9)), msg("PortConfig", **port(9))]
    ),
)


@probe(GROUP)
def update_rename_and_mode_which_first(cluster):
    def both(spec):
        spec.annotations.name = "other"
        to_global(spec)

    with cluster.temporary_service(replicas=0) as service:
        return try_update(cluster, service, both)


@probe(GROUP)
def update_returns(cluster):
    """Record the previous spec, spec versions and status after an update."""
    with cluster.temporary_service(replicas=0) as service:
        result = try_update(
            cluster, service, lambda spec: setattr(spec.task.container, "image", "img:2")
        )
        current = cluster.service(service.id)
        return {
            "result": result,
            "spec_version_is_version_before": current.spec_version.index > 0
            and current.spec_version.index < current.meta.version.index,
            "previous_spec_version": current.previous_spec_version.index,
            "has_previous_version": current.HasField("previous_spec_version"),
        }


@probe(GROUP)
def update_twice_keeps_last_previous(cluster):
    with cluster.temporary_service(replicas=0) as service:
        for image in ("img:2", "img:3"):
            try_update(
                cluster,
                service,
                lambda spec, image=image: setattr(spec.task.container, "image", image),
            )
        current = cluster.service(service.id)
        return [current.spec.task.container.image, current.previous_spec.task.container.image]


@probe(GROUP)
def update_reply_version(cluster):
    """Record whether the response has a newer version and the old one is rejected."""
    with cluster.temporary_service(replicas=0) as service:
        time.sleep(0.3)
        current = cluster.service(service.id)
        current.spec.annotations.labels["a"] = "1"
        first = cluster.api.UpdateService(make_update_request(current), timeout=5).service
        stale = attempt(cluster.api.UpdateService, make_update_request(current))
        return {
            "rises": first.meta.version.index > current.meta.version.index,
            "stale_again": stale,
        }


@probe(GROUP)
def rollback_without_previous(cluster):
    with cluster.temporary_service(replicas=0) as service:
        current = cluster.service(service.id)
        return attempt(cluster.api.UpdateService, make_update_request(current, rollback="PREVIOUS"))


@probe(GROUP)
def rollback_swaps_specs(cluster):
    with cluster.temporary_service(replicas=0) as service:
        try_update(cluster, service, lambda spec: setattr(spec.task.container, "image", "img:2"))
        result = try_update(
            cluster,
            service,
            lambda spec: setattr(spec.task.container, "image", "img:9"),
            rollback="PREVIOUS",
        )
        current = cluster.service(service.id)
        return {
            "result": result,
            "images": [
                current.spec.task.container.image,
                current.previous_spec.task.container.image,
            ],
        }


@probe(GROUP)
def rollback_twice(cluster):
    with cluster.temporary_service(replicas=0) as service:
        try_update(cluster, service, lambda spec: setattr(spec.task.container, "image", "img:2"))
        history = []
        for _ in range(2):
            try_update(cluster, service, lambda spec: None, rollback="PREVIOUS")
            current = cluster.service(service.id)
            history.append(
                [current.spec.task.container.image, current.previous_spec.task.container.image]
            )
        return history


@probe(GROUP)
def rollback_needs_valid_spec(cluster):
    """Record whether a rollback validates the spec that it ignores."""
    with cluster.temporary_service(replicas=0) as service:
        try_update(cluster, service, lambda spec: setattr(spec.task.container, "image", "img:2"))
        current = cluster.service(service.id)
        current.spec.task.container.image = ""
        return attempt(cluster.api.UpdateService, make_update_request(current, rollback="PREVIOUS"))


@probe(GROUP)
def update_clears_status(cluster):
    """Record whether an update after a rollback immediately clears the update status."""
    with cluster.temporary_service(replicas=0) as service:
        try_update(cluster, service, lambda spec: setattr(spec.task.container, "image", "img:2"))
        try_update(cluster, service, lambda spec: None, rollback="PREVIOUS")
        result = try_update(
            cluster, service, lambda spec: setattr(spec.task.container, "image", "img:3")
        )
        return "update_status" in result["reply"]


@probe(GROUP)
def update_job_counts_iterations(cluster):
    with cluster.temporary_service(
        mode={"replicated_job": {"max_concurrent": 0, "total_completions": 0}}
    ) as service:
        history = [cluster.service(service.id).job_status.job_iteration.index]
        for n in range(2):
            try_update(
                cluster, service, lambda spec, n=n: setattr(spec.task, "force_update", n + 1)
            )
            history.append(cluster.service(service.id).job_status.job_iteration.index)
        return history


# remove


@probe(GROUP)
def remove_refusals(cluster):
    with cluster.temporary_service() as service:
        pass
    return [
        attempt(cluster.api.RemoveService, msg("RemoveServiceRequest", service_id=i))
        for i in ("", "nosuch", service.id)
    ]


# list


def list_services(cluster, known, **filters):
    request = msg("ListServicesRequest", filters=filters)
    names = [
        service.spec.annotations.name
        for service in cluster.api.ListServices(request, timeout=10).services
    ]
    return sorted(known.get(n, "(other)") for n in names)


@probe(GROUP)
def list_filters(cluster):
    tag = cluster.name("")
    a, b, g = "alpha" + tag, "beta" + tag, "gen" + tag
    first = cluster.create(name=a, labels={"tier": "web", "k": "1"})
    second = cluster.create(name=b, labels={"tier": "db"})
    third = cluster.create(name=g, task=generic())
    names = {a: "a", b: "b", g: "g"}
    try:
        return {
            "names": list_services(cluster, names, names=[a, b]),
            "names_unknown": list_services(cluster, names, names=["no" + tag]),
            "names_other_case": list_services(cluster, names, names=[a.upper()]),
            "name_prefixes": list_services(cluster, names, name_prefixes=[a[:8], "gen-"]),
            "name_prefix_other_case": list_services(cluster, names, name_prefixes=[a.upper()]),
            "id_prefixes": list_services(cluster, names, id_prefixes=[first.id[:20], second.id]),
            "id_prefix_unknown": list_services(cluster, names, id_prefixes=["zzzzzzzzzzzz"]),
            "label": list_services(cluster, names, labels={"tier": "web"}),
            "label_key_only": list_services(cluster, names, labels={"tier": ""}, names=[a, b, g]),
            "labels_and": list_services(cluster, names, labels={"tier": "web", "k": "2"}),
            "names_and_label": list_services(cluster, names, names=[a, b], labels={"tier": "db"}),
            "names_and_id": list_services(cluster, names, names=[a], id_prefixes=[second.id]),
            "runtime_container": list_services(
                cluster, names, runtimes=["container"], names=[a, b, g]
            ),
            "runtime_generic_kind": list_services(
                cluster, names, runtimes=["mykind"], names=[a, b, g]
            ),
            "runtime_unknown": list_services(cluster, names, runtimes=["nope"]),
        }
    finally:
        cluster.remove(first.id, second.id, third.id)


@probe(GROUP)
def list_statuses(cluster):
    with (
        cluster.temporary_service(replicas=3) as service,
        cluster.temporary_service(mode={"global": {}}, pool="nowhere") as global_service,
        cluster.temporary_service(
            mode={"replicated_job": {"max_concurrent": 2, "total_completions": 5}}
        ) as job,
    ):
        wait(lambda: len(cluster.tasks(service.id)) == 3 and len(cluster.tasks(job.id)) == 2, 5)
        request = msg(
            "ListServiceStatusesRequest", services=[service.id, global_service.id, job.id, "nosuch"]
        )
        return attempt(
            cluster.api.ListServiceStatuses, request, lambda r: [fields(x) for x in r.statuses]
        )


@probe(GROUP)
def list_statuses_empty(cluster):
    return attempt(
        cluster.api.ListServiceStatuses,
        msg("ListServiceStatusesRequest"),
        lambda r: len(r.statuses),
    )


@probe(GROUP)
def pending_task_shape(cluster):
    """Record the fields, names and status of a task that cannot be scheduled."""
    with cluster.temporary_service(pool="nowhere", labels={"l": "1"}) as service:
        task = wait(lambda: [t for t in cluster.tasks(service.id) if t.status.err], 8)[0]
        result = fields(task)
        result["same_spec_version"] = task.spec_version.index == service.spec_version.index
        result["has_spec_version"] = task.HasField("spec_version")
        result["name_is_service"] = (
            result["service_annotations"].pop("name") == service.spec.annotations.name
        )
        result.pop("spec")
        result["status"].pop("err")
        return result
