"""OpenSSH on the systems of a Cloud.

allow_login(node1, node2, "10.0.0.2")    # on node1, ssh://10.0.0.2 now logs in as root
"""

from tests.packages.system import System, SystemdSystem

INSTALL_SSH = "[ -e /usr/sbin/sshd ] || { apt-get update && apt-get install -y openssh-server; }"
"""`allow_login` runs this. It is faster to run it once, on a server that is then copied."""


def allow_login(client: System, server: SystemdSystem, address: str, user: str = "root") -> None:
    """Let the client's root log in to a server. Another user is created, and may use sudo."""
    client.check("command -v ssh || { apt-get update && apt-get install -y openssh-client; }")
    key = client.check("""
        mkdir -p ~/.ssh
        [ -e ~/.ssh/id_ed25519 ] || ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
        cat ~/.ssh/id_ed25519.pub
    """)
    server.check(f"""
        {INSTALL_SSH}
        systemctl start ssh
        if ! id {user}; then
          useradd --create-home {user}
          echo '{user} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{user}
        fi
        mkdir -p ~{user}/.ssh
        echo '{key}' >>~{user}/.ssh/authorized_keys
    """)
    host_key = server.check("cat /etc/ssh/ssh_host_ed25519_key.pub")
    client.check(f"echo '{address} {host_key}' >>~/.ssh/known_hosts; ssh {user}@{address} true")
