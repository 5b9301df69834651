"""The backend for clusters with several managers. etcd stores the data and elects the leader.

    leader                       the election key: the leader's node ID, deleted with its lease
    store/version                the version of the last transaction, in decimal
    store/data-keys              the IDs of the data keys in use (see KeyRecord)
    store/resealed               marks a transaction that only re-encrypts objects
    held/<etcd member ID>        the IDs of the data keys on that member's disk
    store/objects/<kind>/<id>    the object's version (8 bytes), then the encrypted object

A commit is one etcd transaction that writes the rows and the new version. It has two conditions.
The election key must be the one that this manager created, so a deposed leader cannot write. The
stored version must be the previous one, so a commit that is retried after a lost response is
applied only once. Followers watch the keys; all writes of a commit share one etcd revision.
"""

from swarmd.store.etcd.backend import EtcdBackend
from swarmd.store.etcd.client import EtcdClient
from swarmd.store.etcd.lease import EtcdLease

__all__ = ["EtcdBackend", "EtcdClient", "EtcdLease"]
