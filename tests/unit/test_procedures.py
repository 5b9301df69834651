"""Check that a test reads each section of a procedure that has code blocks.

Those tests unpack the blocks of a section, so they fail if it gets another one.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.manual.doc_page import DocPage, code_blocks
from tests.support.paths import ROOT

SUITES = {
    "cluster/maintenance.md": ["procedures", "rolls/reboots", "rolls/steps", "upgrade"],
    "cluster/tutorial.md": ["examples/growth", "tutorial"],
    "features/backup.md": ["database", "examples/pages", "procedures", "upgrade"],
    "server/from-supervisord.md": ["programs", "supervisor_package", "supervisor_site"],
    "server/install.md": ["installation"],
    "server/upgrade.md": ["examples/pages", "upgrade"],
}


@pytest.mark.parametrize("page", SUITES)
def test_every_section_with_code_is_executed(page: str):
    source = "".join((ROOT / f"tests/packages/{name}.py").read_text() for name in SUITES[page])
    names = re.findall(r'blocks\("([^"]+)"', source)
    headings = tuple(name.replace(r"\n", "\n") for name in names)
    sections = filter(code_blocks, DocPage(page).text.split("\n## "))
    assert [text.splitlines()[0] for text in sections if not text.startswith(headings)] == []


@pytest.mark.skipif(not shutil.which("apt-get"), reason="not installed: apt-get")
@pytest.mark.parametrize("page", ["cluster/maintenance.md", "reference/swarmctl.md"])
def test_patch_command_installs_a_new_kernel(page: str, tmp_path: Path):
    package = "Package: {}\nVersion: {}\nArchitecture: all\nFilename: x\nSize: 1\n{}\n\n".format
    (tmp_path / "status").write_text(package("kernel", 1, "Status: install ok installed"))
    (tmp_path / "Packages").write_text(
        package("kernel", 2, "Depends: kernel-2") + package("kernel-2", 2, "")
    )
    (tmp_path / "conf").write_text(f'Dir "{tmp_path}"; Dir::State::status "{tmp_path}/status";')
    (command,) = re.findall(r"'apt-get update && (.*)'", DocPage(page).text)

    output = subprocess.check_output(
        [*command.split(), "--simulate", f"--with-source={tmp_path}/Packages"],
        env={"APT_CONFIG": f"{tmp_path}/conf"},
        text=True,
    )

    assert "Inst kernel-2 " in output
