"""A deployer cannot become root or reach another stack through a spec."""

import re
from dataclasses import replace

import pytest
from google.protobuf import json_format

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.ctl.compose.stack import build_stack
from swarmd.errors import NotFoundError
from swarmd.rules import labels
from swarmd.rules.runtime import secret_env
from swarmd.security.identity import UnixAccount
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, compose
from tests.support.objects.store_helpers import add
from tests.support.paths import ROOT
from tests.unit.manager.control.access.specs import grant, service
from workers.manager.control.access import fields, specs
from workers.manager.control.access.permissions import Permissions, RefusedError

SHOP, BLOG = {labels.STACK: "shop"}, {labels.STACK: "blog"}
PIN = f"@sha256:{'a' * 64}"
CONTAINER = {"image": "nginx", "user": "1000:1000", "privileges": {"no_new_privileges": True}}


def deployer(*stacks: str, ports=()) -> Permissions:
    ranges = [Grant.PortRange(first=first, last=last) for first, last in ports]
    grants = [
        Grant(user="ci", role=Grant.DEPLOYER, stack=stack, run_as=["www", "1000"], ports=ranges)
        for stack in stacks or ["shop"]
    ]
    viewer = Grant(user="ci", role=Grant.OPERATOR, stack="blog")
    return Permissions(UnixAccount("ci"), [*grants, viewer])


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        manager = builders.node(manager_status=api.ManagerStatus(addr="10.0.0.1:5000"))
        await add(store, builders.cluster(VXLANUDPPort=6000), manager)
        yield store


@pytest.fixture
def refusal(store):
    """Provide a function that returns why an object is refused, or "" if it is allowed."""

    def check(new, current=None, permissions=None) -> str:
        function = getattr(specs, f"check_{type(new).__name__.lower()}")
        try:
            function(store.view(), permissions or deployer(), new.spec, current)
        except RefusedError as error:
            return str(error)
        return ""

    return check


def test_tutorial_stack_is_allowed(refusal):
    tutorial = (ROOT / "docs/cluster/tutorial.md").read_text()
    text = re.search(r"```yaml\n(.*?)```", tutorial, re.DOTALL)[1].replace("www-data", "www")
    files = {"db-password": b"secret"}
    context = replace(compose.make_context(files), network_drivers={networks.NODES})
    stack = build_stack("shop", compose.project(text, files=files), context)
    objects = [
        *(api.Service(spec=spec) for spec in stack.services.values()),
        *(api.Secret(spec=spec) for spec in stack.secrets.values()),
        *(api.Network(spec=spec) for spec in stack.networks.values()),
    ]
    permissions = Permissions(UnixAccount("ci"), [grant(domains=["shop.localhost"])])
    assert [""] * 6 == [refusal(new, permissions=permissions) for new in objects]


def test_ordinary_container_is_allowed(refusal):
    text = """
        image: nginx
        user: "1000"
        security_opt: [no-new-privileges]
        cap_drop: [ALL]
        volumes: ["db_data:/data", /cache]
        tmpfs: [/run]
        ulimits: {nofile: 4096}
        ports: ["8080:80"]
        logging: {driver: json-file, options: {max-size: 1m}}
        labels: {traefik.enable: "true"}
    """.replace("\n        ", "\n    ")
    stack = compose.stack(f"volumes: {{db_data: {{}}}}\nservices:\n  web:{text}")
    assert "" == refusal(api.Service(spec=stack.services["st_web"]), None, deployer("st"))


def test_refusal_names_the_setting_and_the_permission(refusal):
    assert (
        "permission denied: ci cannot deploy service shop_web with --cap-add: requires the admin"
        " role"
    ) == refusal(service(container={"capability_add": ["CAP_SYS_ADMIN"]}))


@pytest.mark.parametrize(
    "user", ["", "root", "0", ":www", "www:", "www:root", "1000:0", "WWW", "{{.Task.Slot}}"]
)
def test_other_users_and_groups_are_refused(refusal, user):
    assert "--run-as" in refusal(service(container={"user": user}))


def test_user_of_another_grant_is_refused(refusal):
    permissions = deployer()
    permissions.grants.append(Grant(user="ci", role=Grant.DEPLOYER, stack="blog", run_as=["blog"]))
    assert "--run-as" in refusal(service(container={"user": "blog"}), None, permissions)


def bind(source: str) -> dict:
    return {"mounts": [{"type": "BIND", "source": source, "target": "/mnt"}]}


def volume(source: str, **volume_options) -> dict:
    mount = {"type": "VOLUME", "source": source, "target": "/mnt", "volume_options": volume_options}
    return CONTAINER | {"mounts": [mount]}


def logging(name: str, **driver_options: str) -> dict:
    return {"log_driver": {"name": name, "options": driver_options}}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"sandbox": ""}, "--sandbox"),
        ({"sandbox": "maybe"}, "--sandbox"),
        ({"sandbox": "", "container": {"image": "docker.io/library/host:latest"}}, "--sandbox"),
        ({"container": CONTAINER | {"user": "www"}}, "numeric user ID"),
        ({"container": CONTAINER | {"privileges": {}}}, "no-new-privileges"),
        ({"container": {"groups": ["docker"]}}, "--group"),
        ({"container": {"sysctls": {"kernel.shmmax": "1"}}}, "--sysctl"),
        ({"container": {"ulimits": [{"name": "RLIMIT_RTPRIO", "soft": 99}]}}, "--ulimit"),
        ({"container": {"oom_score_adj": -1}}, "--oom-score-adj"),
        ({"container": {"privileges": {"seccomp": {"mode": "UNCONFINED"}}}}, "seccomp"),
        ({"container": {"privileges": {"apparmor": {"mode": "DISABLED"}}}}, "apparmor"),
        ({"container": {"privileges": {"selinux_context": {"disable": True}}}}, "selinux"),
        ({"container": bind("/etc")}, "bind mount of /etc"),
        ({"container": CONTAINER | bind("/var/run/docker.sock")}, "bind mount"),
        ({"container": {"mounts": [{"type": "TMPFS", "target": "/etc/nologin"}]}}, "tmpfs"),
        ({"container": {"mounts": [{"type": "CLUSTER", "source": "group:a"}]}}, "cluster mount"),
        ({"container": volume("blog_data")}, "starts with shop_"),
        ({"container": volume('shop_{{"eu"}}_data')}, "template"),
        ({"container": volume("", driver_config={"options": {"device": "/"}})}, "option device"),
        ({"container": volume("", driver_config={"name": "sshfs"})}, "driver sshfs"),
        ({"container": volume("", labels=BLOG)}, labels.STACK),
        ({"container": {"labels": BLOG}}, labels.STACK),
        ({"container": {"labels": {"swarmd.env-file": "/etc/shadow"}}}, "--node-env-file"),
        ({"container": {"labels": {"swarmd.future": "1"}}}, "label swarmd.future"),
        ({"container": {"labels": {labels.ONE_OFF: "id"}}}, labels.ONE_OFF),
        ({"container": {"labels": {"com.docker.swarm.task.id": "id"}}}, "com.docker.swarm"),
        ({"container": {"secrets": [{"file": {"mode": 0o4755}}]}}, "mode 4755"),
        ({"task": logging("file", path="/etc/cron.d/job")}, "log driver file"),
        ({"task": logging("", path="/etc/cron.d/job")}, "option path"),
        ({"task": logging("syslog", **{"syslog-address": "unix:///run/a"})}, "syslog-address"),
        ({"task": logging("journald", **{"journald-socket": "/run/a"})}, "journald-socket"),
        ({"task": {"resource_references": [{"resource_id": "id"}]}}, "resource_references"),
        ({"task": {"networks": [{"addresses": ["10.0.0.1"]}]}}, "fixed address"),
        ({"node_env_file": "/etc/default/blog"}, "--node-env-file"),
        ({"writable_path": "/etc"}, "--writable-path"),
        ({"read_only_path": "/run/docker.sock"}, "--read-only-path"),
        ({"runtime_directory": "systemd"}, "--runtime-directory"),
        ({"state_directory": "blog"}, "--state-directory"),
        ({"logs_directory": "blog"}, "--logs-directory"),
        ({"cache_directory": "blog"}, "--cache-directory"),
        ({"docker_socket": "engine"}, "--docker-socket"),
        ({"nice": "-1"}, "--nice"),
        ({"isolate": "false"}, "--isolate"),
        ({"depends_on": "blog_db"}, "--depends-on blog_db"),
        ({"artifact": f"upload:app{PIN}", "artifact_setup": "id", "sandbox": ""}, "--sandbox"),
        ({"artifact": f"http://example.com/app{PIN}"}, "https://"),
        ({"name": "web"}, "starts with shop_"),
        ({"name": "SHOP_web"}, "starts with shop_"),
        ({"name": "blog_web", "stack": "blog"}, "deployer role for stack blog"),
        ({"stack": ""}, f"--label {labels.STACK}"),
    ],
)
def test_service_setting_is_refused(refusal, changes, message):
    assert "" == refusal(service())
    assert message in refusal(service(**changes))


def test_container_label_cannot_switch_the_sandbox_off(refusal):
    new = service()
    new.spec.task.container.labels["swarmd.sandbox"] = "false"
    assert "--sandbox" in refusal(new)


@pytest.mark.parametrize("runtime", ["attachment", "generic"])
def test_other_runtimes_are_refused(refusal, runtime):
    new = service()
    getattr(new.spec.task, runtime).SetInParent()
    assert refusal(new)


def test_unknown_fields_and_values_are_refused(refusal):
    new = service()
    new.spec.task.container.healthcheck.MergeFromString(b"\xf8\x07\x01")  # field 127
    assert "unknown field in HealthConfig" in refusal(new)
    new = service(ports=[(8080, 8080)])
    new.spec.endpoint.ports[0].protocol = 9
    assert "unknown value of PortConfig.protocol" in refusal(new)


def test_unclassified_field_and_option_are_refused(refusal, monkeypatch):
    monkeypatch.delitem(fields.OPTIONS, "umask")
    assert "--umask" in refusal(service(umask="027"))
    monkeypatch.delitem(fields.FIELDS["ContainerSpec"], "command")
    assert "with command" in refusal(service())


def test_settings_of_an_admin_are_not_inherited(refusal):
    current = service(writable_path="/etc")
    assert "--writable-path" in refusal(current, current)


@pytest.mark.parametrize("kind", ["secret", "config", "network"])
@pytest.mark.parametrize(("owner", "is_allowed"), [(SHOP, True), (BLOG, False), ({}, False)])
async def test_references_stay_in_the_stack(store, refusal, kind, owner, is_allowed):
    target = getattr(builders, kind)("shop_x", labels=owner)
    await add(store, target)
    if kind == "network":
        changes = [{"task": {"networks": [{"target": key}]}} for key in (target.id, "shop_x")]
    else:
        changes = [{"container": {f"{kind}s": [{f"{kind}_id": target.id}]}}]
    assert {is_allowed} == {not refusal(service(**change)) for change in changes}


@pytest.mark.parametrize(
    "spec",
    [
        {"ingress": True},
        {"driver_config": {"name": "macvlan"}},
        {"annotations": {"labels": {networks.PREDEFINED: "true"}}},
    ],
)
async def test_networks_of_the_host_are_refused_even_for_all_stacks(store, refusal, spec):
    network = builders.network("host")
    json_format.ParseDict(spec, network.spec)
    await add(store, network)
    new = service(task={"networks": [{"target": network.id}]})
    assert "network host: requires the admin role" in refusal(new, None, deployer(""))


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"ingress": True}, "--ingress"),
        ({"network": "other"}, "--config-from"),
        ({"driver_config": {"name": "macvlan"}}, "driver macvlan"),
        ({"driver_config": {"options": {networks.ROUTED_POOL: "true"}}}, networks.ROUTED_POOL),
        ({"ipam": {"configs": [{"subnet": "192.168.0.0/24"}]}}, "subnet"),
        ({"ipam": {"driver": {"name": "plugin"}}}, "driver plugin"),
        ({"annotations": {"name": "blog_default"}}, "starts with shop_"),
    ],
)
def test_network_setting_is_refused(refusal, spec, message):
    network = builders.network("shop_back", labels=SHOP)
    network.spec.ipam.driver.name = "default"
    network.spec.driver_config.options[networks.ENCRYPTED] = ""
    assert "" == refusal(network)
    json_format.ParseDict(spec, network.spec)
    assert message in refusal(network)


@pytest.mark.parametrize(
    ("changes", "granted", "message"),
    [
        ({"ports": [(8080, 8081), (0, 8082)]}, [], ""),
        ({"ports": [(8080, 22)], "auto_port": "auto"}, [], ""),
        ({"ports": [(8080, 22)], "container": CONTAINER}, [], ""),
        ({"ports": [(80, 80)]}, [(80, 80)], ""),
        ({"ports": [(22, 8080)]}, [], "port 22: requires a deployer grant"),
        ({"ports": [(8080, 22)]}, [], "--auto-port"),
        ({"ports": [(8080, 20001)]}, [], "port 20001"),
        ({"ports": [(8080, 80)]}, [(80, 80)], "port 8080"),
        ({"ports": [(0, 80)]}, [(80, 80)], "automatic"),
        ({"ports": [(8080, 70000)], "container": CONTAINER}, [], "invalid port"),
        *(
            ({"ports": [(port, 8080)]}, [(1, 65535)], "the cluster uses")
            for port in (4242, 5000, 6000, 6001, 25353)
        ),
        *(({"ports": [(8080, port)]}, [], "already uses it") for port in (9000, 9001, 30001)),
    ],
)
async def test_ports(store, refusal, changes, granted, message):
    other = service("blog_web", "blog", ports=[(9000, 9001)])
    other.endpoint.ports.add(published_port=30001)
    await add(store, other)
    result = refusal(service(**changes), None, deployer(ports=granted))
    assert message in result if message else not result


def test_port_from_an_admin_is_kept_but_its_target_is_not_exposed(refusal):
    current = service(ports=[(80, 22)], auto_port="auto")
    assert "" == refusal(current, current)
    assert "port 22" in refusal(service(ports=[(80, 22)]), current)


@pytest.mark.parametrize(
    "other",
    [
        service("shop_eu_web", "shop_eu"),
        builders.secret("key", labels={labels.STACK: "SHOP_EU"}),
        Grant(id="grant", user="eve", role=Grant.VIEWER, stack="shop_eu"),
    ],
)
async def test_longer_stack_name_owns_its_prefix(store, refusal, other):
    assert "" == refusal(service("shop_eu_db"))
    await add(store, other)
    assert "role for stack shop_eu" in refusal(service("shop_eu_db")).lower()
    assert "role for stack shop_eu" in refusal(service(container=volume("shop_eu_db"))).lower()


async def test_data_of_another_stacks_revision_is_refused(store, refusal):
    old = service("shop_db", "", container=volume("shop_data"))
    await add(store, Revision(id="revision", spec=old.spec))
    assert "already uses it" in refusal(service("shop_db", data_directory="true"))
    assert "already uses it" in refusal(service(container=volume("shop_data")))


@pytest.mark.parametrize("build", [builders.secret, builders.config, builders.service])
@pytest.mark.parametrize(("old", "new"), [(BLOG, SHOP), ({}, SHOP), (SHOP, BLOG), (SHOP, {})])
def test_label_cannot_move_an_object_between_stacks(refusal, build, old, new):
    assert "deployer role for" in refusal(build("shop_x", labels=new), build("shop_x", labels=old))


async def test_dependency_in_another_stack_is_refused(store, refusal):
    await add(store, service("shop_db", "blog"))
    assert "--depends-on shop_db" in refusal(service(depends_on="shop_db"))


@pytest.mark.parametrize("location", ["upload:mine", "https://example.com/mine"])
async def test_digest_of_another_stack_is_refused(store, refusal, location):
    new = service(artifact=location + PIN)
    assert "" == refusal(new)
    await add(store, service("blog_web", "blog", artifact=f"upload:app{PIN}"))
    assert "already uses it" in refusal(new)
    assert "" == refusal(new, None, deployer("shop", "blog"))


@pytest.mark.parametrize(
    "url",
    [
        "http://example.com/app",
        "/etc/shadow",
        *(f"https://{host}/app" for host in ("localhost", "a.LOCALHOST.", "127.1", "0x7f000001")),
        *(f"https://{host}/app" for host in ("0", "[::1]", "[::ffff:127.0.0.1]", "169.254.1.1")),
    ],
)
def test_local_or_unencrypted_download_is_refused(store, url):
    with pytest.raises(RefusedError):
        specs.check_artifact_source(store.view(), deployer(), url, "")


async def test_download_cannot_send_the_secret_of_another_stack(store):
    own, other = builders.secret(labels=SHOP), builders.secret(labels=BLOG)
    await add(store, own, other)
    specs.check_artifact_source(store.view(), deployer(), "https://example.com/app", own.id)
    for secret_id, error in ((other.id, RefusedError), ("not replicated yet", NotFoundError)):
        with pytest.raises(error, match="secret"):
            specs.check_artifact_source(store.view(), deployer(), "https://example.com/", secret_id)


async def test_variables_cannot_come_from_the_secret_of_another_stack(store, refusal):
    def using(secret: api.Secret) -> str:
        new = service(secret_env="A=key", secret_env_file="key")
        new.spec.task.container.secrets.add(secret_id=secret.id, file=secret_env.target("key"))
        return refusal(new)

    own, other = builders.secret(labels=SHOP), builders.secret(labels=BLOG)
    await add(store, own, other)
    assert "" == using(own)
    assert "secret" in using(other)


def test_secret_driver_is_refused(refusal):
    secret = builders.secret("shop_key", labels=SHOP)
    secret.spec.templating.name = "golang"
    assert "" == refusal(secret)
    secret.spec.driver.name = "vault"
    assert "secret driver" in refusal(secret)


@pytest.mark.parametrize("kind", ["secret", "config"])
async def test_versions_stay_in_the_stack(store, refusal, kind):
    build = getattr(builders, kind)

    def version(name: str, base: str):
        return build(name, labels=SHOP | {labels.VERSION_OF: base})

    own = build("shop_own", labels=SHOP)
    await add(store, own, build("SHOP_ADMIN"), build("blog_key", labels=BLOG))
    assert "" == refusal(version("shop_own.2", "shop_own"))
    assert labels.VERSION_OF in refusal(version("shop_own.2", "blog_key"))
    assert labels.VERSION_OF in refusal(version("shop_own", "blog_key"), own)
    assert "belongs to" in refusal(version("shop_admin.2", "shop_admin"))
    await add(store, service(container={"user": "root", f"{kind}s": [{f"{kind}_id": own.id}]}))
    assert "--user root" in refusal(version("shop_own.2", "shop_own"))


@pytest.mark.parametrize(
    ("changes", "user", "message"),
    [
        ({}, "root", "--user root"),
        ({}, "www:root", "--user www:root"),
        ({"container": CONTAINER}, "www", "numeric user ID"),
        ({"container": {"user": "root"}}, "www", "--user root"),
        ({"container": {"secrets": [{"secret_id": "id"}]}}, "", "removed secret"),
        ({"sandbox": ""}, "", "has an unconfined host process: requires the admin role"),
        ({"writable_path": "/etc"}, "", "--writable-path"),
        ({"stack": "blog"}, "", "deployer role for stack blog"),
    ],
)
def test_exec_is_refused(store, changes, user, message):
    tx, target = store.view(), service(**changes)
    with pytest.raises(RefusedError, match=message):
        specs.check_exec(tx, deployer(), builders.task(target), ExecRequest(user=user))
    if not user:
        with pytest.raises(RefusedError, match=message):
            specs.check_one_off(tx, deployer(), target)


def test_exec_in_a_confined_task_is_allowed(store):
    target = service("web", ports=[(80, 80)], artifact=f"http://example.com/app{PIN}")
    specs.check_one_off(store.view(), deployer(), target)
    for user in ("", "1000"):
        specs.check_exec(store.view(), deployer(), builders.task(target), ExecRequest(user=user))


def test_numeric_group_of_a_host_process_is_refused(refusal):
    assert "" == refusal(service(container={"user": "1000"}))
    assert "numeric group" in refusal(service(container={"user": "1000:1000"}))


def test_service_cannot_be_changed_until_its_privileged_tasks_are_replaced(refusal):
    current = service()
    current.previous_spec.CopyFrom(service(container={"user": "root"}).spec)
    assert "" == refusal(service(), current)
    current.update_status.state = api.UpdateStatus.PAUSED
    assert "which has --user root" in refusal(service(), current)


async def test_volume_of_a_privileged_service_is_refused(store, refusal):
    mounts = {"mounts": [{"type": "VOLUME", "source": "shop_data", "target": "/data"}]}
    new = service(container=CONTAINER | mounts, sandbox="")
    assert "" == refusal(new)
    await add(store, service("shop_db", container={"image": "db", "user": ""} | mounts, sandbox=""))
    assert "which a privileged service uses" in refusal(new)
