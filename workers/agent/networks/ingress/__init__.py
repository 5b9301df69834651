"""Published ports: each is open on this node, whichever nodes the tasks are on.

The kernel leads the connections (nftables), so they and new ones go on while no agent runs. Nothing
here is on their way.

    plan        from what managers tell to where each port leads (pure)
    ruleset     … to one table of rules (pure); tables says it to `nft` (pure)
    mesh        the loop: looks, plans, changes the table; closes a task before it is stopped
    rules       the table in the kernel, and who else changed it
    ways        the way back to the node that a connection came from
    pulse       which nodes answer
    neighbours  which other programs have published ports; listeners reads who listens
    hearing     which tasks do not listen yet
    settling    how long a closed task is still on somebody's way; farewell: … found by name
    conntrack   connections that wait for nobody are forgotten; netlink has the messages
    programs    runs `nft` and `ip`
"""
