"""Rebuild shared clusters between tests, so that one failure does not cause others.

Before a test that uses real nodes from a module or package fixture, every node that the fixture
left ready must be ready again. If one is not, or if the previous test failed, the shared fixtures
are torn down, and pytest sets them up again.
"""

import contextlib
from collections import Counter
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Final

import pytest

from tests.support.nodes import node_registry

READY_SECONDS = 30.0
_MAX_FAILED_SETUPS: Final = 2  # each can take minutes


@dataclass
class _Fixture:
    request: Any
    nodes: list[Any]
    is_suspect: bool = False


class SharedFixtures:
    """The plugin."""

    def __init__(self) -> None:
        self._active: dict[pytest.FixtureDef[Any], _Fixture] = {}
        self._failed_setups: Counter[pytest.FixtureDef[Any]] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any], request: Any
    ) -> Generator[None, object, object]:
        if fixturedef.scope in {"function", "session"}:
            return (yield)
        fixture = self._active[fixturedef] = _Fixture(request, [])
        before = node_registry.nodes()
        try:
            value = yield
        except Exception:
            self._failed_setups[fixturedef] += 1
            fixture.is_suspect = self._failed_setups[fixturedef] < _MAX_FAILED_SETUPS
            raise
        fixture.nodes = [node for node in node_registry.nodes() - before if node.is_ready()]
        return value

    def pytest_fixture_post_finalizer(self, fixturedef: pytest.FixtureDef[Any]) -> None:
        self._active.pop(fixturedef, None)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, Any]:
        report = yield
        if report.failed:
            for fixture in self._used_by(item):
                fixture.is_suspect |= bool(fixture.nodes)
        return report

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        if all(map(_is_healthy, self._used_by(item))):
            return
        item.add_report_section("setup", "shared fixtures", "rebuilt for this test")
        # Nodes also leave state in the fixtures that they use, such as networks and engines.
        with contextlib.ExitStack() as stack:
            for fixturedef, fixture in self._active.items():
                stack.callback(fixturedef.finish, fixture.request)

    def _used_by(self, item: pytest.Item) -> list[_Fixture]:
        names = getattr(item, "fixturenames", ())
        return [fixture for key, fixture in self._active.items() if key.argname in names]


def _is_healthy(fixture: _Fixture) -> bool:
    if fixture.is_suspect:
        return False
    try:
        for node in fixture.nodes:
            node.wait_ready(seconds=READY_SECONDS)
    except AssertionError:
        return False
    return True
