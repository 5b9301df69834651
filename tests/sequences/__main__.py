"""Run sequences of commands and faults on real nodes, as root."""

import argparse
import sys

from swarmd.system.sandbox import namespaces
from tests.sequences import plans
from tests.sequences.host import unmet_requirement
from tests.sequences.model import World
from tests.sequences.runner import Runner
from tests.sequences.steps import Step
from tests.support.host import mounts


def _sequence(text: str) -> str:
    try:
        for step in text.split(";"):
            Step.parse(step.strip(), World(), 1)
    except KeyError as error:
        raise argparse.ArgumentTypeError(f"invalid step or name {error}") from error
    return text


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.sequences", description=__doc__)
    add = parser.add_argument
    add("--enumerate", nargs="?", const=".", metavar="REGEX", help="each operation with each fault")
    add("--power", nargs="?", const=".", metavar="REGEX", help="each operation with a power cut")
    add("--disk", choices=plans.DISKS, help="for --power and --replay; default: all, or the first")
    add("--seeds", type=int, default=0, metavar="N", help="the number of random sequences")
    add("--first-seed", type=int, default=1, metavar="N", help="default: %(default)s")
    add("--steps", type=int, default=25, metavar="N", help="per seed; default: %(default)s")
    add("--replay", type=_sequence, action="append", default=[], metavar="'STEP; STEP'")
    add("--nodes", type=int, default=Runner.nodes, metavar="N", help="default: %(default)s")
    add("--release", default="", help="a version or commit to test instead of the working tree")
    add("--rootless", action="store_true", help="run every node as a regular user")
    add("--timeout", type=float, default=Runner.timeout, help="seconds; default: %(default)s")
    add("-v", "--verbose", action="store_true", help="print each step")
    return parser


def main() -> int:
    parser = _parser()
    args = parser.parse_args()
    seeds = range(args.first_seed, args.first_seed + args.seeds)
    disks = [args.disk] if args.disk else plans.DISKS
    selected = [plans.replay(text, disks[0], rootless=args.rootless) for text in args.replay]
    selected += [plans.seeded(seed, args.steps, rootless=args.rootless) for seed in seeds]
    if args.enumerate:
        selected += plans.enumeration(args.enumerate, rootless=args.rootless)
    for disk in disks if args.power else ():
        selected += plans.power_cuts(disk, args.power, rootless=args.rootless)
    if not selected:
        parser.error("select steps with --enumerate, --power, --seeds or --replay")
    if reason := unmet_requirement():
        parser.error(reason)
    namespaces.create(namespaces.MOUNT)
    mounts.hide_node()
    return 1 if Runner(args.nodes, args.release, args.timeout, args.verbose).run(selected) else 0


if __name__ == "__main__":
    sys.exit(main())
