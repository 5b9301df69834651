"""Move a host from `deploy/install` of the previous release to the Debian package, under systemd.

The tests share one guest and run in order. tests/packages covers what does not need systemd.
"""

from swarmd import __version__
from tests.vm.workload import APT, PREVIOUS_VERSION, install_package


def test_package_takes_over_and_keeps_processes(guest, workload, tmp_path):
    workload.deploy_on_previous_release()
    workload.record_change("before-package")
    workload.assert_intact()
    pids = workload.pids()
    install_package(guest, tmp_path)
    assert workload.pids() == pids
    workload.restart_node(__version__)


def test_unit_of_the_package_is_loaded_and_enabled(guest):
    unit = guest.check("systemctl show --property FragmentPath,UnitFileState --value swarmd")
    path, state = unit.split()
    assert path.removeprefix("/usr") == "/lib/systemd/system/swarmd.service"
    assert state == "enabled"


def test_rollback_to_the_previous_installation_keeps_processes(guest, workload):
    guest.check("/usr/lib/swarmd/install --back")
    workload.restart_node(PREVIOUS_VERSION)
    guest.check("/usr/lib/swarmd/install --back")


def test_reboot(guest, workload):
    guest.reboot()
    workload.assert_intact()


def test_purge_stops_the_tasks_and_keeps_the_state(guest):
    guest.check(f"{APT} purge swarmd")
    assert guest.run("pgrep -f '[r]edis-server|[s]upervisord'") == (1, "")
    assert guest.check("find /etc /opt /usr/local -name '*swarm*'") == ""
    guest.check("test -s /var/lib/swarmd/store/swarm.db")
