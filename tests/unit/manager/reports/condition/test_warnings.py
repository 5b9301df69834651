"""Tests for cluster health warnings."""

from dataclasses import replace

from workers.manager.reports.condition.warnings import ClusterState, Validity, build_warnings

DAY = 86400.0
NOW = 1_700_000_000.0
HEALTHY = ClusterState(created=NOW - DAY, last_backup=None, root=Validity(0, NOW + 3650 * DAY))


def warnings_for(**changes) -> list[tuple[str, str]]:
    warnings = build_warnings(replace(HEALTHY, **changes), NOW)
    return [(warning.sentence, warning.command) for warning in warnings]


def test_healthy_cluster_has_no_warnings():
    assert [] == warnings_for()


def test_backup_is_overdue_after_a_week():
    ((message, command),) = warnings_for(created=NOW - 8 * DAY)
    assert ("there is no backup of this cluster", "swarmctl backup cluster.backup") == (
        message,
        command,
    )
    assert "the last backup is 9 days old" == warnings_for(last_backup=NOW - 9 * DAY)[0][0]
    assert [] == warnings_for(last_backup=NOW - 6 * DAY, created=0)


def test_overdue_certificate_is_reported():
    assert [] == warnings_for(certificates={"one": Validity(NOW - 80 * DAY, NOW + 10 * DAY)})
    ((message, command),) = warnings_for(
        certificates={"one": Validity(NOW - 85 * DAY, NOW + 5 * DAY)}
    )
    assert "the certificate of one expires in 5 days and was not renewed in time" == message
    assert "swarmctl node inspect one" == command
    assert "has expired" in warnings_for(certificates={"one": Validity(0, NOW - 1)})[0][0]


def test_only_earliest_expiring_certificates_are_listed():
    expiring = {f"n{days}": Validity(0, NOW + days * DAY) for days in range(2, 12)}
    messages = [message for message, _ in warnings_for(certificates=expiring)]
    assert 4 == len(messages)
    assert messages[0].startswith("the certificate of n2 expires in 2 days")
    assert messages[-1].startswith("7 more certificates")


def test_expiring_root_suggests_rotation():
    assert "swarmctl ca rotate" == warnings_for(root=Validity(0, NOW + 100 * DAY))[0][1]


def test_lagging_manager_is_reported():
    assert [] == warnings_for(lags={"two": 1.0})
    assert "manager two is 12 s behind the leader" in warnings_for(lags={"two": 12.3})[0][0]
