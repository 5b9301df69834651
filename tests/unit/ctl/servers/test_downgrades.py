"""The obstacles to a downgrade, and the harmless settings that are none."""

import pytest

from swarmd import __version__, api
from swarmd.api import labels
from swarmd.api.lifecycle import stopping
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.data_pb2 import DataDirectory
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.proxy_pb2 import ProxySettings
from swarmd.api.settings import kinds, options
from swarmd.api.task_labels import TaskLabel
from swarmd.ctl.servers.downgrades import Snapshot, list_obstacles
from swarmd.errors import InvalidArgumentError

State = api.TaskState


def service(**values):
    spec = api.ServiceSpec(
        annotations={"name": "web", "labels": {labels.STACK: "shop"}},
        task={"container": {"image": "host"}},
        replicated={"replicas": 2},
    )
    for name, text in values.items():
        options.set_option(spec, options.OPTIONS[name], text)
    return api.Service(id="web", spec=spec)


def task(owner, state=State.RUNNING):
    return api.Task(
        service_id=owner.id,
        slot=2,
        spec=owner.spec.task,
        service_annotations=owner.spec.annotations,
        desired_state=state,
        status={"state": state},
    )


def obstacles(version="0.5.0", **parts):
    return list_obstacles(Snapshot(**parts), version)


def test_each_option_blocks_only_the_versions_that_lack_it():
    for name, option in options.OPTIONS.items():
        if option.feature and not option.requires:
            web = service(**{name: option.example})
            assert f"service web uses {name}:" in str(obstacles("0.1.0", services=[web]))
            assert not obstacles(kinds.SINCE[option.feature], services=[web], tasks=[task(web)])


def test_forms_of_an_option_are_named_only_if_the_version_has_the_option():
    web = service(domains="shop.test/api", domain_affinity="true", domain_port="81")
    assert obstacles(services=[web]) == [
        "service web uses domain_affinity: remove it",
        "service web uses a path in domains: remove it",
    ]
    assert obstacles("0.4.0", services=[web]) == ["service web uses domains: remove it"]


def test_older_task_counts_while_its_node_needs_the_option():
    old = service(private_network="true", domains="shop.test")
    (line,) = obstacles("0.4.0", services=[service()], tasks=[task(old), task(old)])
    assert line.startswith("a task of web still uses private_network:")
    assert not obstacles("0.4.0", services=[service()], tasks=[task(old, State.SHUTDOWN)])


def test_named_data_is_safe_once_its_tasks_have_stopped():
    web = service(data_name="app")
    assert len(obstacles(services=[web], tasks=[task(web)])) == 1
    web.spec.CopyFrom(stopping.stopped(web.spec))
    assert len(obstacles(services=[web], tasks=[task(web)])) == 1
    assert not obstacles(services=[web])


def test_stopped_replica_counts_unless_it_is_removed_with_its_stack_or_slot():
    web, endpoint = service(), service()
    endpoint.spec.task.container.env.append("SUPERVISOR_ENDPOINT={}")
    stopped = task(web, State.SHUTDOWN)
    TaskLabel.STOPPED.write(stopped, True)
    assert "replica web.2 would start" in str(obstacles(services=[web], tasks=[stopped]))
    (line,) = obstacles(services=[web, endpoint], tasks=[stopped])
    assert "`swarmd rollback --to supervisord shop`" in line
    stopped.desired_state = State.REMOVE
    assert not obstacles(services=[web], tasks=[stopped])


@pytest.mark.parametrize(
    ("parts", "blocked", "allowed"),
    [
        ({"proxy": ProxySettings(enabled=True, proxy_protocol=True)}, "0.5.0", "0.6.0"),
        ({"proxy": ProxySettings(enabled=True)}, "0.4.0", "0.5.0-1"),
        ({"settings": {"revision_history_limit": "50"}}, "0.5.0", "0.10.0"),
        ({"settings": {"alert_format": "discord"}}, "0.3.0", "0.4.0"),
        ({"grants": [Grant(user="ci", stack="pr-*")]}, "0.4.0", "0.5.0"),
        ({"grants": [Grant(group="ci", limits={"max_replicas": 2})]}, "0.4.0", "0.5.0"),
        ({"grants": [Grant(user="ci", stack="shop")]}, "0.3.0", "0.4.0"),
        ({"directories": [DataDirectory(state="moving")]}, "0.5.0", __version__),
        ({"deployments": [Deployment(state=Deployment.RUNNING)]}, "0.5.0", __version__),
    ],
)
def test_cluster_wide_obstacle(parts, blocked, allowed):
    assert len(obstacles(blocked, **parts)) == 1
    assert not obstacles(allowed, **parts)


def test_harmless_state_is_not_listed():
    assert not obstacles(
        "0.4.0",
        proxy=ProxySettings(proxy_protocol=True),
        settings={"revision_history_limit": "2", "image_cleanup": "disabled"},
        directories=[DataDirectory(state="current")],
        deployments=[Deployment(state=Deployment.FAILED)],
    )


def test_invalid_version_is_rejected():
    with pytest.raises(InvalidArgumentError, match='invalid version "latest"'):
        obstacles("latest")
