"""Allocation of subnets, addresses and published ports, before tasks are scheduled.

The allocator moves a task from NEW to PENDING once its network resources are allocated. A task that
needs no ports or networks bypasses it: the orchestrator moves that task to PENDING in the
transaction that creates it, which saves a write.

Subnets and addresses come from `workers.manager.common.ipam`. A network gets its subnet only when
some node supports its driver. Until then, its tasks stay NEW with the reason in their status.
"""
