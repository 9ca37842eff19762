"""Takes a lock, watches a key and reads records with a generated client.

See docs/operating/generated-clients.md.
"""

# The package `rivven_api` exists only once it has been generated.
# mypy: disable-error-code="import-not-found"

import base64
import os
import sys
from typing import TypeVar

from rivven_api import AuthenticatedClient
from rivven_api.api.keys import keys, poll_changes, txn
from rivven_api.api.locks import grant_lease, lock, revoke_lease
from rivven_api.api.monitoring import health
from rivven_api.api.records import read_records
from rivven_api.models import (
    ErrorBody,
    TxnBody,
    TxnCompareBody,
    TxnOperationBody,
    TxnPutBody,
)

NAME = "reports/daily"

T = TypeVar("T")


def must(answer: T | ErrorBody | None) -> T:
    """Returns the answer of a request, or ends the program with the node's code, message and remedy."""
    if answer is None or isinstance(answer, ErrorBody):
        sys.exit(f"not done: {answer}")
    return answer


def write_under_lock(client: AuthenticatedClient) -> None:
    """Writes the key only if this program still holds the lock. Longer work must renew the lease."""
    lease = must(grant_lease.sync(client=client, ttl_ms=30_000)).lease
    held = must(lock.sync(NAME, client=client, lease=lease, wait_ms=10_000))
    print("holds the lock with the fencing token", held.token)

    fence = TxnCompareBody(key=held.key, create_revision=held.token)
    write = TxnOperationBody(put=TxnPutBody(key=NAME, value="done"))
    if not must(txn.sync(client=client, body=TxnBody(compare=[fence], then=[write]))).succeeded:
        sys.exit("the lock was lost")
    must(revoke_lease.sync(lease, client=client))


def watch(client: AuthenticatedClient, from_revision: int) -> None:
    """Prints the next changes of the key. To keep watching, poll again from `next_revision`."""
    polled = must(poll_changes.sync(client=client, prefix=NAME, from_revision=from_revision, wait_ms=10_000))
    for revision in polled.revisions:
        for change in revision.changes:
            value = base64.b64decode(change.entry.value_base64) if change.entry else b""
            print(change.key, "is", value.decode())


def main() -> None:
    client = AuthenticatedClient(
        os.environ["RIVVEN_URL"], token=os.environ["RIVVEN_TOKEN"], raise_on_unexpected_status=True
    )
    print("the cluster is", must(health.sync(client=client)).state)

    before = must(keys.sync(client=client, prefix=NAME))
    write_under_lock(client)
    watch(client, before.revision + 1)

    for record in must(read_records.sync("orders", client=client, partition=0)).records:
        print("record", record.offset, "is", record.value)


if __name__ == "__main__":
    main()
