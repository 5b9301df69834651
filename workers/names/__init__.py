"""A small DNS server for the names of services, on each node that carries networks.

    nginx ─▶ 10.20.0.2:53 ─▶ Server ─▶ Desk ─▶ answers, from the Picture
                                          └──▶ HostServers, for all other names

It is a process of its own: it answers while the agent restarts, from the file that the agent keeps,
and however it ends, it takes nothing along.

    messages        packets to questions, answers to packets (pure)
    picture         what a manager last told, by name (pure)
    answers         a question, and who asks, to the answer (pure): the list of all forms of names
    desk            where a question arrives, and who answers it
    server          UDP and TCP
    exchange        a question to another server
    host_servers    the host's own name servers, asked for everything else; loops end there
    redirect        port 53 of the node's own addresses, led here by nftables
    following       the agent's file, read again when it was replaced

Who asks is in notes that the agent makes (swarmd/state/dns_clients.py), and so is where host processes listen
(swarmd/state/dynamic_ports.py).
"""
