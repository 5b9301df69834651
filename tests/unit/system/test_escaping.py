"""Odd paths and values reach the programs that read them, letter by letter."""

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
def test_grpc_finds_a_socket_below_any_directory(tmp_path: Path, name: str) -> None:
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
@example("rack\u00a0#4")  # pasted: its space does not break
def test_supervisord_reads_a_value_as_it_was(text: str) -> None:
    conf = UnhosedConfigParser()
    conf.read_string(f"[supervisord]\nx=<{supervisor_value(text)}>")
    assert f"<{text}>" == conf.saneget("supervisord", "x", expansions={"here": "/here"})


@given(LINE)
def test_what_a_conf_says_is_known_again(text: str) -> None:
    conf = configparser.RawConfigParser()
    conf.read_string(f"[a]\nx=<{supervisor_value(text)}>")
    assert f"<{text}>" == from_supervisor_value(conf["a"]["x"])


@pytest.mark.parametrize("text", ["a\nb", "a\rb", "a\0b"])
def test_a_value_of_several_lines_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="line end"):
        supervisor_value(text)
