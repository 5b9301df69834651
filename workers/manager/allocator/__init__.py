"""Addresses and ports before placement: what a task needs from the cluster before it needs a node.

    ports.py        which published ports are taken, and what a service's endpoint should be (pure)
    networks.py     which networks services, tasks and nodes are put on, or why they wait (pure)
    news.py         which changes matter here (pure)
    allocator.py    gives networks their subnets, services their endpoints, nodes and tasks their
                    addresses, and moves each NEW task on to PENDING

A task that needs neither ports nor networks does not come here: whoever makes it takes it on to
PENDING in the same transaction. Watchers see both states, and the store writes it once less.

The subnet of a network is chosen by `workers.manager.ipam.subnets`, an address by `address_book`, which
the scheduler uses as well: it gives a node its address together with the task that needs it.
Networks have subnets once a node carries them, which Docker Engines in the swarm do. Before that a
task that asks for one stays NEW, and its status says why.
"""
