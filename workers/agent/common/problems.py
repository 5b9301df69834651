"""The current problems of this node, which the agent reports to its parent and the managers."""

from typing import Final

from swarmd.common.concurrency import Changes
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind, clean

log = get_logger(__name__)
_MAX_LISTED: Final = 10


class Problems:
    """The problems that the agent's components have recorded. Use it only on the event loop."""

    def __init__(self) -> None:
        self._messages: dict[ProblemKind, dict[str, str]] = {kind: {} for kind in ProblemKind}
        self.changes = Changes()
        """Notified when a problem is recorded, changed or cleared."""

    def set(self, kind: ProblemKind, message: str, *, source: str = "") -> None:
        """Record a problem, or clear it if the message is empty. Log when it starts and ends.

        Components that detect the same kind independently each pass their own `source`. The problem
        lasts until all have cleared it, and the message of the earliest is reported.
        """
        messages, message = self._messages[kind], clean(message)
        previous = messages.get(source, "")
        if message == previous:
            return
        if message:
            messages[source] = message
            if not previous:
                log.warning("node has a problem", extra=fields(kind=kind, reason=message))
        else:
            del messages[source]
            log.info("node problem is resolved", extra=fields(kind=kind, reason=previous))
        self.changes.notify()

    @property
    def current(self) -> dict[ProblemKind, str]:
        """The message of each current problem."""
        return {
            kind: texts[0] + (f" (and {len(texts) - 1} more)" if texts[1:] else "")
            for kind in ProblemKind
            if (texts := self._distinct(kind))
        }

    @property
    def details(self) -> list[tuple[ProblemKind, str]]:
        """The current problems, with a separate message for each action that keeps failing."""
        return [(kind, text) for kind in ProblemKind for text in self._distinct(kind)[:_MAX_LISTED]]

    def _distinct(self, kind: ProblemKind) -> list[str]:
        texts = list(dict.fromkeys(self._messages[kind].values()))
        return texts if kind.is_repeated_failure else texts[:1]
