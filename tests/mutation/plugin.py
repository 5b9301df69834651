"""A pytest plugin that runs the collected tests against a random sample of mutants.

Tests are collected once. Each mutant runs in a forked process, with only the tests that reach its
statement. See docs/development/mutation.md.
"""

import os
import pickle
import signal
import time
from collections.abc import Callable
from random import Random

import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.mutants import Mutant, find_mutants, install, install_probes

Tests = dict[int, float]  # CPU seconds, by index in the session


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--mutants", type=int, default=300, help="the size of the sample")
    parser.addoption("--seed", type=int, default=1, help="the seed of the sample")
    parser.addoption("--mutate", action="append", default=[], metavar="PATH[:LINE]")
    parser.addoption("--budget", type=float, default=10, help="CPU seconds of tests per mutant")


def pytest_runtestloop(session: pytest.Session) -> bool:
    if session.testsfailed:
        raise session.Interrupted("errors during collection")
    options = session.config.option
    write = session.config.get_terminal_writer().line
    population = list(find_mutants(options.mutate))
    sample = Random(options.seed).sample(population, min(options.mutants, len(population)))
    write(f"Testing {len(sample)} of {len(population)} mutants with seed {options.seed}")
    coverage = _in_child(_find_covering_tests, session.items, sample)
    if isinstance(coverage, str):
        pytest.exit(f"{coverage} fails without a mutant", 1)
    caught, killers = 0, set()
    for number, (mutant, tests) in enumerate(zip(sample, coverage, strict=True), 1):
        chosen = _choose(tests, {index for path, index in killers if path == mutant.path}, options)
        failed = _in_child(_find_failing_test, session.items, mutant, chosen)
        if failed == -1:
            write(f"Mutant {number} survived {len(chosen)} of {len(tests)} tests: {mutant}")
        else:
            caught += 1
            killers.add((mutant.path, failed))
    write(f"Caught {caught} of {len(sample)} mutants ({caught / max(1, len(sample)):.1%})")
    return True


def _choose(tests: Tests, killers: set[int], options) -> Tests:
    """Fill the budget with tests that caught another mutant of the file, then the fastest."""
    chosen, total = {}, 0.0
    for index in sorted(tests, key=lambda index: (index not in killers, tests[index])):
        if total + tests[index] <= options.budget:
            chosen[index] = tests[index]
            total += tests[index]
    return chosen


def _find_covering_tests(items: list[pytest.Item], sample: list[Mutant]) -> list[Tests] | str:
    """Return the tests that reach each mutant, or the ID of a test that fails."""
    reached, coverage = set(), [{} for _ in sample]
    for path in {mutant.path for mutant in sample}:
        install_probes(path, [pair for pair in enumerate(sample) if pair[1].path == path], reached)
    for index, item in enumerate(items):
        reached.clear()
        started = time.process_time()
        if not _passes(item):
            return item.nodeid
        for number in reached:
            coverage[number][index] = time.process_time() - started
    return coverage


def _find_failing_test(items: list[pytest.Item], mutant: Mutant, tests: Tests) -> int:
    """Return the index of the first test that fails, or -1. A timeout kills the process."""
    if tests:
        install(mutant.path, mutant.mutated_source())
    for index, seconds in tests.items():
        signal.setitimer(signal.ITIMER_PROF, 2 + 5 * seconds)
        signal.setitimer(signal.ITIMER_REAL, 15 + 50 * seconds)
        if not _passes(items[index]):
            return index
    return -1


def _passes(item: pytest.Item) -> bool:
    return not any(report.failed for report in runtestprotocol(item, log=False))


def _in_child(function: Callable, *arguments: object):
    """Call a function in a forked process. Return its result, or None if a timer killed it."""
    read_end, write_end = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            result = function(*arguments)
        except BaseException as error:  # noqa: BLE001 - raised again in the parent
            result = RuntimeError(repr(error))
        with open(write_end, "wb") as pipe:  # noqa: PTH123
            pickle.dump(result, pipe)
        os._exit(0)
    os.close(write_end)
    with open(read_end, "rb") as pipe:  # noqa: PTH123
        data = pipe.read()
    os.waitpid(pid, 0)
    result = pickle.loads(data) if data else None
    if isinstance(result, RuntimeError):
        raise result
    return result
