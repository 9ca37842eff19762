"""Client of the HTTPS API, with fail-over between the nodes and transactions that are applied once."""

import base64
import http.client
import json
import ssl
import threading
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, urlencode

Json = dict[str, Any]

# Time after which a node counts as frozen. One that has lost its quorum says so earlier.
ATTEMPT_S = 5


class UnavailableError(Exception):
    """No node has answered in time. A write may have been applied."""


class RefusedError(Exception):
    def __init__(self, body: Json) -> None:
        super().__init__(f"{body['message']}; {body['remedy']}")
        self.code: str = body["code"]


def value(entry: Json) -> bytes:
    return base64.b64decode(entry["value_base64"])


def put(key: str, data: bytes, lease: int | None = None) -> Json:
    return {"put": {"key": key, "value_base64": base64.b64encode(data).decode(), "lease": lease}}


class PerThread(threading.local):
    def __init__(self) -> None:
        self.connections: dict[str, http.client.HTTPSConnection] = {}
        self.session, self.seq, self.used = 0, 0, float("-inf")


class Api:
    def __init__(self, node: str, token: str, ca: str | None) -> None:
        self.nodes = [node]
        self.tls = ssl.create_default_context(cafile=ca)
        self.headers = {"Authorization": f"Bearer {token}"}
        self.local = PerThread()

    def find_nodes(self) -> None:
        members = self.call("GET", "members")["members"]
        self.nodes = [member["api_address"] for member in members if member["api_address"]] or self.nodes

    def call(self, method: str, path: str, body: bytes = b"", **query: Any) -> Json:
        """Repeats the request on the nodes in turn for 10 s, so it must be safe to repeat."""
        target = f"/v1/{quote(path)}?{urlencode(query)}"
        wait_s = query.get("wait_ms", 0) / 1000
        deadline = time.monotonic() + wait_s + 10
        while True:
            node = self.nodes[0]
            try:
                status, answer = self._attempt(node, method, target, body, wait_s + ATTEMPT_S)
                if status == 200:
                    return answer
                failure: Exception = RefusedError(answer)
                if (status < 500 and status != 429) or answer["code"] == "session-lost":
                    raise failure
            except (OSError, http.client.HTTPException) as error:
                failure = error
            if time.monotonic() > deadline:
                raise UnavailableError(f"{method} {path}") from failure
            self.nodes = sorted(self.nodes, key=lambda other: other == node)
            time.sleep(0.05)

    def _attempt(self, node: str, method: str, target: str, body: bytes, limit_s: float) -> tuple[int, Json]:
        connection = self.local.connections.pop(node, None)
        connection = connection or http.client.HTTPSConnection(node, timeout=ATTEMPT_S, context=self.tls)
        connection.request(method, target, body, self.headers)
        connection.sock.settimeout(limit_s)
        answer = connection.getresponse()
        text = answer.read()
        self.local.connections[node] = connection
        if answer.status == 200:
            self.headers.setdefault("Rivven-Founding", answer.headers["Rivven-Founding"])
        return answer.status, json.loads(text)

    def succeeds(self, method: str, path: str, **query: Any) -> bool:
        """Renews or ends a lease, or releases a lock. False if the caller does not have it."""
        try:
            self.call(method, path, **query)
        except RefusedError as error:
            if error.code not in ("lease-not-found", "lock-not-held"):
                raise
            return False
        return True

    def grant(self, ttl_s: float) -> int:
        return int(self.call("POST", "leases", ttl_ms=int(ttl_s * 1000))["lease"])

    def txn(self, compare: Sequence[Json], then: Sequence[Json] = (), otherwise: Sequence[Json] = ()) -> Json:
        """Runs a transaction, which is applied once however often it is sent."""
        local, began = self.local, time.monotonic()
        # An expired session makes the outcome of a write unknown, so an idle one is not used again.
        if began - local.used > 30:
            local.session, local.seq = self.call("POST", "sessions")["session"], 0
        local.seq, local.used = local.seq + 1, began
        body = json.dumps({"compare": compare, "then": then, "otherwise": otherwise}).encode()
        return self.call("POST", "txn", body, session=local.session, seq=local.seq)

    def listing(self, prefix: str, **query: Any) -> tuple[int, list[Json]]:
        """Returns a revision, and all entries with the prefix at that revision."""
        query |= {"prefix": prefix, "limit": 1000}
        page = self.call("GET", "kv", **query)
        revision, entries = page["revision"], page["entries"]
        while page["more"]:
            page = self.call("GET", "kv", revision=revision, start_after=entries[-1]["key"], **query)
            entries += page["entries"]
        return revision, entries
