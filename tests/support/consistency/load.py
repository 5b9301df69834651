"""Generate control API load, record every call, and check the history for consistency.

load = Load(nodes, clients=3, timeout=15)      # uses configs, or pass registers=Services()
load.start()
...
load.stop()
load.check()                                   # fails on lost or reordered writes
"""

import contextlib
import itertools
import random
import threading
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final

import grpc

from swarmd import api
from tests.support.consistency.history import Call, History, describe, find_violations
from tests.support.consistency.registers import Configs, Registers
from tests.support.nodes.cluster import RealNode, wait

_RECONNECT_SECONDS: Final = 0.1  # constant handshakes would slow down a recovering manager
_OUTCOMES: Final = {
    grpc.StatusCode.NOT_FOUND: "absent",
    grpc.StatusCode.ALREADY_EXISTS: "exists",
    grpc.StatusCode.UNKNOWN: "stale",  # update out of sequence
}


class Load:
    """Concurrent clients that share a small set of registers."""

    def __init__(
        self,
        nodes: Sequence[RealNode],
        clients: int,
        timeout: float,
        registers: Registers | None = None,
    ) -> None:
        self.history = History()
        self._nodes = nodes
        self._timeout = timeout
        self._registers = registers or Configs()
        self._prefix = f"r{random.randrange(1 << 40):x}"  # avoid names left by earlier runs
        self._serial = itertools.count()
        self._stopped = threading.Event()
        self._errors: list[Exception] = []
        self._threads = [
            threading.Thread(target=self._run, args=(number,), daemon=True)
            for number in range(clients)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the clients after their active calls finish."""
        self._stopped.set()
        for thread in self._threads:
            thread.join(2 * self._timeout)
            assert not thread.is_alive(), "a client did not stop"
        if self._errors:
            raise self._errors[0]

    def wait_written(self, count: int = 3, seconds: float = 60.0) -> float:
        """Wait for `count` new writes to be acknowledged and return the elapsed seconds."""
        since = time.monotonic()
        return wait(
            lambda: self._errors or len(self.history.acknowledged(since)) >= count,
            f"{count} writes",
            seconds,
        )

    def check(self) -> dict[str, Any]:
        """Read every register, check the history, and return the remaining objects by name."""
        reader = self._client(0)
        for name in self._names():
            wait(lambda name=name: reader.read(name) is not None, f"a last read of {name}")
        reader.close()
        violations = find_violations(self.history.calls)
        assert [] == violations, f"{violations}\n{describe(self.history.calls)}"
        return reader.known

    def _names(self) -> list[str]:
        return [f"{self._prefix}-{number}" for number in range(self._registers.count)]

    def _client(self, number: int) -> "_Client":
        return _Client(self.history, self._registers, self._nodes, number, self._timeout)

    def _run(self, number: int) -> None:
        client = self._client(number)
        rng, names = random.Random(number), self._names()
        try:
            while not self._stopped.wait(self._registers.pause_seconds):
                client.step(rng.choice(names), f"{number}.{next(self._serial)}", rng)
        except Exception as error:  # noqa: BLE001  re-raised by stop()
            self._errors.append(error)
        finally:
            client.close()


class _Client:
    """A client that switches to the next manager when its manager becomes unavailable."""

    def __init__(
        self,
        history: History,
        registers: Registers,
        nodes: Sequence[RealNode],
        number: int,
        timeout: float,
    ) -> None:
        self.known: dict[str, Any] = {}
        self._history = history
        self._registers = registers
        self._timeout = timeout
        self._nodes = itertools.cycle(
            [*nodes[number % len(nodes) :], *nodes[: number % len(nodes)]]
        )
        self._node = nodes[0]
        self._session: Any = None
        self._control: Any = None

    def step(self, name: str, value: str, rng: random.Random) -> None:
        known = self.known.get(name)
        if known is None or rng.random() < 0.3:
            if self.read(name) == "absent":
                self.create(name, value, rng)
        elif rng.random() < 0.8:
            self.update(known, value, rng)
        else:
            self.remove(known)

    def read(self, name: str) -> str | None:
        """Read a register and return "ok", "absent", or None if the call failed."""
        call = self._history.begin(name, "read")
        response, _ = self._call("List", filters={"names": [name]})
        if response is None:
            return None
        obj = next(iter(getattr(response, f"{self._field}s")), None)
        self._cache(name, obj)
        if obj is None:
            self._history.end(call, "absent")
        else:
            value = obj.spec.annotations.labels["v"]
            self._history.end(call, "ok", value=value, id=obj.id, version=self._version(obj))
        return call.outcome

    def create(self, name: str, value: str, rng: random.Random) -> None:
        spec = self._registers.new(name, value, rng)
        call = self._history.begin(name, "create", value=value)
        self._record(call, *self._call("Create", spec=spec))

    def update(self, known: Any, value: str, rng: random.Random) -> None:
        spec = type(known.spec)()
        spec.CopyFrom(known.spec)
        self._registers.change(spec, value, rng)
        expectation = {"id": known.id, "expected": self._version(known)}
        call = self._history.begin(spec.annotations.name, "update", value=value, **expectation)
        target = {f"{self._field}_id": known.id, f"{self._field}_version": known.meta.version}
        self._record(call, *self._call("Update", spec=spec, **target))

    def remove(self, known: Any) -> None:
        call = self._history.begin(known.spec.annotations.name, "remove", id=known.id)
        self._record(call, *self._call("Remove", **{f"{self._field}_id": known.id}))

    def close(self) -> None:
        session, self._session, self._control = self._session, None, None
        if session is not None:
            session.close()

    @property
    def _field(self) -> str:
        return self._registers.kind.lower()

    def _version(self, obj: Any) -> int:
        """Return the object's version, or 0 if the manager can also change it."""
        return obj.meta.version.index if self._registers.only_clients_write else 0

    def _record(self, call: Call, response: Any, error: Any) -> None:
        if response is not None:
            obj = getattr(response, self._field, None)
            self._cache(call.name, obj)
            fields = {"id": obj.id, "version": obj.meta.version.index} if obj else {}
            self._history.end(call, "ok", **fields)
        elif error is not None and error.code() in _OUTCOMES:
            self._cache(call.name, None)
            self._history.end(call, _OUTCOMES[error.code()])

    def _cache(self, name: str, obj: Any) -> None:
        self.known.pop(name, None)
        if obj is not None:
            self.known[name] = obj

    def _call(self, verb: str, **fields: Any) -> tuple[Any, Any]:
        """Return (response, error). Both are None if the connection could not be opened."""
        method = f"{verb}{self._registers.kind}{'s' * (verb == 'List')}"
        request = getattr(api, f"{method}Request")(**fields)
        started = datetime.now(UTC)
        try:
            if self._control is None:
                self._node, self._session = next(self._nodes), contextlib.ExitStack()
                self._control = self._session.enter_context(self._node.control())
            return getattr(self._control, method)(request, timeout=self._timeout), None
        except OSError:
            self._back_off()
            return None, None
        except grpc.RpcError as error:
            code = error.code()  # type: ignore[attr-defined]
            assert code is not grpc.StatusCode.DEADLINE_EXCEEDED, (
                f"{method} on {self._node.socket} timed out:"
                f" sent at {started:%T.%f}, failed at {datetime.now(UTC):%T.%f}"
            )
            if code in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED}:
                self._back_off()
            return None, error

    def _back_off(self) -> None:
        self.close()
        time.sleep(_RECONNECT_SECONDS)
