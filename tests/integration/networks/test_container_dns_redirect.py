"""The redirect of 127.0.0.11 in a network namespace that simulates a container."""

import asyncio
import contextlib
from pathlib import Path

from tests.support.network.dns_peers import EXTERNAL_NAME, query, upstream
from tests.support.network.networks import lan
from workers.agent.executors.docker.dns import redirect

ENGINE, NODE = "10.9.9.1", "10.9.9.2"


async def test_no_query_fails_while_the_redirect_is_installed():
    with lan() as net, contextlib.ExitStack() as stack:
        node, namespace = net.host(), f"/run/netns/{net.host().name}"
        stack.enter_context(upstream(f"/run/netns/{node.name}", node.address, NODE))
        stack.enter_context(upstream(namespace, "127.0.0.11", ENGINE))
        descriptor = stack.enter_context(Path(namespace).open("rb")).fileno()  # noqa: ASYNC230
        for allowed in ([ENGINE, NODE], [NODE]):  # the second time, as after an agent restart
            installation = asyncio.create_task(redirect.install(descriptor, node.address))
            while not installation.done():
                (answer,) = await asyncio.to_thread(query, namespace, EXTERNAL_NAME)
                assert answer in allowed
            await installation
