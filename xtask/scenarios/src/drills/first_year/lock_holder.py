"""Holds a lock over HTTPS, and writes keys and records under it.

    python3 lock_holder.py URL

It reads the files `token` and `ca.pem` of its directory, and writes nothing while the file `quiet` exists there.
Each request opens a connection, so OpenSSL verifies the name and the chain of every node again and again.
It prints `holds TOKEN`, `wrote KEY`, `rests`, `lost` and `distrusts CAUSE`.
"""

import http.client
import itertools
import json
import ssl
import sys
import time
import urllib.parse
from pathlib import Path
from typing import Any

ADDRESS = urllib.parse.urlsplit(sys.argv[1]).netloc
TTL_S = 20
TIMEOUT_S = 5
NUMBERS = itertools.count(1)


class UnavailableError(Exception):
    """The request may succeed if it is repeated."""


class LostError(Exception):
    """Another client may hold the lock."""


def send(method: str, path: str, body: object = None) -> Any:
    context = ssl.create_default_context(cafile="ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    connection = http.client.HTTPSConnection(ADDRESS, timeout=TIMEOUT_S, context=context)
    headers = {"Authorization": f"Bearer {Path('token').read_text().strip()}"}
    try:
        connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        answer = json.load(response)
    except (OSError, http.client.HTTPException) as error:
        if isinstance(error, ssl.SSLCertVerificationError):
            print(f"distrusts {error}", flush=True)
        raise unavailable(path, error) from error
    finally:
        connection.close()
    if response.status >= 500 or response.status == 429:
        raise unavailable(path, answer)
    if response.status < 400:
        return answer
    if answer["code"] in ("lease-not-found", "lock-lost"):
        raise LostError
    raise RuntimeError(f"{method} {path}: {answer}")


def unavailable(path: str, cause: object) -> UnavailableError:
    print(f"{time.strftime('%T')} {path}: {cause}", file=sys.stderr)
    time.sleep(0.2)
    return UnavailableError()


def write(place: Any) -> None:
    """Writes one key, under the condition that the lock is still held, and one record."""
    key = f"year/{next(NUMBERS)}"
    fence = {"key": place["key"], "create_revision": place["token"]}
    transaction = {"compare": [fence], "then": [{"put": {"key": key, "value": "kept"}}]}
    if not send("POST", "txn", transaction)["succeeded"]:
        raise LostError
    send("POST", "records/year", {"records": [{"value": key}]})
    print(f"wrote {key}", flush=True)


def hold(lease: int) -> None:
    """Takes the lock, and works until the cluster or the clock says that the lease has ended."""
    place: Any = {"token": None}
    renewed = time.monotonic()
    while time.monotonic() - renewed < TTL_S:
        try:
            sent = time.monotonic()
            send("POST", f"leases/{lease}")
            renewed = sent
            if place["token"] is None:
                place = send("POST", f"locks/primary?lease={lease}&stay=true")
                if place["token"] is not None:
                    print(f"holds {place['token']}", flush=True)
            elif Path("quiet").exists():
                print("rests", flush=True)
            else:
                write(place)
            time.sleep(0.3)
        except UnavailableError:
            pass
        except LostError:
            return


def main() -> None:
    while True:
        try:
            lease = send("POST", f"leases?ttl_ms={TTL_S * 1000}")["lease"]
        except UnavailableError:
            continue
        hold(lease)
        print("lost", flush=True)


if __name__ == "__main__":
    main()
