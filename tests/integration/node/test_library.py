"""Run the example in docs/reference/python-api.md and stop it with Ctrl+C."""

import signal
import subprocess
import sys

from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT


def test_documented_example_runs_until_ctrl_c():
    _, _, rest = (ROOT / "docs/reference/python-api.md").read_text().partition("```python\n")
    with RealNode() as node:
        config = (
            f'NodeConfig(state_dir=Path("{node.state_dir}"),'
            f' listen_control_api=Path("{node.socket}"), listen_remote_api="{node.remote}")'
        )
        text = rest.partition("```")[0]
        assert 'NodeConfig(state_dir=Path("/var/lib/swarmd"))' in text
        program = node.root / "program.py"
        program.write_text(text.replace('NodeConfig(state_dir=Path("/var/lib/swarmd"))', config))
        with subprocess.Popen(
            [sys.executable, str(program)],
            stdout=subprocess.PIPE,
            env=node.environment | {"PYTHONPATH": str(ROOT)},
        ) as process:
            assert process.stdout is not None
            assert b"ready\n" == process.stdout.readline()
            process.send_signal(signal.SIGINT)
            assert 0 == process.wait(60)
