"""Probes for the specs that CreateService accepts and the service that it returns."""

from tests.interop.swarmkit import wirekit as wk
from tests.interop.swarmkit.probes.responses import attempt, fields, msg, probe, secs

GROUP = "control-services"
BAD_DURATION = {"seconds": 1, "nanos": -1}
HUGE_DURATION = {"seconds": 315576000001}


def create(cluster, spec, summarize=None):
    """Try to create a service, remove it again and return the result."""
    created_ids = []

    def on_reply(reply):
        created_ids.append(reply.service.id)
        return summarize(reply.service) if summarize else None

    result = attempt(cluster.api.CreateService, msg("CreateServiceRequest", spec=spec), on_reply)
    cluster.remove(*created_ids)
    if result.get("reply", "") is None:
        del result["reply"]
    return result


def ref(kind, name="n", target="f", id_="nosuchid", **extra):
    return {f"{kind}_id": id_, f"{kind}_name": name, "file": {"name": target}, **extra}


def port(published=0, mode="HOST", protocol="TCP", target=80):
    return {
        "published_port": published,
        "publish_mode": mode,
        "protocol": protocol,
        "target_port": target,
    }


def generic(kind="mykind", url="type.x/y", value=b"v", payload=True):
    runtime = {"kind": kind}
    if payload:
        runtime["payload"] = wk.msg("google.protobuf.Any")(type_url=url, value=value)
    return {"generic": runtime}


def constraint(*texts):
    return {"task": {"placement": {"constraints": list(texts)}}}


def resources(kind="limits", **values):
    return {"task": {"resources": {kind: values}}}


def health(**values):
    return {"container": {"healthcheck": {"test": ["CMD", "true"], **values}}}


# Probe name -> arguments for Cluster.spec(). Each case changes one aspect of a minimal spec.
EDGE_CASES = {
    "plain": {},
    "name_empty": {"name": ""},
    "name_63": {"name": "a" * 63},
    "name_64": {"name": "a" * 64},
    "name_underscore": {"name": "a_b-c9"},
    "name_dot": {"name": "a.b"},
    "name_leading_dash": {"name": "-a"},
    "name_trailing_dash": {"name": "a-"},
    "name_upper": {"name": "ABC"},
    "name_space": {"name": "a b"},
    "name_slash": {"name": "a/b"},
    "name_unicode": {"name": "é"},
    "image_empty": {"image": ""},
    "image_upper_repository": {"image": "UPPER/case"},
    "image_bad": {"image": "image:bad:tag:"},
    "image_digest": {"image": "img@sha256:" + "a" * 64},
    "image_short_digest": {"image": "img@sha256:abc"},
    "image_registry_port": {"image": "localhost:5000/a/b:1"},
    "cpu_below": resources(nano_cpus=999_999),
    "cpu_minimum": resources(nano_cpus=1_000_000),
    "cpu_negative": resources(nano_cpus=-1),
    "cpu_reservation_below": resources("reservations", nano_cpus=1000),
    "memory_below": resources(memory_bytes=(4 << 20) - 1),
    "memory_minimum": resources(memory_bytes=4 << 20),
    "memory_reservation_below": resources("reservations", memory_bytes=1),
    "limit_below_reservation": {
        "task": {
            "resources": {
                "limits": {"memory_bytes": 4 << 20},
                "reservations": {"memory_bytes": 8 << 20},
            }
        }
    },
    "generic_resource_named": resources(
        "reservations", generic=[{"named_resource_spec": {"kind": "gpu", "value": "a"}}]
    ),
    "generic_resource_negative": resources(
        "reservations", generic=[{"discrete_resource_spec": {"kind": "gpu", "value": -1}}]
    ),
    "restart_delay_negative": {"task": {"restart": {"delay": secs(-1)}}},
    "restart_delay_malformed": {"task": {"restart": {"delay": BAD_DURATION}}},
    "restart_delay_out_of_range": {"task": {"restart": {"delay": HUGE_DURATION}}},
    "restart_window_negative": {"task": {"restart": {"window": secs(-1)}}},
    "restart_window_malformed": {"task": {"restart": {"window": BAD_DURATION}}},
    "restart_zero_delay": {"task": {"restart": {"delay": secs(0), "condition": "ANY"}}},
    "update_delay_negative": {"update": {"delay": secs(-1)}},
    "update_monitor_negative": {"update": {"monitor": secs(-1)}},
    "update_monitor_malformed": {"update": {"monitor": BAD_DURATION}},
    "update_ratio_negative": {"update": {"max_failure_ratio": -0.1}},
    "update_ratio_above_one": {"update": {"max_failure_ratio": 1.01}},
    "update_ratio_one": {"update": {"max_failure_ratio": 1}},
    "rollback_delay_negative": {"rollback": {"delay": secs(-1)}},
    "rollback_ratio_above_one": {"rollback": {"max_failure_ratio": 2}},
    "constraint_no_operator": constraint("node.id"),
    "constraint_single_equals": constraint("node.id=x"),
    "constraint_empty_value": constraint("node.id=="),
    "constraint_bad_key": constraint("1node==x"),
    "constraint_short_key": constraint("a==b"),
    "constraint_bad_value": constraint("node.id==x>y"),
    "constraint_unknown_key": constraint("node.colour==red"),
    "constraint_spaces": constraint("  node.id  !=  x  "),
    "constraint_both_operators": constraint("node.id==x!=y"),
    "constraint_second_bad": constraint("node.id==x", "oops"),
    "constraint_empty": constraint(""),
    "preference_empty": {
        "task": {"placement": {"preferences": [{"spread": {"spread_descriptor": ""}}]}}
    },
    "preference_unset": {"task": {"placement": {"preferences": [{}]}}},
    "max_replicas_zero": {"task": {"placement": {"max_replicas": 0}}},
    "platform_unknown": {"task": {"placement": {"platforms": [{"os": "plan9"}]}}},
    "ports_duplicate": {"endpoint": {"ports": [port(8080), port(8080)]}},
    "ports_same_number_two_protocols": {
        "endpoint": {"ports": [port(8080), port(8080, protocol="UDP")]}
    },
    "ports_duplicate_host_and_ingress": {
        "endpoint": {"ports": [port(8081), port(8081, "INGRESS")]}
    },
    "ports_same_target_unpublished": {"endpoint": {"ports": [port(), port()]}},
    "port_host": {"endpoint": {"ports": [port(8082)]}},
    "port_ingress_without_network": {"endpoint": {"ports": [port(8083, "INGRESS")]}},
    "port_ingress_dnsrr": {"endpoint": {"mode": "DNSRR", "ports": [port(8084, "INGRESS")]}},
    "port_host_dnsrr": {"endpoint": {"mode": "DNSRR", "ports": [port(8085)]}},
    "port_out_of_range": {"endpoint": {"ports": [port(70000)]}},
    "mounts_duplicate": {
        "container": {"mounts": [{"target": "/a", "source": "x"}, {"target": "/a", "source": "y"}]}
    },
    "mount_relative_target": {"container": {"mounts": [{"target": "a", "source": "/x"}]}},
    "mount_empty_target": {"container": {"mounts": [{"type": "TMPFS"}]}},
    "secret_without_id": {"container": {"secrets": [ref("secret", id_="")]}},
    "secret_without_name": {"container": {"secrets": [ref("secret", name="")]}},
    "secret_without_target": {"container": {"secrets": [{"secret_id": "i", "secret_name": "n"}]}},
    "secret_empty_file": {"container": {"secrets": [ref("secret", target="")]}},
    "secret_missing": {"container": {"secrets": [ref("secret", name="gone")]}},
    "secrets_missing_two": {
        "container": {
            "secrets": [
                ref("secret", name="gone", target="a"),
                ref("secret", name="lost", target="b"),
            ]
        }
    },
    "secrets_same_target": {
        "container": {"secrets": [ref("secret", name="a"), ref("secret", name="b")]}
    },
    "config_without_id": {"container": {"configs": [ref("config", id_="")]}},
    "config_without_target": {"container": {"configs": [{"config_id": "i", "config_name": "n"}]}},
    "config_empty_file": {"container": {"configs": [ref("config", target="")]}},
    "config_missing": {"container": {"configs": [ref("config", name="gone")]}},
    "configs_same_target": {
        "container": {"configs": [ref("config", name="a"), ref("config", name="b")]}
    },
    "config_and_secret_same_target": {
        "container": {"configs": [ref("config")], "secrets": [ref("secret")]}
    },
    "credential_spec_unlisted_config": {
        "container": {"privileges": {"credential_spec": {"config": "cfg"}}}
    },
    "health_interval_below": health(interval=secs(1e-6)),
    "health_interval_zero": health(interval=secs(0)),
    "health_interval_negative": health(interval=secs(-1)),
    "health_timeout_below": health(timeout=secs(0.0009)),
    "health_start_period_below": health(start_period=secs(0.0001)),
    "health_start_interval_below": health(start_interval=secs(0.0001)),
    "health_retries_negative": health(retries=-1),
    "template_env": {"container": {"env": ["A={{.Service.Name}}-{{.Task.Slot}}"]}},
    "template_env_bad": {"container": {"env": ["A={{.Oops}}"]}},
    "template_env_unclosed": {"container": {"env": ["A={{.Service.Name"]}},
    "template_hostname_bad": {"container": {"hostname": "{{.Nope}}"}},
    "template_image": {"image": "{{.Service.Name}}"},
    "template_mount_source": {
        "container": {"mounts": [{"target": "/a", "source": "{{.Node.ID}}"}]}
    },
    "template_mount_bad": {"container": {"mounts": [{"target": "/a", "source": "{{.Nope}}"}]}},
    "stop_grace_negative": {"container": {"stop_grace_period": secs(-1)}},
    "sysctl_and_capability": {
        "container": {"sysctls": {"net.x": "1"}, "capability_add": ["NET_ADMIN"]}
    },
    "runtime_missing": {"image": "", "task": "none"},
    "runtime_attachment": {"task": {"attachment": {"container_id": "x"}}},
    "generic": {"task": generic()},
    "generic_short_kind": {"task": generic("ab")},
    "generic_container": {"task": generic("Container")},
    "generic_attachment": {"task": generic("ATTACHMENT")},
    "generic_no_payload": {"task": generic(payload=False)},
    "generic_no_type": {"task": generic(url="")},
    "generic_no_value": {"task": generic(value=b"")},
    "mode_missing": {"mode": "none"},
    "mode_global": {"mode": {"global": {}}},
    "replicas_negative": {"replicas": 2**64 - 1},
    "replicas_zero": {"replicas": 0},
    "job_replicated": {"mode": {"replicated_job": {"max_concurrent": 1, "total_completions": 1}}},
    "job_replicated_zero": {"mode": {"replicated_job": {}}},
    "job_negative_concurrent": {"mode": {"replicated_job": {"max_concurrent": 2**63}}},
    "job_negative_completions": {"mode": {"replicated_job": {"total_completions": 2**63}}},
    "job_global": {"mode": {"global_job": {}}},
    "job_with_update": {"mode": {"global_job": {}}, "update": {"parallelism": 1}},
    "job_with_bad_update": {"mode": {"replicated_job": {}}, "update": {"max_failure_ratio": 9}},
    "job_with_rollback": {"mode": {"replicated_job": {}}, "rollback": {"parallelism": 1}},
    "network_unknown": {"task": {"networks": [{"target": "nosuchnet"}]}},
    "network_unknown_old_field": {"networks": [{"target": "nosuchnet"}]},
    "log_driver_unknown": {"task": {"log_driver": {"name": "nosuchdriver"}}},
    "isolation_and_pids": {"container": {"isolation": "ISOLATION_PROCESS", "pidsLimit": -5}},
}


def build_spec(cluster, options):
    options = dict(options)
    no_runtime = options.get("task") == "none"
    if no_runtime:
        del options["task"]
    if options.get("mode") == "none":
        del options["mode"]
        spec = cluster.spec(**options)
        spec.ClearField("replicated")
        return spec
    spec = cluster.spec(**options)
    if no_runtime:
        spec.task.ClearField("container")
    return spec


def add_create_probe(name, options):
    @probe(GROUP, "create_" + name)
    def run(cluster):
        return create(cluster, build_spec(cluster, options))


for _name, _options in EDGE_CASES.items():
    add_create_probe(_name, _options)


@probe(GROUP)
def create_no_spec(cluster):
    return attempt(cluster.api.CreateService, msg("CreateServiceRequest"))


@probe(GROUP)
def create_two_faults_first_wins(cluster):
    """Record the order in which several validation errors are reported."""
    spec = cluster.spec(
        image="", update={"max_failure_ratio": 3}, endpoint={"ports": [port(1), port(1)]}
    )
    steps = [create(cluster, spec)]
    spec.task.container.image = "img"
    steps.append(create(cluster, spec))
    spec.update.max_failure_ratio = 0
    steps.append(create(cluster, spec))
    return steps


@probe(GROUP)
def create_returns(cluster):
    """Record the returned version fields, and that the spec contains no inserted defaults."""

    def summarize(service):
        return {
            "fields": sorted(f.name for f, _ in service.ListFields()),
            "spec": fields(service.spec),
            "spec_version": service.spec_version.index,
            "meta": sorted(f.name for f, _ in service.meta.ListFields()),
            "id_length": len(service.id),
        }

    return create(cluster, cluster.spec(), summarize)


@probe(GROUP)
def create_job_returns(cluster):
    def summarize(service):
        return {
            "fields": sorted(f.name for f, _ in service.ListFields()),
            "iteration": service.job_status.job_iteration.index,
            "executed": service.job_status.HasField("last_execution"),
        }

    return create(
        cluster,
        cluster.spec(mode={"replicated_job": {"max_concurrent": 1, "total_completions": 2}}),
        summarize,
    )


@probe(GROUP)
def create_same_name(cluster):
    with cluster.temporary_service() as service:
        return create(cluster, cluster.spec(name=service.spec.annotations.name))


@probe(GROUP)
def create_same_name_other_case(cluster):
    name = cluster.name("Web")
    with cluster.temporary_service(name=name):
        return create(cluster, cluster.spec(name=name.upper()))


@probe(GROUP)
def name_free_after_remove(cluster):
    with cluster.temporary_service() as service:
        pass
    return create(cluster, cluster.spec(name=service.spec.annotations.name))


@probe(GROUP)
def host_port_shared_by_services(cluster):
    with cluster.temporary_service(endpoint={"ports": [port(8090)]}):
        return {
            "host": create(cluster, cluster.spec(endpoint={"ports": [port(8090)]})),
            "ingress": create(cluster, cluster.spec(endpoint={"ports": [port(8090, "INGRESS")]})),
        }


@probe(GROUP)
def secret_name_must_match_id(cluster):
    secret = cluster.secret()
    spec = cluster.spec(container={"secrets": [ref("secret", name="other", id_=secret.id)]})
    result = create(cluster, spec)
    cluster.api.RemoveSecret(msg("RemoveSecretRequest", secret_id=secret.id))
    return result


@probe(GROUP)
def credential_spec_listed_config(cluster):
    config = cluster.config()
    refs = [{"config_id": config.id, "config_name": config.spec.annotations.name, "runtime": {}}]
    spec = cluster.spec(
        container={"configs": refs, "privileges": {"credential_spec": {"config": config.id}}}
    )
    result = create(cluster, spec)
    cluster.api.RemoveConfig(msg("RemoveConfigRequest", config_id=config.id))
    return result
