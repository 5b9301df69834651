"""Ask a manager what SwarmKit's own was asked, and compare the answers.

    python -m tests.swarmkit.compare --control unix:SOCK --remote HOST:PORT
    python -m tests.swarmkit.compare --control unix:SOCK --remote HOST:PORT --record FILE

One line for each difference, then "N of M probes agree". Codes and fields are compared exactly,
error sentences loosely. The manager should be fresh; its own nodes are drained meanwhile.
"""

import argparse
import difflib
import json
import re
import traceback
from pathlib import Path

import grpc

from tests.swarmkit.probes import service_changes, service_specs, watching  # noqa: F401 - they register
from tests.swarmkit.probes.cluster import Cluster
from tests.swarmkit.probes.responses import PROBES, WaitTimeoutError, error_result, normalize

ANSWERS = Path(__file__).with_name("answers.json")
SENTENCES = {"details", "message", "err"}
NOTHING = {"'(absent)'", "{}", "0.0", "[]"}  # Go sends some empty messages that mean none
LOOSE = 0.72  # two sentences this alike say the same


def ask(cluster, function):
    """What one probe found, as JSON has it."""
    try:
        result = normalize(function(cluster))
    except WaitTimeoutError as late:
        result = {"never came": str(late)}
    except grpc.RpcError as error:
        result = {"call failed": normalize(error_result(error))}
    except Exception as error:  # noqa: BLE001 - a broken answer is a difference, not the end
        frame = traceback.extract_tb(error.__traceback__)[-1]
        place = f"{Path(frame.filename).name}:{frame.lineno}"
        result = {"broke": normalize(f"{type(error).__name__}: {error} at {place}")}
    return json.loads(json.dumps(result, sort_keys=True))


def ask_all(control, remote):
    """Every probe's result by its name, in order."""
    cluster = Cluster(control, remote)
    cluster.prepare()
    try:
        return {f"{group}.{name}": ask(cluster, function) for group, name, function in PROBES}
    finally:
        cluster.restore()


def paths(value, at=""):
    """Each leaf of a JSON value with its path."""
    if isinstance(value, dict) and value:
        for key in sorted(value):
            yield from paths(value[key], f"{at}.{key}" if at else key)
    elif isinstance(value, list) and value:
        for index, item in enumerate(value):
            yield from paths(item, f"{at}[{index}]")
    else:
        yield at, value


def is_same(path, want, have):
    """Two leaves mean the same; of two sentences, that both are there."""
    if have == want or {repr(have), repr(want)} <= NOTHING:
        return True
    key = re.sub(r"\[\d+\]$", "", path).rpartition(".")[2]
    is_text = key in SENTENCES and isinstance(have, str) and isinstance(want, str)
    return is_text and (have in ("", "(absent)")) == (want in ("", "(absent)"))


def is_alike(one, other):
    words = [re.sub(r"[^a-z0-9 ]+", " ", str(text).lower()).split() for text in (one, other)]
    return difflib.SequenceMatcher(None, *words).ratio() >= LOOSE


def compare(expected, found):
    """Lines for what differs, and how many probes agree."""
    lines, agreeing = [], 0
    for name, want in expected.items():
        left, right = dict(paths(want)), dict(paths(found.get(name, {"missing": "no such probe"})))
        pairs = {
            path: (left.get(path, "(absent)"), right.get(path, "(absent)"))
            for path in sorted(left.keys() | right.keys())
        }
        differing = {path: pair for path, pair in pairs.items() if not is_same(path, *pair)}
        agreeing += not differing
        for path, (one, other) in differing.items():
            lines.append(f"{name}: {path or 'result'}: expected {shown(one)}, got {shown(other)}")
        for path, (one, other) in pairs.items():
            if path not in differing and one != other and not is_alike(one, other):
                lines.append(
                    f"{name}: wording of {path}: expected {shown(one)}, got {shown(other)}"
                )
    return lines, agreeing


def shown(value):
    text = json.dumps(value)
    return text if len(text) <= 200 else text[:200] + "…"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--control", required=True)
    parser.add_argument("--remote", required=True)
    parser.add_argument("--record", type=Path, metavar="FILE", help="write the answers there")
    options = parser.parse_args()
    found = ask_all(options.control, options.remote)
    if options.record:
        options.record.write_text(json.dumps({"probes": found}, indent=1) + "\n")
        return
    expected = json.loads(ANSWERS.read_text())["probes"]
    lines, agreeing = compare(expected, found)
    print(*lines, f"{agreeing} of {len(expected)} probes agree", sep="\n")


if __name__ == "__main__":
    main()
