"""Run the probes against a manager and compare the results with those recorded from SwarmKit.

    python -m tests.interop.swarmkit.compare --control unix:SOCK --remote HOST:PORT
    python -m tests.interop.swarmkit.compare --control unix:SOCK --remote HOST:PORT --record FILE

Prints one line per difference, then "N of M probes agree". Codes and fields must match exactly, and
error messages approximately. Use a new manager: its nodes are drained while the probes run.
"""

import argparse
import difflib
import json
import re
import traceback
from pathlib import Path

import grpc

from tests.interop.swarmkit.probes import service_changes, service_specs, watching  # noqa: F401 - registers probes
from tests.interop.swarmkit.probes.cluster import Cluster
from tests.interop.swarmkit.probes.responses import (
    PROBES,
    WaitTimeoutError,
    error_result,
    normalize,
)

ANSWERS = Path(__file__).with_name("answers.json")
MESSAGE_KEYS = {"details", "message", "err"}
EMPTY_VALUES = {"'(absent)'", "{}", "0.0", "[]"}  # SwarmKit sends some unset fields as empty
MIN_SIMILARITY = 0.72  # messages at least this similar are considered equivalent


def run_probe(cluster, function):
    """Run one probe and return its normalized JSON result."""
    try:
        result = normalize(function(cluster))
    except WaitTimeoutError as error:
        result = {"timed out": str(error)}
    except grpc.RpcError as error:
        result = {"call failed": normalize(error_result(error))}
    except Exception as error:  # noqa: BLE001 - report it as a difference and continue
        frame = traceback.extract_tb(error.__traceback__)[-1]
        location = f"{Path(frame.filename).name}:{frame.lineno}"
        result = {"probe failed": normalize(f"{type(error).__name__}: {error} at {location}")}
    return json.loads(json.dumps(result, sort_keys=True))


def run_probes(control, remote):
    """Run all probes in order and return their results by name."""
    cluster = Cluster(control, remote)
    cluster.prepare()
    try:
        return {f"{group}.{name}": run_probe(cluster, function) for group, name, function in PROBES}
    finally:
        cluster.restore()


def iter_leaves(value, prefix=""):
    """Yield (path, value) for each leaf of a JSON value."""
    if isinstance(value, dict) and value:
        for key in sorted(value):
            yield from iter_leaves(value[key], f"{prefix}.{key}" if prefix else key)
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            yield from iter_leaves(item, f"{prefix}[{index}]")
    else:
        yield prefix, value


def is_same(path, reference, actual):
    """Return whether two leaves are equivalent. Messages only need to be both present."""
    if actual == reference or {repr(actual), repr(reference)} <= EMPTY_VALUES:
        return True
    key = re.sub(r"\[\d+\]$", "", path).rpartition(".")[2]
    is_text = key in MESSAGE_KEYS and isinstance(actual, str) and isinstance(reference, str)
    return is_text and (actual in ("", "(absent)")) == (reference in ("", "(absent)"))


def is_similar(first, second):
    words = [re.sub(r"[^a-z0-9 ]+", " ", str(text).lower()).split() for text in (first, second)]
    return difflib.SequenceMatcher(None, *words).ratio() >= MIN_SIMILARITY


def compare(expected, results):
    """Return the report lines and the number of probes that agree."""
    lines, agreeing = [], 0
    for name, reference in expected.items():
        left, right = (
            dict(iter_leaves(reference)),
            dict(iter_leaves(results.get(name, {"missing": "no such probe"}))),
        )
        pairs = {
            path: (left.get(path, "(absent)"), right.get(path, "(absent)"))
            for path in sorted(left.keys() | right.keys())
        }
        differing = {path: pair for path, pair in pairs.items() if not is_same(path, *pair)}
        agreeing += not differing
        for path, (first, second) in differing.items():
            lines.append(
                f"{name}: {path or 'result'}:"
                f" expected {format_value(first)}, got {format_value(second)}"
            )
        for path, (first, second) in pairs.items():
            if path not in differing and first != second and not is_similar(first, second):
                lines.append(
                    f"{name}: wording of {path}:"
                    f" expected {format_value(first)}, got {format_value(second)}"
                )
    return lines, agreeing


def format_value(value):
    text = json.dumps(value)
    return text if len(text) <= 200 else text[:200] + "…"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--control", required=True)
    parser.add_argument("--remote", required=True)
    parser.add_argument("--record", type=Path, metavar="FILE", help="write the results to FILE")
    options = parser.parse_args()
    results = run_probes(options.control, options.remote)
    if options.record:
        options.record.write_text(json.dumps({"probes": results}, indent=1) + "\n")
        return
    expected = json.loads(ANSWERS.read_text())["probes"]
    lines, agreeing = compare(expected, results)
    print(*lines, f"{agreeing} of {len(expected)} probes agree", sep="\n")


if __name__ == "__main__":
    main()
