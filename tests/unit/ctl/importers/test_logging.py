"""Tests for converting the log settings of supervisord programs and systemd units."""

import pytest

from tests.support.objects.conversion import START, WEB

ROTATION = {"max-size": "50m", "max-file": "11"}


def driver_of(result) -> tuple[str, dict[str, str]]:
    driver = result.spec.task.log_driver
    return driver.name, dict(driver.options)


@pytest.mark.parametrize(
    ("lines", "name", "options"),
    [
        (
            "stdout_logfile=/l/%(program_name)s.log",
            "file",
            {"stdout-path": "/l/web.log", **ROTATION},
        ),
        ("stdout_logfile=/l/A\nredirect_stderr=true", "file", {"path": "/l/A", **ROTATION}),
        (
            "stdout_logfile=/l/o\nstderr_logfile=/l/e",
            "file",
            {"stdout-path": "/l/o", "stderr-path": "/l/e", **ROTATION},
        ),
        (
            "stderr_logfile=/l/%(process_num)d\nstderr_logfile_maxbytes=0",
            "file",
            {"stderr-path": "/l/{{add .Task.Slot -1}}", "max-size": "-1"},
        ),
        (
            "stdout_logfile=/l/o\nstdout_logfile_maxbytes=1MB\nstdout_logfile_backups=0",
            "file",
            {"stdout-path": "/l/o", "max-size": "1m", "max-file": "1"},
        ),
        (
            "stdout_logfile=syslog\nstderr_syslog=true",
            "syslog",
            {"tag": "web", "syslog-facility": "user"},
        ),
        ("stdout_logfile=/dev/stdout\nstdout_logfile_maxbytes=0", "", {}),
        ("stdout_logfile=NONE\nredirect_stderr=true", "none", {}),
    ],
)
def test_program_log_settings_are_preserved(convert_program, lines, name, options):
    result = convert_program(WEB + lines)
    assert (name, options) == driver_of(result)
    assert [] == result.warnings


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        ("stdout_logfile=/l/o\nstdout_syslog=true", "stdout_syslog"),
        ("stdout_logfile=/l/o\nstderr_logfile=syslog", "stderr_logfile"),
        ("stdout_logfile=/l/o\nstdout_logfile_backups=1\nstderr_logfile=/l/e", "stderr_logfile"),
        ("stdout_logfile=/dev/tty1", "stdout_logfile"),
    ],
)
def test_program_log_setting_without_equivalent_is_reported(convert_program, lines, key):
    (warning,) = convert_program(WEB + lines).warnings
    assert f" {key} " in warning


@pytest.mark.parametrize(
    ("lines", "name", "options"),
    [
        ("", "", {}),
        ("StandardOutput=journal", "journald", {}),
        ("SyslogIdentifier=shop-%N", "journald", {"tag": "shop-web"}),
        ("StandardOutput=append:/l/%N", "file", {"path": "/l/web", "max-size": "-1"}),
        ("StandardError=append:/l/e", "file", {"stderr-path": "/l/e", "max-size": "-1"}),
        ("StandardOutput=null\nStandardError=inherit", "none", {}),
    ],
)
def test_unit_log_settings_are_preserved(convert_unit, lines, name, options):
    result = convert_unit(START + lines)
    assert (name, options) == driver_of(result)
    assert [] == result.warnings


@pytest.mark.parametrize(
    "lines",
    [
        "StandardOutput=truncate:/l/o",
        "StandardOutput=append:/l/o\nStandardError=journal",
        "SyslogIdentifier=two words",
    ],
)
def test_unit_log_setting_without_equivalent_is_reported(convert_unit, lines):
    (warning,) = convert_unit(START + lines).warnings
    assert lines.splitlines()[-1].partition("=")[0] in warning
