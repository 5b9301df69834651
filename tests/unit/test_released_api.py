"""Calls that programs written for the Python API of an earlier release can make."""

import pickle
import pkgutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from random import Random

import pytest
from swarmd.state_dir import StateDir

from swarmd import Node, NodeConfig, api, released
from swarmd.api import host_tasks, labels, listening
from swarmd.ipc.shutdown import SHUTDOWN_SIGNAL
from swarmd.node.node import Means
from swarmd.node.signals import Wish, Wishes, listen_for_signals, watch_supervisord
from swarmd.supervision.worker_restarts import Limits, RestartTracker
from tests.support.paths import ROOT


@pytest.mark.parametrize("old", released.LOCATIONS)
def test_table_entry_has_its_current_value(old):
    assert pkgutil.resolve_name(f"swarmd.{released.LOCATIONS[old]}") == pkgutil.resolve_name(
        f"swarmd.{old}"
    )


@pytest.mark.parametrize(
    "code",
    [
        "from swarmd.api.breakers import *; holds, suspends",
        "from swarmd.api.tasks import *; gone, is_running",
        "from swarmd.api import said; said.is_same",
        "import swarmd.node.crew; swarmd.node.crew.Crew",
    ],
)
def test_every_form_of_import_works_in_a_new_process(code):
    result = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, check=False
    )
    assert (0, b"") == (result.returncode, result.stderr)


def test_value_pickled_under_a_released_name_loads():
    assert "drain" == pickle.loads(b"cswarmd.api.moves\nReason\n(Vdrain\ntR.")


def test_unknown_name_is_an_error():
    with pytest.raises(AttributeError, match="has no attribute 'NO_SUCH_LABEL'"):
        _ = labels.NO_SUCH_LABEL


def test_label_parsers():
    assert [host_tasks.umask(text) for text in ("", "027")] == [0o22, 0o27]
    assert [host_tasks.exit_codes(text) for text in ("", "0, 2")] == [{0}, {0, 2}]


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


def test_dependencies_have_both_names():
    config, means = NodeConfig(), Means()
    nodes = Node(config, means), Node(config, means=means), Node(config, dependencies=means)
    assert all(node._dependencies is means for node in nodes)
    with pytest.raises(TypeError, match="pass only one"):
        Node(config, means, means=means)


async def test_signal_functions_keep_their_parameters(request):
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, SHUTDOWN_SIGNAL):
        request.addfinalizer(partial(signal.signal, number, signal.getsignal(number)))
    wishes = Wishes()
    await watch_supervisord(wishes=wishes, environment={})
    with listen_for_signals(wishes=wishes):
        signal.raise_signal(signal.SIGHUP)
        assert Wish.RELOAD is await wishes.next()
