"""Elects a leader, which writes the key `report` under its fencing token. All copies watch that key.

    SSL_CERT_FILE=ca.pem RIVVEN_TOKEN=... python3 leader.py NAME https://node1:9640 https://node2:9640 ...

On a node's own machine, http://127.0.0.1:9640 works too.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import sys
import threading
import time
import urllib.error
import urllib.request
from typing import Any, NoReturn

NAME, *NODES = sys.argv[1:]
AUTHORIZATION = {"Authorization": f"Bearer {os.environ['RIVVEN_TOKEN']}"}
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
BROKEN = (OSError, http.client.HTTPException)


class LostError(Exception):
    """The lease has ended, so another copy may lead."""


def say(text: str) -> None:
    os.write(1, f"{text}\n".encode())


def send(method: str, path: str, body: str = "", timeout: float = 4, tries: int = sys.maxsize) -> Any:
    """Tries the nodes in turn. Every request of this program may be executed twice."""
    for _ in range(tries):
        node = NODES[0]
        request = urllib.request.Request(node + path, body.encode(), AUTHORIZATION, method=method)
        try:
            try:
                answer = OPENER.open(request, timeout=timeout)
                return answer if method == "GET" else json.load(answer)
            except urllib.error.HTTPError as error:
                if error.code >= 500 or error.code == 429:
                    raise
                refusal = json.load(error)
        except BROKEN as error:
            print(f"{node}: {error}", file=sys.stderr)
            skip(node)
            continue
        if refusal["code"] in ("lease-not-found", "lock-lost"):
            raise LostError
        raise RuntimeError(f"{refusal['message']}; {refusal['remedy']}")
    return None


def skip(node: str) -> None:
    NODES[:] = sorted(NODES, key=lambda other: other == node)
    time.sleep(0.2)


def lead(lease: int) -> NoReturn:
    """Waits for its turn, then works. Renews the lease about once a second."""
    place: dict[str, Any] = {"token": None}
    while place["token"] is None:
        send("POST", f"/v1/leases/{lease}")
        place = send("POST", f"/v1/elections/reporter?lease={lease}&wait_ms=1000&stay=true", NAME)
    say(f"leads with token {place['token']}")
    # The cluster checks the token together with the write, so even a suspended leader cannot write late.
    fence = {"key": place["key"], "create_revision": place["token"]}
    while True:
        put = {"key": "report", "value": f"{NAME} {place['token']} {time.ctime()}"}
        if not send("POST", "/v1/txn", json.dumps({"compare": [fence], "then": [{"put": put}]}))["succeeded"]:
            raise LostError
        time.sleep(1)
        send("POST", f"/v1/leases/{lease}")


def watch() -> NoReturn:
    """Prints each value once, and continues at another node where the last one has stopped."""
    resume = ""
    while True:
        # A node sends at least a comment every 15 s.
        with send("GET", f"/v1/watch?key=report{resume}", timeout=20) as lines:
            node, event = lines.url.partition("/v1/")[0], {}
            try:
                for line in lines:
                    if line != b"\n":
                        field, _, text = line.decode().partition(":")
                        event[field] = text.strip()
                        continue
                    data = json.loads(event.get("data", "{}"))
                    entries = data.get("entries") or [change["entry"] for change in data.get("changes", [])]
                    for entry in filter(None, entries):
                        say(f"sees {base64.b64decode(entry['value_base64']).decode(errors='replace')}")
                    if "id" in event:
                        # An empty id means that the history is gone: begin with the current keys.
                        resume = event["id"] and f"&from_revision={int(event['id']) + 1}"
                    event = {}
            except BROKEN:
                pass
        skip(node)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    threading.Thread(target=watch, daemon=True).start()
    while True:
        lease = send("POST", "/v1/leases?ttl_ms=6000")["lease"]
        try:
            lead(lease)
        except LostError:
            say("has lost its lease")
        except (KeyboardInterrupt, SystemExit):
            # Lets the next copy lead at once.
            with contextlib.suppress(LostError):
                send("DELETE", f"/v1/leases/{lease}", tries=len(NODES))
            return


if __name__ == "__main__":
    main()
