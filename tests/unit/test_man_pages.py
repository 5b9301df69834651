"""The man pages that are generated from the commands' help."""

import shutil
import subprocess

import click
import pytest

from docs.man_pages import render, write_pages


def test_every_command_has_a_page_that_names_its_relatives(tmp_path):
    write_pages(tmp_path)
    references = (tmp_path / "swarmctl-service.1").read_text().partition(".SH SEE ALSO")[2]
    assert r"swarmctl\fR(1)" in references
    assert r"swarmctl\-service\-create\fR(1)" in references
    assert r"\-\-replicas" in (tmp_path / "swarmctl-service-create.1").read_text()
    assert not (tmp_path / "swarmd-unit.1").exists(), "the command is hidden"


@pytest.mark.skipif(not shutil.which("man"), reason="man is not installed")
@pytest.mark.parametrize("text", [".so file", "'quoted' `x`", r"a\nb \fB", "--flag ~/^", "a|b"])
def test_help_is_printed_literally(tmp_path, text):
    command = click.Command(
        "x", help=f"Summary.\n\n{text}", params=[click.Option(["-f"], help=text)]
    )
    page = tmp_path / "x.1"
    page.write_text(render(click.Context(command, info_name="x"), []))
    assert subprocess.check_output(["man", "--local-file", page], text=True).count(text) == 2
