"""Check that a test reads each section of a procedure that has code blocks.

Those tests unpack the blocks of a section, so they fail if it gets another one.
"""

import re

import pytest

from tests.support.doc_page import DocPage, code_blocks
from tests.support.paths import ROOT

SUITES = {
    "getting-started/installation.md": ["installation"],
    "getting-started/tutorial.md": ["tutorial"],
    "migration/from-supervisord.md": ["programs", "supervisor_package"],
    "operations/backup.md": ["procedures", "upgrade"],
    "operations/maintenance.md": ["rolls/reboots", "upgrade"],
    "operations/upgrading.md": ["rolls/upgrades", "upgrade"],
    "reference/rolls.md": ["procedures", "upgrade"],
}


@pytest.mark.parametrize("page", SUITES)
def test_every_section_with_code_is_executed(page: str):
    source = "".join((ROOT / f"tests/packages/{name}.py").read_text() for name in SUITES[page])
    headings = tuple(re.findall(r'blocks\("([^"]+)"\)', source))
    sections = filter(code_blocks, DocPage(page).text.split("\n## "))
    assert [text.splitlines()[0] for text in sections if not text.startswith(headings)] == []
