"""A decorator for tests of code that mostly waits."""

import functools

from workers.simulation.loop import VirtualLoop


def virtual_time(test):
    """Run an async test on a loop in which sleeping takes no real time."""

    @functools.wraps(test)
    def run(**arguments):
        VirtualLoop().run(test(**arguments))

    return run
