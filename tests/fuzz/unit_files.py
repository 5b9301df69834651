"""Fuzz target: a unit file is either rejected with its location or becomes a deployable stack."""

from swarmd.ctl.importers import sources, systemd
from swarmd.ctl.importers.systemd_file import Unit
from tests.support.objects.conversion import Conversion

SEEDS = [
    b"[Service]\nExecStart=-/bin/a 'b c' \\\n# d\n \\x41\\u00e9 $E ${F} %i %H {{ \\;\n",
    b'[Service]\nExecStart=a\nEnvironment="A=1 2" B=%p\nEnvironmentFile=-/e\nUser=u\nGroup=g\n',
    b"[Service]\nExecStart=a\nMemoryMax=1.5G\nCPUQuota=50%\nLimitAS=1M:infinity\nTasksMax=9\n",
    b"[Service]\nType=notify\nExecStart=a\nRestart=always\nRestartSec=1min 2s\nTimeoutSec=5\n",
    b"[Service]\nExecStart=a\nCapabilityBoundingSet=~CAP_KILL\nRuntimeDirectory=a/b\nUMask=07\n",
    b"[Service]\nExecStart=a\nWorkingDirectory=/a\nSupplementaryGroups=a b\nKillSignal=INT\n",
    b"[Service]\nExecStart=a\nProtectHome=tmpfs\nReadOnlyPaths=-/a '/b,c'\nStateDirectory=a:b\n",
    b"[Service]\nExecStart=a\nBindPaths=/a:/b/c -/d\nTemporaryFileSystem=/b:ro,size=1M,mode=700\n",
    b"[Unit]\nAfter=b\nConditionPathExists=|!/a\n[Service]\nType=oneshot\nExecStart=a ; b\n",
    b"[Service]\nExecStart=a\nSuccessExitStatus=2\n[Timer]\nOnCalendar=Mon *-*-1..7 0/2:05 UTC\n",
]


def check(data: bytes) -> None:
    unit = Unit("web@a.service")
    try:
        source = sources.decode(unit.name, data + b"\n\n[Service]\nUnknownSetting=1")
        unit.add(source)
        if timer := unit.sections.pop("Timer", None):
            unit.timers.append(Unit("web@a.timer", files=unit.files))
            unit.timers[0].sections["Timer"] = timer
        draft = systemd.convert([unit], "UTC")
    except sources.ConversionError:
        return
    assert Conversion(draft.write(), []).container().args
    location, last_line = source.lines()[-1]
    if last_line == "UnknownSetting=1":  # unless a byte order mark changed the encoding
        assert any(warning.startswith(f"{location}: ") for warning in draft.warnings())
