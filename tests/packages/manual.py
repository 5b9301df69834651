"""The code blocks of the manual, and the steps that several suites take from it."""

from tests.support.manual.doc_page import code_blocks
from tests.support.paths import ROOT

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
README = (ROOT / "README.md").read_text()
TUTORIAL = (ROOT / "docs/cluster/tutorial.md").read_text()
NEVER = "0 0 29 2 *"
# Tests trigger the jobs themselves, and a job refuses a second run during a scheduled one.
POSTPONE_JOBS = (
    f"sed -i 's/ schedule: .*/ schedule: {NEVER}/' /usr/share/doc/swarmd/docs/examples/*/*.yml"
)
CURL = "curl -fsS --max-time 20"
HAS_THREE_MANAGERS = "[ $(swarmctl node ls | grep -cE 'Ready.*(Leader|Reachable)') = 3 ]"


def blocks(heading, page=TUTORIAL):
    """Return the code blocks of a section. Tests unpack them, so that none is left out."""
    return code_blocks(page, heading)


def placement(server, service):
    listing = f"swarmctl service ps {service} -f desired-state=running --format '{{{{.Node}}}}'"
    return sorted(server.check(listing).split())
