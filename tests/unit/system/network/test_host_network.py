"""Discovery of the host's name servers."""

from swarmd.system.network.host_network import read_name_servers


def test_name_servers_behind_a_stub_are_found(tmp_path):
    files = {
        "etc/resolv.conf": "nameserver 127.0.0.53\n#nameserver 10.9.9.9\nnameserver 10.0.0.999\n",
        "run/systemd/resolve/resolv.conf": "nameserver 10.0.0.2 # 10.9.9.9\nnameserver fd00::1\n",
        "run/systemd/resolve/netif/3": "LLMNR=yes\nSERVERS=10.1.0.2:853#dns.test 10.1.0.3\n",
        "run/systemd/netif/links/2": "DNS=10.2.0.2\nNTP=10.9.9.9\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    servers = set(map(str, read_name_servers(tmp_path)))
    assert {"10.0.0.2", "10.1.0.2", "10.1.0.3", "10.2.0.2"} == servers
