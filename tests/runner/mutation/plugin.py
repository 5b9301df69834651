"""A pytest plugin that runs the collected tests against a random sample of mutants.

Tests are collected once. Each mutant runs in a forked process, with only the tests that reach its
statement, and stops at the first failure. mutmut's own runner has no sampling, and runs every test
that calls the function. See docs/development/testing.md#mutation-testing.
"""

import os
import pickle
import signal
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import islice
from random import Random

import pytest
from _pytest.runner import runtestprotocol

from tests.runner.mutation.mutants import OPERATORS, Mutant, find_mutants, install, install_probes

Tests = dict[int, float]  # CPU seconds, by index in the session
_ALL_PASSED = -1


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--mutants", type=int, default=300, help="the size of the sample")
    parser.addoption("--seed", type=int, default=1, help="the seed of the sample")
    parser.addoption("--mutate", action="append", default=[], metavar="PATH[:LINE]")
    kinds = sorted({kind for _, kind, _ in OPERATORS})
    parser.addoption("--kind", action="append", default=[], choices=kinds)
    parser.addoption("--budget", type=float, default=10, help="CPU seconds of tests per mutant")
    parser.addoption("--show-caught", action="store_true", help="also list the caught mutants")


def pytest_runtestloop(session: pytest.Session) -> bool:
    if session.testsfailed:
        raise session.Interrupted("errors during collection")
    options = session.config.option
    write = session.config.get_terminal_writer().line
    population = list(find_mutants(options.mutate, options.kind))
    sample = Random(options.seed).sample(population, min(options.mutants, len(population)))
    write(f"Testing {len(sample)} of {len(population)} mutants with seed {options.seed}")
    coverage = _in_child(_find_covering_tests, session.items, sample)
    if isinstance(coverage, str):
        pytest.exit(f"{coverage} fails without a mutant", 1)
    outcomes, killers = Counter(), defaultdict(set)
    for number, (mutant, tests) in enumerate(zip(sample, coverage, strict=True), 1):
        chosen = _choose(tests, killers[mutant.path], options.budget)
        failed = _test_mutant(session.items, mutant, chosen, write)
        outcome = {_ALL_PASSED: "survived", None: "timed out"}.get(failed, "failed")
        outcomes[outcome] += 1
        killers[mutant.path].add(failed)
        if outcome == "survived":
            write(f"Mutant {number} survived {len(chosen)} of {len(tests)} tests: {mutant}")
        elif options.show_caught:
            test = session.items[failed].nodeid if outcome == "failed" else "a test"
            write(f"Mutant {number} {outcome} in {test}: {mutant}")
    caught = len(sample) - outcomes["survived"]
    write(
        f"Caught {caught} of {len(sample)} mutants ({caught / max(1, len(sample)):.1%}),"
        f" {outcomes['timed out']} of them by a timeout"
    )
    return True


def _test_mutant(items: list[pytest.Item], mutant: Mutant, tests: Tests, write) -> int | None:
    """Run `_find_failing_test`, but ignore a test that fails in this order without the mutant."""
    while (failed := _in_child(_find_failing_test, items, mutant, tests)) in tests:
        prefix = dict(islice(tests.items(), list(tests).index(failed) + 1))
        control = _in_child(_find_failing_test, items, None, prefix)
        if control not in tests:
            break
        write(f"Ignoring {items[control].nodeid}, which depends on the order of the tests")
        del tests[control]
    return failed


def _choose(tests: Tests, killers: set[int], budget: float) -> Tests:
    """Fill the budget with tests that caught another mutant of the file, then the fastest."""
    chosen, total = {}, 0.0
    for index in sorted(tests, key=lambda index: (index not in killers, tests[index])):
        if total + tests[index] <= budget:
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


def _find_failing_test(items: list[pytest.Item], mutant: Mutant | None, tests: Tests) -> int:
    """Return the index of the first test that fails. A timeout kills the process."""
    if mutant and tests:
        install(mutant.path, mutant.mutated_source())
    for index, seconds in tests.items():
        signal.setitimer(signal.ITIMER_PROF, 2 + 5 * seconds)
        signal.setitimer(signal.ITIMER_REAL, 15 + 50 * seconds)
        if not _passes(items[index]):
            return index
    return _ALL_PASSED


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
