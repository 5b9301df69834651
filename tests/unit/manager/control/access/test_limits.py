"""What a grant can require and allow: private networks, paths, shared objects, prefixes, caps."""

import itertools

import pytest

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.exec_pb2 import ExecRequest, RunOneOffRequest
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from tests.unit.manager.control.access.specs import create, grant, permissions, refusal, service
from workers.manager.control.access import grant_warnings, restores, specs
from workers.manager.control.access.grants import validate
from workers.manager.control.access.permissions import RefusedError
from workers.manager.control.access.responses import Filter

CONTAINER = {"image": "nginx", "user": "1000"}
MIB = 1 << 20


def box(*networks, **container):
    attached = {"networks": [{"target": name} for name in networks]}
    return service(container=CONTAINER | container, sandbox="", task=attached)


def scaled(count, name="shop_web", stack="shop"):
    result = service(name, stack)
    result.spec.replicated.replicas = count
    return result


@pytest.fixture
async def store():
    async with Store(MemoryBackend(), FakeClock()) as store:
        await add(store, builders.cluster(), builders.node(), builders.node())
        yield store


def update(store, current, spec) -> str:
    request = api.UpdateServiceRequest(service_id=current.id, spec=spec)
    return refusal(store, "Control.UpdateService", request)


def deploy(store, *members, **fields) -> str:
    request = StartDeploymentRequest(subject="shop", specs=[m.spec for m in members], **fields)
    return refusal(store, "Deployments.StartDeployment", request)


def roll_back(store, restored, current, caller="ci shop") -> str:
    origin = api.Service.Origin(limited=True, grant_ids=[caller])
    try:
        restores.check(store.view(), restored.spec, current and current.spec, origin)
    except RefusedError as error:
        return str(error)
    return ""


def expect(message: str, result: str) -> None:
    assert message in result if message else not result


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (service(private_network="true"), ""),
        (service(), "with the node's network: requires --private-network"),
        (service(private_network="false"), "--private-network"),
        (service(container={"labels": {"swarmd.private-network": "false"}}), "--private-network"),
        (service(private_network="true", ports=[(8080, 80)]), ""),
        (service(private_network="true", ports=[(80, 8080)]), "port 80"),
        (service(private_network="true", host_port="25"), ""),
        (service(private_network="true", host_port="25,22"), "--host-port 22"),
        (service(private_network="true", host_port="25,x"), "invalid --host-port"),
        (service(private_network="true", socket="127.0.0.1:8000"), "a TCP --socket"),
        (box(), "Docker's default bridge"),
        (box("shop_default"), ""),
    ],
    ids=itertools.count(),
)
async def test_private_network_is_required(store, new, message):
    await add(store, grant(private_network=True, host_ports=[{"first": 25, "last": 25}]))
    expect(message, create(store, new))
    expect(message, deploy(store, new))
    if not new.spec.task.networks:  # the network would have to exist
        assert bool(message) == bool(roll_back(store, new, None))


async def test_service_on_the_nodes_network_can_only_be_moved_off_it(store):
    shared, private = service(), service(private_network="true")
    operator = Grant(id="operator", user="otto", role=Grant.OPERATOR, stack="shop")
    await add(store, grant(private_network=True), operator, shared)
    assert "" == update(store, shared, private.spec)
    assert "node's network" in update(store, shared, service(container={"args": ["x"]}).spec)
    one_off = RunOneOffRequest(service_id=shared.id)
    assert "node's network" in refusal(store, "OneOffTasks.RunOneOff", one_off)
    with pytest.raises(RefusedError, match="node's network"):
        specs.check_exec(store.view(), permissions(store), builders.task(shared), ExecRequest())
    for caller in ("ci shop", "operator"):
        assert "node's network" in roll_back(store, shared, private, caller)
        assert "" == roll_back(store, shared, shared, caller)


def bind(source, **fields):
    return box(mounts=[{"type": "BIND", "source": source, "target": "/mnt", **fields}])


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (service(read_only_path="/run/pg, -/srv/up/"), ""),
        (service(writable_path="-/srv//up"), ""),
        (service(writable_path="/run/pg"), "--writable-path /run/pg"),
        (service(read_only_path="/run/pg,/etc"), "--read-only-path /etc"),
        (service(read_only_path="/run/pg/../docker.sock"), "docker.sock"),
        (service(read_only_path="/run/pg2"), "/run/pg2"),
        (service(read_only_path="/run"), "/run"),
        (service(read_only_path="--/run/pg"), "invalid --read-only-path"),
        (service(writable_path="/srv/up/link"), "exactly the granted path /srv/up"),
        (service(container={"labels": {"swarmd.writable-path": "/etc"}}), "/etc"),
        (bind("/run/pg", readonly=True), ""),
        (bind("/srv/up"), ""),
        (bind("/run/pg"), "lists it in --writable-path"),
        (bind("/srv/up/link"), "exactly the granted path"),
        (bind("/srv/up", bind_options={"propagation": "SHARED"}), "bind_options"),
        (service(container={"mounts": [{"source": "/srv/up", "target": "/usr"}]}), "bind mount"),
        (service(artifact_writable="tmp"), ""),
        (service(socket="/srv/up/web.sock", socket_owner="www:nginx", socket_mode="666"), ""),
        (service(socket="/srv/up/web.sock", socket_owner="root"), "--socket-owner root"),
        (service(socket="/srv/up/link/web.sock"), "--socket /srv/up/link/web.sock"),
        (service(socket="/run/pg/.s.PGSQL.5432"), "its directory in --writable-path"),
    ],
    ids=itertools.count(),
)
async def test_paths(store, new, message):
    await add(store, grant(read_only_paths=["/run/pg"], writable_paths=["/srv/up"]))
    expect(message, create(store, new))


@pytest.mark.parametrize("kind", ["secret", "config", "network"])
@pytest.mark.parametrize("owner", [{}, {labels.STACK: "blog"}])
async def test_shared_object_can_be_used_but_not_changed(store, kind, owner):
    shared, other = (getattr(builders, kind)(name, labels=owner) for name in ("shared", "other"))
    await add(store, grant(**{f"{kind}s": ["shared"]}), shared, other)

    def using(obj):
        if kind == "network":
            return box(obj.id)
        return service(container={f"{kind}s": [{f"{kind}_id": obj.id}]})

    assert "" == create(store, using(shared))
    assert f"lists it in --{kind}" in create(store, using(other))
    assert (not owner) == ("belongs to no stack" in create(store, using(other)))
    name = kind.capitalize()
    removal = getattr(api, f"Remove{name}Request")(**{f"{kind}_id": shared.id})
    assert refusal(store, f"Control.Remove{name}", removal)
    listing = getattr(api, f"List{name}sResponse")(**{f"{kind}s": [shared, other]})
    visible = getattr(Filter(store.view(), permissions(store)).apply(listing), f"{kind}s")
    is_public = kind == "network" and not owner
    assert [shared.id, other.id][: 1 + is_public] == [item.id for item in visible]


@pytest.mark.parametrize(
    ("name", "alias", "message"),
    [
        ("shop_web", "web", ""),
        ("shop_web", "shop_www", ""),
        ("shop_web", "example.com", "starts with shop_"),
        ("shop_blog_db", "blog_db", "another name"),
    ],
)
async def test_alias_on_a_shared_network_is_the_stacks_own(store, name, alias, message):
    proxy = builders.network("proxy")
    other = service("blog_db", "blog", task={"networks": [{"target": proxy.id}]})
    await add(store, grant(networks=["proxy"]), proxy, other)
    new = service(name, task={"networks": [{"target": proxy.id, "aliases": [alias]}]})
    expect(message, create(store, new))


@pytest.mark.parametrize(
    ("stack", "message"),
    [("blog-pr-7", ""), ("blog", "role for stack blog"), ("Blog-pr-7", "role for stack Blog")],
)
async def test_prefix_covers_its_stacks(store, stack, message):
    await add(store, grant("blog-pr-*"))
    expect(message, create(store, service(f"{stack}_web", stack)))


async def test_prefix_of_another_user_owns_its_names(store):
    await add(store, grant(), grant("shop_pr-*", "eve"), grant("sh*", "eve"))
    assert "" == create(store, service("shop_web"))
    assert "role for stack shop_pr-1" in create(store, service("shop_pr-1_web"))


async def test_port_of_another_grant_is_not_a_default(store):
    await add(store, grant(), grant("blog", "eve", [9001, 9002]), grant("", "ada", [9002]))
    assert "granted to another stack" in create(store, service(ports=[(9001, 9001)]))
    assert "" == create(store, service(ports=[(9002, 9003)]))


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (service(socket="[::]:8000"), ""),
        (service(socket="127.0.0.1:8000,127.0.0.1:80"), "port 80:"),
        (service(socket="127.0.0.1:4242"), "the cluster uses"),
        (service(socket="127.0.0.2:9000"), "already uses it"),
        (service(ports=[(9000, 8000)]), "already uses it"),
    ],
    ids=itertools.count(),
)
async def test_tcp_socket_occupies_a_port(store, new, message):
    await add(store, grant(), service("blog_web", "blog", socket="127.0.0.1:9000"))
    expect(message, create(store, new))
    assert bool(message) == bool(roll_back(store, new, service()))


def sized(**resources):
    return service(task={"resources": resources})


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (sized(limits={"memory_bytes": 64 * MIB, "nano_cpus": 10**8}), ""),
        (sized(limits={"memory_bytes": 65 * MIB}), "--limit-memory 65m: requires at most 64m"),
        (sized(limits={"memory_bytes": -1}), "--limit-memory unlimited"),
        (sized(limits={"nano_cpus": 10**9}), "--limit-cpu 1: requires at most 0.5"),
        (sized(reservations={"memory_bytes": 65 * MIB}), "--reserve-memory"),
        (sized(reservations={"nano_cpus": 10**9}), "--reserve-cpu"),
        (sized(swap_bytes=-1), "--memory-swap unlimited"),
        (service(artifact_setup_memory="0"), "--artifact-setup-memory unlimited"),
        (service(artifact_setup_cpus="2"), "--artifact-setup-cpus 2"),
    ],
    ids=itertools.count(),
)
async def test_memory_and_cpu_are_capped(store, new, message):
    await add(store, grant(max_memory_bytes=64 * MIB, max_nano_cpus=5 * 10**8))
    expect(message, create(store, new))


async def test_cap_is_the_default_limit_and_a_rollback_keeps_it(store):
    await add(store, grant(max_memory_bytes=64 * MIB))
    request = api.CreateServiceRequest(spec=box().spec)
    assert "" == refusal(store, "Control.CreateService", request)
    assert 64 * MIB == request.spec.task.resources.limits.memory_bytes
    assert request.spec.task.container.privileges.no_new_privileges
    large, larger = (sized(limits={"memory_bytes": size * MIB}) for size in (128, 256))
    assert "--limit-memory unlimited" in roll_back(store, service(), large)
    assert "--limit-memory 256m" in roll_back(store, larger, large)
    assert "" == roll_back(store, large, larger)


async def test_replicas_are_capped_for_all_stacks_of_a_grant(store):
    web = scaled(2)
    others = scaled(2, "shop2_web", "shop2"), scaled(9, "blog_web", "blog")
    await add(store, grant("shop*", max_replicas=5), web, *others)
    assert "" == update(store, web, scaled(3).spec)
    assert "6 replicas in stack shop*: requires at most 5" in update(store, web, scaled(4).spec)
    assert "6 replicas" in update(store, web, stopping.stopped(scaled(4).spec))
    assert "6 replicas" in roll_back(store, scaled(4), web, "ci shop*")
    assert "6 replicas" in deploy(store, scaled(1, "shop_a"), scaled(1, "shop_b"))
    assert "" == deploy(store, scaled(1, "shop_a"), scaled(2, "shop_b"), prune=True)
    new = service("shop_new")
    for mode in ("global", "global_job"):
        getattr(new.spec, mode).SetInParent()
        assert "6 replicas" in create(store, new)
    new.spec.replicated_job.total_completions = 100
    for concurrency, message in ((1, ""), (2, "6 replicas")):
        new.spec.replicated_job.max_concurrent = concurrency
        expect(message, create(store, new))


async def test_automatic_rollback_keeps_its_replicas(store):
    await add(store, grant(max_replicas=5), scaled(5))
    smaller = scaled(1)
    smaller.spec.task.container.args.append("broken")
    assert "" == deploy(store, smaller, scaled(4, "shop_new"))
    smaller.spec.update.failure_action = api.UpdateConfig.ROLLBACK
    assert "9 replicas" in deploy(store, smaller, scaled(4, "shop_new"))


async def test_privileged_service_above_the_cap_can_only_shrink(store):
    root = service(container={"user": "root"})
    root.spec.replicated.replicas = 9
    await add(store, grant(max_replicas=5), root)
    spec = api.ServiceSpec.FromString(root.spec.SerializeToString())
    for count, message in ((8, ""), (10, "10 replicas")):
        spec.replicated.replicas = count
        expect(message, update(store, root, spec))


async def test_refusal_lists_every_setting_of_every_service(store):
    await add(store, grant(private_network=True, max_replicas=1))
    ulimits = [{"name": "rtprio"}, {"name": "memlock"}]
    first = service("shop_a", sandbox="", writable_path="/a,/b", container={"ulimits": ulimits})
    second = service("shop_b", ports=[(22, 8080), (23, 8080)], container={"user": "root"})
    lines = deploy(store, first, second).splitlines()
    assert [
        "permission denied: ci cannot deploy service shop_a with an unconfined host process",
        "ci cannot deploy service shop_a with --writable-path /a",
        "ci cannot deploy service shop_a with --writable-path /b",
        "ci cannot deploy service shop_a with --ulimit rtprio",
        "ci cannot deploy service shop_a with --ulimit memlock",
        "ci cannot deploy service shop_a or shop_b with the node's network",
        "ci cannot deploy service shop_b with --user root",
        "ci cannot deploy service shop_b with port 22",
        "ci cannot deploy service shop_b with port 23",
        "ci cannot have 2 replicas in stack shop",
    ] == [line.partition(": requires")[0] for line in lines]


@pytest.mark.parametrize(
    "invalid",
    [
        *(grant(stack) for stack in ("*", "a*b", "a**")),
        *(grant(read_only_paths=[path]) for path in ("/", "run", "/a/../b", "-/a", "/a,b", "/a/*")),
        grant(writable_paths=["/srv"], read_only_paths=["/srv/a/b"]),
        grant(networks=["a b"]),
        grant(host_ports=[{"first": 0, "last": 1}]),
        grant(max_memory_bytes=-1),
        grant(max_nano_cpus=1),
        Grant(user="ci", role=Grant.OPERATOR, limits={"max_replicas": 1}),
        Grant(user="ci", role=Grant.DEPLOYER, run_as=["www"], limits={"format": 2}),
    ],
    ids=itertools.count(),
)
def test_invalid_grant_is_rejected(invalid):
    with pytest.raises(InvalidArgumentError):
        validate(invalid)


@pytest.mark.parametrize(
    ("new", "message"),
    [
        (grant(user="games", run_as=["mail", "4711"]), ""),
        (grant("blog", user="mail", run_as=["news"]), ""),
        (grant(user="games", run_as=["no-such-user"]), "names no user"),
        (grant(user="games", run_as=["news"]), "also the user of stack blog"),
        (grant(user="games", run_as=["9"]), "also the user of stack blog"),
        (grant(user="games", run_as=["mail"], secrets=["key"]), "secret key does not exist"),
        (grant("b*", "games", run_as=["mail"], max_replicas=1), "--max-replicas will not apply"),
    ],
    ids=itertools.count(),
)
async def test_grant_warnings(store, new, message):
    await add(store, grant("blog", "games", run_as=["news"]))
    expect(message, "".join(grant_warnings.find(store.view(), [new])))


async def test_new_secret_cannot_reach_tasks_on_the_nodes_network(store):
    secret = builders.secret("shop_key", labels={labels.STACK: "shop"})
    references = {"secrets": [{"secret_id": secret.id}]}
    users = (service(name, container=references) for name in ("shop_a", "shop_b"))
    await add(store, grant(private_network=True), secret, *users)
    request = StartDeploymentRequest(action=Deployment.UPDATE_SECRET, subject="shop_key")
    error = refusal(store, "Deployments.StartDeployment", request)
    assert all(text in error for text in ("shop_a", "shop_b", "the node's network"))
