"""Build and read blocks of log lines."""

import contextlib

from swarmd import api
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Origin, Passage

OUT, ERR = api.LogStream.LOG_STREAM_STDOUT, api.LogStream.LOG_STREAM_STDERR


def passage(task_id, seconds, data, stream=OUT, attributes=()):
    return Passage(int(seconds * 10**9), stream, data, Origin("", "", task_id, attributes))


async def single_lines(blocks):
    """Yield one message for each line, as Docker's clients receive them."""
    async with contextlib.aclosing(blocks):
        async for block in blocks:
            for line in log_blocks.split(block):
                yield line
