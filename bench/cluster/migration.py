"""The interruptions of a migration from Docker Swarm.

Usage: python -m bench.cluster.migration [--hosts 3]

The guide's commands run on real Docker Engines in network namespaces. A client sends up to ten
requests a second through Traefik and an application to Redis. For comparison, the same run first
restarts Docker on the manager. Requires root, Traefik and the programs that the full test suite
uses.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from typing import Final

import click

from tests.interop.migration.shop import Site, docker_site

_INTERVAL_SECONDS: Final = 0.1
_STEADY_SECONDS: Final = 20.0  # longer than Traefik's refresh interval
_MAX_SECONDS: Final = 400.0


def measure(site: Site, step: Callable[[], None]) -> str:
    """Run a step, and send requests until they have succeeded for a while."""
    successes, failures = [time.monotonic()], []
    with ThreadPoolExecutor(1) as pool:
        running, disturbed = pool.submit(step), successes[0]
        while (now := time.monotonic()) < disturbed + _STEADY_SECONDS:
            if now > successes[0] + _MAX_SECONDS:
                raise click.ClickException("the site has not recovered")
            succeeded = site.visit(site.manager.address, timeout=1)
            (successes if succeeded else failures).append(time.monotonic())
            if not (running.done() and running.result() is None and succeeded):
                disturbed = now
            time.sleep(_INTERVAL_SECONDS)
    site.wait_serving()
    longest = max(after - before for before, after in pairwise(successes))
    span = failures[-1] - failures[0] if failures else 0
    return f"longest gap {longest:4.1f} s, {len(failures)} failed requests within {span:.1f} s"


def steps(site: Site) -> Iterator[tuple[str, Callable[[], None]]]:
    guide, manager = site.guide, site.manager

    def restart_docker() -> None:
        manager.engine.stop()
        manager.engine.start()

    yield "Docker: restart the manager's engine", restart_docker
    yield "2. Replace the manager", guide.replace_manager
    if guide.workers:
        yield "3. Pair each worker", guide.pair_workers
        yield "4. Move the networks", guide.move_networks
        yield "5. Convert each host", guide.convert_hosts


@click.command()
@click.option("--hosts", default=3, type=click.IntRange(1, 30), help="The size of the swarm.")
def main(hosts: int) -> None:
    with docker_site(hosts, traefik=True) as site:
        click.echo(f"Docker Engine {site.manager.engine.api.version()['Version']}")
        click.echo(site.guide.preview())
        for name, step in steps(site):
            click.echo(f"{name:38}{measure(site, step)}")
        click.echo(site.manager.sh("swarmctl service ls; swarmctl node ls"))
        for host in site.hosts:
            click.echo(
                f"{host.name}: swarm mode {host.engine.api.info()['Swarm']['LocalNodeState']}"
            )


if __name__ == "__main__":
    main()
