"""Scripts that give a server the firewall and the background jobs of a provider's image."""

LIMIT_SSH = """
    apt-get update
    apt-get install -y ufw
    ufw default allow incoming
    ufw default allow routed
    ufw limit ssh
    ufw --force enable
"""
REJECTED_LOGINS = "iptables -nvxL ufw-user-limit | awk '/REJECT/ { print $1 }'"
_LOCKS = "/var/lib/dpkg/lock-frontend /var/lib/apt/lists/lock /var/cache/apt/archives/lock"
_HOLD = """
import fcntl, subprocess, sys
files = [open(path, "w") for path in sys.argv[2:]]
for file in files:
    fcntl.lockf(file, fcntl.LOCK_EX)
subprocess.run(["systemd-notify", "--ready"])
subprocess.run(["sh", "-c", f"until {sys.argv[1]}; do sleep 0.2; done"])
"""


def hold_apt_locks(until: str) -> str:
    """Return a script that holds the locks, as automatic upgrades do, until a condition is true."""
    options = "--unit=upgrades --property=Type=notify --property=NotifyAccess=all"
    return f"systemd-run {options} python3 -c '{_HOLD}' '{until}' {_LOCKS}"
