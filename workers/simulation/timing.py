"""What a service says of when it runs, at random: its schedule, and for whom its tasks wait."""

from collections.abc import Sequence
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import dependencies, labels
from swarmd.api.dependencies import Condition

_JOBS: Final = ("replicated_job", "global_job")
_TEXTS: Final = ("*/5 * * * * *", "*/20 * * * * *", "@every 10s", "* * * * *", "30 2 * * *")
_OPTIONS: Final = (
    (labels.CRON_OVERLAP, ("skip", "queue", "replace")),
    (labels.CRON_MISSED, ("run", "skip")),
    (labels.CRON_KEEP, ("0", "1", "3")),
    (labels.CRON_TIMEOUT, ("3s", "30s")),
    (labels.CRON_PAUSED, ("false", "false", "true")),
    (labels.CRON_ON_FAILURE, ("tell",)),
    (labels.CRON_TIMEZONE, ("Europe/Berlin",)),
)


def choose(random: Random, spec: api.ServiceSpec, older: Sequence[str]) -> None:
    """Labels anew; it waits for `older` services alone, so that none waits for itself."""
    told = spec.annotations.labels
    told.clear()
    if spec.WhichOneof("mode") in _JOBS and random.random() < 0.5:  # noqa: PLR2004
        told[labels.CRON] = random.choice(_TEXTS)
        for name, choices in _OPTIONS:
            if random.random() < 0.3:  # noqa: PLR2004
                told[name] = random.choice(choices)
    if older and random.random() < 0.3:  # noqa: PLR2004
        wanted = random.sample(older, k=min(len(older), random.choice((1, 1, 2))))
        told[labels.DEPENDS_ON] = dependencies.to_label(
            {name: random.choice(list(Condition)) for name in wanted}
        )
