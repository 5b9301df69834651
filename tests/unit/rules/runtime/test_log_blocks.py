"""Blocks of log lines on the wire."""

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import log_blocks, task_logs
from tests.support.objects.log_lines import ERR, OUT, passage

PASSAGES = st.lists(
    st.builds(
        passage,
        st.just("task"),
        st.integers(0, 1 << 32),
        st.binary(min_size=1),
        st.sampled_from([OUT, ERR]),
        st.just((("key", "value"),)),
    ),
    min_size=1,
)


@given(PASSAGES)
def test_block_survives_a_relay(passages):
    relayed = api.SubscribeLogsMessage(messages=[log_blocks.pack(passages)]).SerializeToString()
    (block,) = api.SubscribeLogsMessage.FromString(relayed).messages
    assert passages == log_blocks.unpack(block)


def test_split_gives_plain_messages_of_one_line():
    long = b"x" * log_blocks.MAX_LINE_BYTES
    block = log_blocks.pack([passage("a", 1, b"1\r2\n\n"), passage("a", 2, long + b"y\nz", ERR)])
    lines = [(1, OUT, b"1\r2\n"), (1, OUT, b"\n"), (2, ERR, long), (2, ERR, b"y\n"), (2, ERR, b"z")]
    assert list(log_blocks.split(block)) == [
        api.LogMessage(context={"task_id": "a"}, timestamp={"seconds": at}, stream=to, data=data)
        for at, to, data in lines
    ]


def test_blocks_are_accepted_only_on_request():
    options = api.LogSubscriptionOptions()
    task_logs.set_until(options, times.timestamp(5))
    assert not log_blocks.are_accepted(options)
    log_blocks.accept(options)
    assert (True, (0, 5)) == (log_blocks.are_accepted(options), task_logs.time_range(options))
