"""Checks of the page of a node in Chromium, for `cargo xtask browser`.

Usage: browser.py healthy | node-down  PORT  TOKEN_FILE  CA_FILE  SCREENSHOTS

PORT is the admin port on 127.0.0.1 of a node in a cluster of three. For `node-down`, node 1 is down.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from playwright.sync_api import Error, expect, sync_playwright  # type: ignore[import-not-found, unused-ignore]

HOST = "cluster.rivven.internal"

# Time limit of steps whose duration does not matter.
LIMIT_S = 120

# Markup that would add an element and run a script, if the page parsed it.
MARKUP = "<img src=x onerror=alert(1)><i>\"'&amp;"

FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    f"--host-resolver-rules=MAP {HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


class Node:
    """Admin API of the node whose page is checked."""

    def __init__(self, port: str, token: str) -> None:
        self.http = f"http://127.0.0.1:{port}/"
        self.https = f"https://{HOST}:{port}/"
        self.token = token

    def ask(self, method: str, path: str, body: str = "") -> Any:
        """Sends a request, and repeats it while the cluster is not ready for it."""
        headers = {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"{self.http}v1/{path}", body.encode(), headers, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        deadline = time.monotonic() + LIMIT_S
        while True:
            try:
                with opener.open(request, timeout=LIMIT_S) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as error:
                said = error.read().decode()
                is_early = error.code == 503 or "feature-not-finalized" in said
                if not is_early or time.monotonic() > deadline:
                    raise RuntimeError(f"{method} {path}: {said}") from error
                time.sleep(0.2)

    def lease(self) -> int:
        return int(self.ask("POST", "leases?ttl_ms=3600000")["lease"])

    def create_token(self, name: str, role: str, read: list[str]) -> str:
        return str(
            self.ask("POST", "tokens", json.dumps({"name": name, "role": role, "read": read}))["token"]
        )


def program(name: str, package: str) -> str:
    path = shutil.which(name)
    if path is None:
        sys.exit(f"error: {name} is not in PATH; install the package {package}")
    return path


@contextmanager
def chromium(authority: str | None) -> Iterator[Any]:
    """Tab of a browser with a new home, which trusts `authority`. No page may open a dialog, or throw."""
    with tempfile.TemporaryDirectory() as home, sync_playwright() as playwright:
        if authority is not None:
            store = Path(home, ".pki/nssdb")
            store.mkdir(parents=True)
            certutil = [program("certutil", "libnss3-tools"), "-d", f"sql:{store}"]
            subprocess.run([*certutil, "-N", "--empty-password"], check=True)
            subprocess.run([*certutil, "-A", "-n", "rivven", "-t", "C,,", "-i", authority], check=True)
        browser = playwright.chromium.launch(
            executable_path=program("chromium", "chromium"),
            args=FLAGS,
            env={"HOME": home, "PATH": os.environ["PATH"]},
        )
        page = browser.new_page(viewport={"width": 1120, "height": 800})
        page.set_default_timeout(LIMIT_S * 1000)
        faults: list[str] = []

        def dismiss(dialog: Any) -> None:
            faults.append(f"dialog: {dialog.message}")
            dialog.dismiss()

        def note_violation(line: Any) -> None:
            if "Content Security Policy" in line.text:
                faults.append(line.text)

        page.on("dialog", dismiss)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("console", note_violation)
        try:
            yield page
        except (AssertionError, Error):
            print(*faults, page.locator("body").inner_text(), sep="\n", file=sys.stderr)
            raise
        browser.close()
        assert not faults, faults


def sign_in(page: Any, token: str) -> None:
    page.get_by_label("Token", exact=True).fill(token)
    page.keyboard.press("Enter")


def change_token(page: Any, token: str) -> None:
    page.get_by_role("button", name="Use another token").click()
    sign_in(page, token)


def names(page: Any, listing: str) -> Any:
    return page.locator(f"#{listing} tbody th")


def narrow(page: Any, listing: str, prefix: str) -> None:
    page.get_by_label(f"Prefix of {listing}").fill(prefix)
    page.keyboard.press("Enter")


def states(page: Any) -> Any:
    return page.locator("#members td[data-label=State]")


def fill(node: Node) -> None:
    """Stores what a few applications would."""
    for key in ["config/currency", "config/limits/orders", "config/maintenance"]:
        node.ask("PUT", f"kv/{key}", "EUR")
    for worker in ["worker-1", "worker-2"]:
        lease = node.lease()
        node.ask("PUT", f"kv/services/billing/{worker}?lease={lease}", "10.0.0.7:8080")
        node.ask("POST", f"locks/nightly-report?lease={lease}&stay=true", worker)
        node.ask("POST", f"elections/billing?lease={lease}&stay=true", worker)
    node.ask("POST", "topics", json.dumps({"name": "orders", "partitions": 12, "replication_factor": 3}))


def shows_keys_locks_and_leases(page: Any, node: Node) -> None:
    page.goto(node.https)
    expect(page.locator("#state")).to_have_text("This node wants a token")
    expect(page.locator("#data")).to_be_hidden()
    sign_in(page, node.token)
    expect(page.locator("#state")).to_have_text("Healthy")
    expect(states(page)).to_have_text(["answers"] * 3)
    expect(names(page, "keys").first).to_have_text("config/currency")
    for listing, name in [("locks", "nightly-report"), ("elections", "billing")]:
        expect(names(page, listing)).to_have_text([name])
        expect(page.locator(f"#{listing} bdi")).to_have_text(["worker-1", "worker-2"])
    expect(page.locator("#leases tbody tr", has_text="3,600 s")).to_have_count(2)


def pages_by_prefix(page: Any, node: Node) -> None:
    jobs = [f"jobs/{number:02}" for number in range(25)]
    node.ask("POST", "txn", json.dumps({"then": [{"put": {"key": key, "value": ""}} for key in jobs]}))
    narrow(page, "keys", "jobs/")
    expect(names(page, "keys")).to_have_text(jobs[:20])
    page.locator("#keys").get_by_role("button", name="Next").click()
    expect(names(page, "keys")).to_have_text(jobs[20:])
    expect(page.locator("#keys").get_by_role("button", name="Next")).to_be_hidden()
    page.locator("#keys").get_by_role("button", name="Previous").click()
    expect(names(page, "keys")).to_have_text(jobs[:20])


def keeps_text_as_text(page: Any, node: Node) -> None:
    key = f"{MARKUP} #?%+/../\u202e\n"
    node.ask("POST", "txn", json.dumps({"then": [{"put": {"key": key, "value": f"</pre>{MARKUP}"}}]}))
    node.ask("POST", f"locks/markup?lease={node.lease()}", MARKUP)
    narrow(page, "keys", f"{MARKUP} #?%+")
    expect(names(page, "keys")).to_have_text([f"{MARKUP} #?%+/../\\u{{202e}}\\u{{a}}"])
    names(page, "keys").get_by_role("button").click()
    expect(page.locator("#value")).to_contain_text(f"</pre>{MARKUP}")
    narrow(page, "locks", "mark")
    expect(names(page, "locks")).to_have_text(["markup"])
    expect(page.locator("#locks bdi")).to_have_text([MARKUP])
    expect(page.locator("i, img:not(#ring)")).to_have_count(0)


def shows_only_what_a_token_may_read(page: Any, node: Node) -> None:
    change_token(page, node.create_token("eyes", "viewer", []))
    for listing in ["keys", "locks", "elections", "leases"]:
        expect(page.locator(f"#{listing}")).to_contain_text("This token may not read")
    expect(page.locator("#data tbody tr")).to_have_count(0)
    expect(page.locator("#value")).to_have_text("")
    expect(page.locator("#members")).to_be_visible()

    change_token(page, node.create_token("billing", "client", ["services/"]))
    expect(page.locator("#state")).to_have_text("Keys, locks and leases")
    expect(page.locator("#members")).to_be_hidden()
    narrow(page, "keys", "services/")
    expect(names(page, "keys")).to_have_text(["services/billing/worker-1", "services/billing/worker-2"])
    narrow(page, "keys", "config/")
    expect(page.locator("#keys")).to_contain_text("This token may not read")
    expect(names(page, "keys")).to_have_count(0)

    node.ask("DELETE", "tokens/billing")
    expect(page.locator("#state")).to_have_text("This node wants a token")
    expect(page.locator("#data")).to_be_hidden()


def refuses_an_unknown_authority(page: Any, node: Node) -> None:
    try:
        page.goto(node.https)
    except Error as error:
        assert "ERR_CERT_AUTHORITY_INVALID" in str(error), error
    else:
        raise AssertionError("this browser does not check certificates")


def healthy(node: Node, authority: str, screenshots: Path) -> None:
    fill(node)
    with chromium(None) as page:
        refuses_an_unknown_authority(page, node)
    with chromium(authority) as page:
        shows_keys_locks_and_leases(page, node)
        page.screenshot(path=screenshots / "healthy.png", full_page=True)
        print("the page shows keys, locks and leases over HTTPS")
        pages_by_prefix(page, node)
        keeps_text_as_text(page, node)
        page.screenshot(path=screenshots / "markup.png", full_page=True)
        print("listings come in pages, and text stays text")
        shows_only_what_a_token_may_read(page, node)
        print("a token sees only what it may read")


def node_down(node: Node, screenshots: Path) -> None:
    # The other nodes must have noticed, or they would have no problem to be marked for.
    deadline = time.monotonic() + LIMIT_S
    while not any(row["problems"] for row in node.ask("GET", "health")["nodes"]):
        assert time.monotonic() < deadline, "no node reports the missing member"
        time.sleep(0.2)
    with chromium(None) as page:
        page.goto(node.http)
        sign_in(page, node.token)
        expect(page.locator("#state")).to_have_text("Degraded")
        expect(states(page)).to_have_text(["✕ no answer", "answers", "answers"])
        narrow(page, "keys", "config/")
        expect(names(page, "keys")).to_have_count(3)
        page.screenshot(path=screenshots / "node-down.png", full_page=True)
        print("only the node that is down is marked")


def main() -> None:
    phase, port, token_file, authority, screenshots = sys.argv[1:]
    expect.set_options(timeout=LIMIT_S * 1000)
    node = Node(port, Path(token_file).read_text().strip())
    if phase == "healthy":
        healthy(node, authority, Path(screenshots))
    else:
        node_down(node, Path(screenshots))


if __name__ == "__main__":
    main()
