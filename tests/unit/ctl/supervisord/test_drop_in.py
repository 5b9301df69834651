from pathlib import Path

import pytest

from swarmd.ctl.supervisord import drop_in
from swarmd.state.state_dir import StateDir

RELEASED = """\
# swarmd runs this unit's programs. To undo that: swarmd rollback --to supervisord app
[Unit]
Wants=swarmd.service swarmd-resume.service
After=swarmd.service swarmd-resume.service

[Service]
Type=notify
NotifyAccess=exec
PIDFile=
RemainAfterExit=no
ExecStart=
ExecStart=/opt/swarmd/latest/bin/python -EPm swarmd.supervisor_unit hold /run/a /var/lib/swarmd app
ExecStop=
KillSignal=SIGTERM
KillMode=mixed
TimeoutStopSec=infinity
RestartPreventExitStatus=78
ReadWritePaths=-/run/swarmd-stacks
"""
CURRENT = drop_in.render(
    StateDir(Path("/srv/my state")), "app", {"ReadOnlyPaths": "/"}, follows_node=True, reloads=True
)


@pytest.mark.parametrize("text", [RELEASED, CURRENT])
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("infinity", "300"),
        ("KillMode=mixed\n", ""),
        ("[Service]\n", "[Service]\n# mine\n"),
        ("After=swarmd.service", "After=db.service swarmd.service"),
        ("ExecStart=/", "ExecStart=nice /"),
    ],
)
def test_edit_is_told_from_what_swarmd_writes(text, old, new):
    assert not drop_in.is_edited(text)
    assert drop_in.is_edited(text.replace(old, new))
