"""Control API objects that load clients use as registers.

A register is identified by the object's name and stores its value in the label `v`.
"""

import random
from typing import Any, Final

from swarmd import api
from tests.support.objects import builders

_MAX_REPLICAS: Final = 3


class Configs:
    """Config registers. Only clients modify configs, so their versions can be checked."""

    kind = "Config"
    count = 6
    pause_seconds = 0.1
    only_clients_write = True

    def new(self, name: str, value: str, _: random.Random) -> api.ConfigSpec:
        annotations = api.Annotations(name=name, labels={"v": value})
        return api.ConfigSpec(annotations=annotations, data=b"x")

    def change(self, spec: Any, value: str, _: random.Random) -> None:
        spec.annotations.labels["v"] = value


class Services:
    """Service registers with up to three host processes. Half of the updates replace the tasks.

    Orchestrators also write to services during updates, so versions cannot be checked. Updates
    continue if tasks are killed.
    """

    kind = "Service"
    count = 4
    pause_seconds = 0.3
    only_clients_write = False

    def new(self, name: str, value: str, rng: random.Random) -> api.ServiceSpec:
        container = builders.container(command=("sleep", "10000"), env=[f"V={value}"])
        update = api.UpdateConfig(failure_action=api.UpdateConfig.FailureAction.CONTINUE)
        update.monitor.FromMilliseconds(100)
        task = api.TaskSpec(container=container, restart=builders.quick_restart())
        spec = builders.service(name, labels={"v": value}, task_spec=task).spec
        spec.update.CopyFrom(update)
        spec.replicated.replicas = self._replicas(rng)
        return spec

    def change(self, spec: Any, value: str, rng: random.Random) -> None:
        spec.annotations.labels["v"] = value
        if rng.random() < 0.5:
            spec.replicated.replicas = self._replicas(rng)
        else:
            spec.task.container.env[:] = [f"V={value}"]

    def _replicas(self, rng: random.Random) -> int:
        return rng.randint(1, _MAX_REPLICAS)


Registers = Configs | Services
