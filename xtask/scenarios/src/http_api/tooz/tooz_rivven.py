"""Driver for OpenStack's tooz: `rivven://HOST:PORT?token_file=FILE&ca=FILE&timeout=30`."""

import contextlib
import math
import pathlib
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar
from urllib.parse import quote, unquote_to_bytes

import tooz
from rivven_http import Api, Json, RefusedError, UnavailableError, put, value
from tooz import coordination, locking, utils
from tooz.coordination import Capabilities, CoordAsyncResult

T = TypeVar("T")

GROUPS, MEMBERS = "tooz/groups/", "tooz/members/"


def text(name: bytes) -> str:
    """Names of tooz are bytes. Keys are UTF-8, and names of locks allow few characters."""
    return quote(name, safe="").replace("~", "%7E").replace("%", "+")


def name_in(key: str) -> bytes:
    return unquote_to_bytes(key.rpartition("/")[2].replace("+", "%"))


def member_key(group: bytes, member: bytes = b"") -> str:
    return f"{MEMBERS}{text(group)}/{text(member)}"


def election(group: bytes) -> str:
    return f"elections/tooz/{text(group)}"


@contextlib.contextmanager
def translated() -> Iterator[None]:
    try:
        yield
    except UnavailableError as error:
        raise coordination.ToozConnectionError(str(error)) from error
    except RefusedError as error:
        raise tooz.ToozError(str(error)) from error


class Lock(locking.Lock):
    def __init__(self, driver: "Driver", name: bytes) -> None:
        super().__init__(name)
        self._driver, self._api, self._path = driver, driver.api, f"locks/tooz/{text(name)}"

    def _leases(self) -> list[int]:
        """Leases with which this lock is held. A shared lock can be held several times."""
        return [lease for lease, lock in list(self._driver.held.items()) if lock is self]

    @translated()
    def acquire(self, blocking: bool = True, shared: bool = False, timeout: int | None = None) -> bool:
        deadline = time.monotonic() + (math.inf if blocking is True else float(blocking))
        # A lease is a contender, so each attempt needs its own. Waiting does not renew it.
        lease = self._api.grant(self._driver.ttl_s)
        query = {"lease": lease, "shared": str(shared).lower(), "stay": "true"}
        while True:
            wait_s = max(0, min(deadline - time.monotonic(), self._driver.ttl_s / 3))
            if self._api.call("POST", self._path, self._driver.name, wait_ms=int(wait_s * 1000), **query)[
                "token"
            ]:
                self._driver.held[lease] = self
                return True
            if time.monotonic() >= deadline:
                self._api.succeeds("DELETE", f"leases/{lease}")
                return False
            self._api.succeeds("POST", f"leases/{lease}")

    @translated()
    def release(self) -> bool:
        for lease in self._leases():
            if self._driver.held.pop(lease, None):
                was_held = self._api.succeeds("DELETE", self._path, lease=lease)
                self._api.succeeds("DELETE", f"leases/{lease}")
                return was_held
        return False

    @translated()
    def break_(self) -> bool:
        holders = self._api.call("GET", self._path)["holders"]
        return sum(self._api.call("DELETE", f"kv/{holder['key']}")["deleted"] > 0 for holder in holders) > 0

    @translated()
    def is_still_owner(self) -> bool:
        return any(
            holder["lease"] in self._leases() for holder in self._api.call("GET", self._path)["holders"]
        )

    @translated()
    def heartbeat(self) -> bool:
        return sum(self._api.succeeds("POST", f"leases/{lease}") for lease in self._leases()) > 0


class Driver(coordination.CoordinationDriverCachedRunWatchers, coordination.CoordinationDriverWithExecutor):
    CHARACTERISTICS = (
        coordination.Characteristics.DISTRIBUTED_ACROSS_THREADS,
        coordination.Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        coordination.Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        coordination.Characteristics.LINEARIZABLE,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        super().__init__(member_id, parsed_url, options)
        given = self._options
        token = pathlib.Path(given["token_file"]).read_text().strip() if "token_file" in given else ""
        self.api = Api(parsed_url.netloc, token, given.get("ca"))
        self.name = utils.to_binary(member_id)
        self.ttl_s = float(given.get("timeout", 30))
        self.held: dict[int, Lock] = {}
        self._lease = 0
        self._led: set[bytes] = set()
        self._next_revision: dict[bytes, int] = {}

    @translated()
    def _start(self) -> None:
        self.api.find_nodes()
        self._lease = self.api.grant(self.ttl_s)
        self._led.clear()

    @translated()
    def _stop(self) -> None:
        for lease in [self._lease, *self.held]:
            self.api.succeeds("DELETE", f"leases/{lease}")
        self.held.clear()

    @translated()
    def heartbeat(self) -> float:
        if not self.api.succeeds("POST", f"leases/{self._lease}"):
            self._start()
        for lease in list(self.held):
            self.api.succeeds("POST", f"leases/{lease}")
        return self.ttl_s

    def _later(self, work: Callable[[], T]) -> CoordAsyncResult[T]:
        return coordination.CoordinatorResult(self._executor.submit(translated()(work)))

    def _change_group(self, group: bytes, condition: Json, change: Json) -> bool:
        """Makes the change if the condition holds. The group must exist."""
        key = GROUPS + text(group)
        done = self.api.txn([{"key": key, "exists": True}, condition], [change], [{"get": {"key": key}}])
        if not done["succeeded"] and not done["results"][0]["entries"]:
            raise coordination.GroupNotCreated(group)
        return bool(done["succeeded"])

    def _read(self, group: bytes) -> tuple[int, dict[bytes, Capabilities | None]]:
        revision, entries = self.api.listing(member_key(group))
        if not entries and not self.api.txn([{"key": GROUPS + text(group), "exists": True}])["succeeded"]:
            raise coordination.GroupNotCreated(group)
        return revision, {name_in(entry["key"]): utils.loads(value(entry)) for entry in entries}

    def create_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        def work() -> None:
            key = GROUPS + text(group_id)
            if not self.api.txn([{"key": key, "exists": False}], [put(key, b"")])["succeeded"]:
                raise coordination.GroupAlreadyExist(group_id)

        return self._later(work)

    def delete_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        def work() -> None:
            is_empty = {"key": member_key(group_id), "prefix_count": 0}
            if not self._change_group(group_id, is_empty, {"delete": {"key": GROUPS + text(group_id)}}):
                raise coordination.GroupNotEmpty(group_id)

        return self._later(work)

    def get_groups(self) -> CoordAsyncResult[list[bytes]]:
        return self._later(
            lambda: [name_in(one["key"]) for one in self.api.listing(GROUPS, keys_only="true")[1]]
        )

    def join_group(self, group_id: bytes, capabilities: Capabilities | None = None) -> CoordAsyncResult[None]:
        def work() -> None:
            key = member_key(group_id, self.name)
            join = put(key, utils.dumps(capabilities), self._lease)
            if not self._change_group(group_id, {"key": key, "exists": False}, join):
                raise coordination.MemberAlreadyExist(group_id, self._member_id)
            self._joined_groups.add(group_id)

        return self._later(work)

    def _change_member(self, group: bytes, change: Json) -> CoordAsyncResult[None]:
        def work() -> None:
            if not self.api.txn([{"key": member_key(group, self.name), "exists": True}], [change])[
                "succeeded"
            ]:
                raise coordination.MemberNotJoined(group, self._member_id)

        return self._later(work)

    def leave_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        self._joined_groups.discard(group_id)
        return self._change_member(group_id, {"delete": {"key": member_key(group_id, self.name)}})

    def update_capabilities(self, group_id: bytes, capabilities: Capabilities) -> CoordAsyncResult[None]:
        update = put(member_key(group_id, self.name), utils.dumps(capabilities), self._lease)
        return self._change_member(group_id, update)

    def get_members(self, group_id: bytes) -> CoordAsyncResult[set[bytes]]:
        return self._later(lambda: set(self._read(group_id)[1]))

    def get_members_with_capabilities(
        self, group_id: bytes
    ) -> CoordAsyncResult[dict[bytes, Capabilities | None]]:
        return self._later(lambda: self._read(group_id)[1])

    def _capabilities(self, group: bytes, member: bytes) -> Capabilities | None:
        members = self._read(group)[1]
        if member not in members:
            raise coordination.MemberNotJoined(group, member)
        return members[member]

    def get_member_capabilities(
        self, group_id: bytes, member_id: bytes
    ) -> CoordAsyncResult[Capabilities | None]:
        return self._later(lambda: self._capabilities(group_id, member_id))

    def get_member_info(self, group_id: bytes, member_id: bytes) -> CoordAsyncResult[dict[str, Any]]:
        # Entries have revisions, but no times.
        times = {"created_at": None, "updated_at": None}
        return self._later(lambda: {"capabilities": self._capabilities(group_id, member_id), **times})

    def get_lock(self, name: bytes) -> Lock:
        return Lock(self, name)

    def get_leader(self, group_id: bytes) -> CoordAsyncResult[Any]:
        def work() -> bytes | None:
            leader = self.api.call("GET", election(group_id))
            return value(leader) if leader["token"] else None

        return self._later(work)

    @translated()
    def run_elect_coordinator(self) -> None:
        for group, hooks in list(self._hooks_elected_leader.items()):
            place = self.api.call("POST", election(group), self.name, lease=self._lease, stay="true")
            if place["token"] and group not in self._led:
                self._led.add(group)
                hooks.run(coordination.LeaderElected(group, self._member_id))

    @translated()
    def stand_down_group_leader(self, group_id: bytes) -> bool:
        has_led = group_id in self._led
        self._led.discard(group_id)
        return self.api.succeeds("DELETE", election(group_id), lease=self._lease) and has_led

    @translated()
    def _init_watch_group(self, group_id: bytes) -> None:
        if group_id not in self._group_members:
            revision, members = self._read(group_id)
            self._group_members[group_id], self._next_revision[group_id] = set(members), revision + 1

    @translated()
    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        """Reads the changes since the last call, so it misses no member that has come and gone."""
        results = []
        for group in list(self._group_members):
            since = self._next_revision[group]
            polled = self.api.call("GET", "changes", prefix=member_key(group), from_revision=since)
            self._next_revision[group] = polled["next_revision"]
            for revision in polled["revisions"]:
                for change in revision["changes"]:
                    results += self._run_hooks(group, name_in(change["key"]), change["entry"] is not None)
        self.run_elect_coordinator()
        return results

    def _run_hooks(self, group: bytes, member: bytes, is_present: bool) -> list[Any]:
        members = self._group_members[group]
        if is_present == (member in members):
            return []
        members ^= {member}
        if is_present:
            hooks = self._hooks_join_group.get(group)
            return hooks.run(coordination.MemberJoinedGroup(group, member)) if hooks else []
        if member == self.name:
            self._joined_groups.discard(group)
        hooks = self._hooks_leave_group.get(group)
        return hooks.run(coordination.MemberLeftGroup(group, member)) if hooks else []
