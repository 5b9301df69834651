"""Calls that programs written for the Python API of 0.2.0 can make."""

from pathlib import Path
from random import Random

from swarmd import api
from swarmd.api import labels, listening
from swarmd.node.node import Means
from swarmd.state_dir import StateDir
from swarmd.supervision.restarts import Limits, RestartTracker


def test_set_on_removes_unpublished_ports():
    spec = api.ServiceSpec(endpoint={"ports": [{"published_port": 80}, {"published_port": 81}]})
    spec.annotations.labels[labels.LISTEN] = "80/tcp=lo,90/tcp=lo"
    listening.set_on(spec, {"81/tcp": "eth0", "91/tcp": "eth0"})
    assert "80/tcp=lo,81/tcp=eth0" == spec.annotations.labels[labels.LISTEN]
    spec.ClearField("endpoint")
    listening.set_on(spec, {})
    assert labels.LISTEN not in spec.annotations.labels


def test_limits_keep_their_field_names():
    means = Means(limits=Limits(short_lives=2, settled_seconds=60, longest_backoff_seconds=1))
    tracker = RestartTracker(means.limits, Random(0))
    assert [0, None] == [tracker.after_exit(30), tracker.after_exit(30)]


def test_state_dir_is_importable_from_its_old_module():
    assert Path("/state/tasks") == StateDir(Path("/state")).tasks
