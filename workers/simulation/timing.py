"""Random schedules and dependencies for services."""

from collections.abc import Sequence
from random import Random
from typing import Final

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.lifecycle.dependencies import Condition
from workers.simulation.timetable import SCHEDULES

_JOBS: Final = ("replicated_job", "global_job")
_OPTIONS: Final = (
    (labels.CRON_OVERLAP, ("skip", "queue", "replace")),
    (labels.CRON_MISSED, ("run", "skip")),
    (labels.CRON_KEEP, ("0", "1", "3")),
    (labels.CRON_TIMEOUT, ("3s", "30s")),
    (labels.CRON_PAUSED, ("false", "false", "true")),
    (labels.CRON_ON_FAILURE, ("notify",)),
    (labels.CRON_TIMEZONE, ("Europe/Berlin",)),
)


def choose(rng: Random, spec: api.ServiceSpec, older: Sequence[str]) -> None:
    """Replace a spec's labels. It only depends on `older` services, which prevents cycles."""
    service_labels = spec.annotations.labels
    service_labels.clear()
    if spec.WhichOneof("mode") in _JOBS and rng.random() < 0.5:  # noqa: PLR2004
        service_labels[labels.CRON] = rng.choice(list(SCHEDULES))
        for name, choices in _OPTIONS:
            if rng.random() < 0.3:  # noqa: PLR2004
                service_labels[name] = rng.choice(choices)
    if older and rng.random() < 0.3:  # noqa: PLR2004
        names = rng.sample(older, k=min(len(older), rng.choice((1, 1, 2))))
        service_labels[labels.DEPENDS_ON] = dependencies.to_label(
            {name: rng.choice(list(Condition)) for name in names}
        )
