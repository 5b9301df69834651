"""Special characters in gRPC targets and supervisord values."""

import configparser
from pathlib import Path

import grpc
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from supervisor.options import UnhosedConfigParser

from swarmd.system.escaping import from_supervisor_value, grpc_target, supervisor_value

LINE = st.text(st.characters(min_codepoint=32, exclude_characters="\x7f\x85\u2028\u2029"))


@pytest.mark.parametrize("name", ["node#1", "a?b=c", "%41", "a b", "a,b", "häuschen", "[x];'\""])
def test_grpc_target_supports_special_characters(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    socket = tmp_path / name / "s"
    server = grpc.server(None)
    server.add_insecure_port(grpc_target(socket))
    server.start()
    try:
        assert socket.is_socket()
        with grpc.insecure_channel(grpc_target(socket)) as channel:
            grpc.channel_ready_future(channel).result(10)
    finally:
        server.stop(None)


@given(LINE)
@example("rack\u00a0#4")  # a no-break space
def test_supervisord_reads_the_original_value(text: str) -> None:
    conf = UnhosedConfigParser()
    conf.read_string(f"[supervisord]\nx=<{supervisor_value(text)}>")
    assert f"<{text}>" == conf.saneget("supervisord", "x", expansions={"here": "/here"})


@given(LINE)
def test_supervisor_value_round_trip(text: str) -> None:
    conf = configparser.RawConfigParser()
    conf.read_string(f"[a]\nx=<{supervisor_value(text)}>")
    assert f"<{text}>" == from_supervisor_value(conf["a"]["x"])


@pytest.mark.parametrize("text", ["a\nb", "a\rb", "a\0b"])
def test_control_characters_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="line break"):
        supervisor_value(text)
