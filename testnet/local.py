"""A network of real nodes for the tests of an application. See docs/testing-on-medlock.md."""

import asyncio
import inspect
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, Self, TypeAlias
from weakref import WeakSet

from chain.validators import quorum
from client.api import Client
from client.errors import ApiError
from client.wallet_client import connect
from client.wallets.wallet import Wallet
from node.health.condition import RECOVERING
from node.operator.errors import InvalidArgument, NetworkNotReady, NodeNotRunning, NoTestnet
from testnet import clocks, injection, network, processes, snapshots
from testnet.blocking import BlockingClient, LoopThread, block
from testnet.creation import Settings, make_testnet
from testnet.faults import SlowLink, load_faults, log_time
from testnet.replicas import add_replicas, check_counts
from testnet.state import Testnet, TestnetNode, load_testnet
from testnet.temporary import owned, temporary_directory
from testnet.timeline import Timeline
from testnet.users import Patient, enroll_staff, register_patient

User: TypeAlias = str | Wallet | Patient
"""A patient, a wallet or a name. MEMBER names a member's service, and MEMBER-administrator,
MEMBER-clinician, MEMBER-auditor and MEMBER-device name its staff."""
TIMEOUT_S: Final = 30.0
NO_QUORUM_S: Final = 2.0
"""How long a wait continues without a quorum, so that nodes can finish the blocks they have."""
TIMELINE_EVENTS_MAX: Final = 200


class LocalNetwork:
    """Runs `validators` nodes on this machine for the duration of a `with` or `async with` block.

    `path` is an empty directory in which to keep their files, instead of a temporary one.
    `settings` are node.toml settings for all nodes, such as `{"log.level": "debug"}`.
    `replicas` gives members further nodes: `{"hospital-a": 1}` adds the node "hospital-a/1".
    Without `with`, the object controls a network that is already running in `path`.

    Methods block until they have taken effect, also in asynchronous code, and raise `MedlockError`.
    Wherever they take a node's name, "primary" stands for the current primary.
    """

    def __init__(
        self,
        validators: int = 4,
        *,
        path: Path | str | None = None,
        settings: Mapping[str, object] | None = None,
        replicas: Mapping[str, int] | None = None,
    ) -> None:
        self._settings = Settings(validators, overrides={"": settings or {}})
        self._replicas = replicas or {}
        self._path = None if path is None else Path(path).absolute()
        self._cleanup = ExitStack()
        self._clients: LoopThread | None = None
        self._opened: WeakSet[BlockingClient] = WeakSet()

    def __enter__(self) -> Self:
        try:
            if self._path is None:
                self._path = self._cleanup.enter_context(temporary_directory())
            testnet = make_testnet(self._path, self._settings)
            testnet.no_samples_path.touch()
            self._cleanup.enter_context(owned(testnet))
            check_counts(self._replicas, testnet)
            block(network.await_ready(testnet, self._start(self.names), lambda _: None))
            block(enroll_staff(testnet))
            if self._replicas:
                testnet = block(add_replicas(testnet, self._replicas))
                block(network.await_ready(testnet, self._start(self.names), lambda _: None))
            self._await_links()
            self.wait_for_agreement()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        with closing(self):
            if isinstance(error, Exception):
                error.add_note(self.report())

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.__exit__(kind, error, traceback)

    def close(self) -> None:
        """Closes the clients, kills the nodes, and deletes their directory if it is temporary."""
        self._cleanup.close()

    # Nodes and users.

    @property
    def path(self) -> Path:
        """The network's directory, which `medlock` commands accept as `--dir`."""
        if self._path is None:
            raise NoTestnet("the network has not started", fix="use it in a with statement")
        return self._path

    @property
    def genesis(self) -> Path:
        """The network's genesis file, which `medlock.connect` needs."""
        return self._testnet.genesis

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes, which are the IDs of their members, and then of any replicas."""
        return tuple(node.name for node in self._testnet.nodes)

    def primary(self) -> str:
        """Returns the name of the node that proposes blocks, according to most running nodes."""
        return self.node(injection.PRIMARY).name

    def status(self, name: str) -> dict[str, Any]:
        """Returns what `medlock status --json` prints for a node, such as `height` and `view`."""
        name = self.node(name).name
        self._check_running(name)
        return self._get("/v1/status", [name])[0]

    def node(self, name: str) -> TestnetNode:
        """Returns a node, with its `api_url`, `fhir_url`, `epcis_url` and `mllp_address`."""
        return self._testnet.node(self._resolve(name)[0])

    def wallet(self, user: User) -> Wallet:
        """Returns the keys of `user`."""
        if isinstance(user, str):
            return self._testnet.load_wallet(user)
        return user.wallet if isinstance(user, Patient) else user

    def home(self, user: User) -> str:
        """Returns the node of the user's organization, or the first node if it has none."""
        member = user.hospital if isinstance(user, Patient) else self.wallet(user).organization
        return member if member in self.names else self.names[0]

    def token(self, user: User, node: str | None = None) -> str:
        """Returns a new bearer token for `node`, by default the user's own. The token lasts for
        five minutes or until the node restarts, so call this method whenever you need one."""
        name, wallet = self.node(node or self.home(user)).name, self.wallet(user)
        self._check_running(name)

        async def sign_in() -> str:
            async with network.operating(self._testnet, name, TIMEOUT_S, wallet) as transport:
                return (await transport.token()).text

        return block(sign_in())

    def client(
        self, user: User, node: str | None = None, *, timeout_s: float = TIMEOUT_S
    ) -> BlockingClient:
        """Returns a client for `node`, by default the user's own. Call its methods without
        `await`, or use it in `async with`. `timeout_s` limits each request with its retries."""
        at, wallet = self.node(node or self.home(user)), self.wallet(user)
        if self._clients is None:
            self._clients = self._cleanup.enter_context(closing(LoopThread()))
        opening = partial(connect, at.api, wallet, self.genesis, timeout_s=timeout_s)
        client = BlockingClient(opening, self._clients, partial(self._check_running, at.name))
        self._opened.add(client)
        return client

    def new_patient(self, hospital: str = "hospital-a", **elements: Any) -> Patient:
        """Registers a patient, and waits until every node that `hospital` can reach knows them.
        `elements` are those of a FHIR Patient, such as `birthDate="1961-03-21"`."""
        (hospital,) = self._resolve(hospital)
        if self.node(hospital).role != "hospital":
            raise InvalidArgument(f"{hospital} is not a hospital", fix='pass "hospital-a"')
        self._check_running(hospital)
        self._check_quorum([hospital])
        patient = block(register_patient(self._testnet, hospital, elements))
        self.wait_for_agreement(*self._reachable(hospital))
        return patient

    def run(self, *arguments: object, user: str | Patient = "", node: str = "") -> str:
        """Runs a `medlock` command against the network, and returns its standard output. Raises
        `subprocess.CalledProcessError`, with the command's message, if it fails."""
        if isinstance(user, Patient):
            node = node or user.hospital
            user = f"patient-{user.id.hex()}"
        if node == injection.PRIMARY:
            node = self.primary()
        variables = {"DIR": self.path, "TESTNET": self.path, "AS": user, "NODE": node}
        ours = {f"MEDLOCK_{name}": str(value) for name, value in variables.items() if value}
        try:
            return subprocess.check_output(  # noqa: S603 - our own interpreter
                [sys.executable, "-P", "-m", "medlock", *map(str, arguments)],
                stdin=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                env=processes.environment(os.environ) | ours,
                text=True,
            )
        except subprocess.CalledProcessError as error:
            error.add_note(error.stdout + error.stderr)
            raise

    # Faults.

    def partition(self, *groups: str | Sequence[str], abrupt: bool = True) -> None:
        """Cuts the links between `groups`, each of which is a name or a list of names. The other
        nodes form one more group. This replaces any earlier partition. Clients are not cut off.
        Connections close at once if `abrupt`, and otherwise must time out."""
        named = [[group] if isinstance(group, str) else group for group in groups]
        block(injection.partition(self._testnet, named, abrupt=abrupt))
        self._await_links()

    def cut(self, source: str, target: str, *, one_way: bool = False, abrupt: bool = True) -> None:
        """Cuts one link, in addition to other cuts. With `one_way`, only what `source` sends is
        lost. Then, or if the cut is not `abrupt`, the connections must time out."""
        block(injection.cut(self._testnet, source, target, one_way=one_way, abrupt=abrupt))

    def set_latency(self, ms: int, *names: str) -> None:
        """Delays messages by `ms` milliseconds each way on the links of `names` (default: all)."""
        block(injection.set_latency(self._testnet, ms, names))

    def slow_link(
        self,
        source: str,
        target: str,
        *,
        latency_ms: int = 0,
        bytes_per_s: int | None = None,
        one_way: bool = False,
    ) -> None:
        """Gives one link a latency and a rate limit, each way or only for what `source` sends."""
        wanted = SlowLink(source, target, one_way, latency_ms, bytes_per_s)
        block(injection.slow_link(self._testnet, wanted))

    def lose_response(self, node: str) -> None:
        """Makes `node` carry out the next write, but close the connection instead of answering."""
        (node,) = self._resolve(node)
        self._check_running(node)
        block(injection.lose_response(self._testnet, node))

    def pause(self, name: str, *others: str) -> None:
        """Suspends nodes with SIGSTOP. Their connections stay open, but they answer nothing."""
        block(injection.pause(self._testnet, name, *others))

    def resume(self, name: str, *others: str) -> None:
        """Lets paused nodes continue, and waits until they have reconnected."""
        block(injection.resume(self._testnet, name, *others))
        self._await_links()

    def heal(self) -> None:
        """Removes all faults, resumes paused nodes, and waits until the running nodes reconnect.
        Nodes that were killed stay down."""
        block(injection.heal(self._testnet))
        self._await_links()

    def kill(self, name: str, *others: str) -> None:
        """Kills nodes with SIGKILL, unless they are down already. They keep their files."""
        block(injection.kill(self._testnet, name, *others))

    def restart(self, name: str, *others: str) -> None:
        """Starts nodes, after killing any of them that are running, and waits until they have
        reconnected. They keep their addresses and the faults of their links."""
        names = block(injection.kill(self._testnet, name, *others))
        block(injection.start(self._testnet, sorted(set(names)), self._start))
        self._await_links()

    def advance_time(self, duration: timedelta | float) -> None:
        """Moves the clocks of all nodes forward by `duration`, which may be in seconds, and commits
        a block at the new time. Every node must be running. Only `revert` goes back."""
        self._check_running(*self.names)
        self._check_quorum(self.names)
        block(clocks.advance(self._testnet, duration))
        self.wait_for_agreement()

    def reset(self) -> None:
        """Removes all faults, and waits until the nodes agree. The ledger keeps its contents."""
        self.heal()
        if stopped := [name for name in self.names if not self._is_running(name)]:
            self.restart(*stopped)
        self.wait_for_agreement()

    # Snapshots.

    def snapshot(self, name: str | None = None) -> str:
        """Saves the state of all nodes, and returns its name for `revert`. The nodes restart, so
        their tokens end. No fault may be active."""
        if name is None:
            name = snapshots.unused_name(self._testnet)
        snapshots.check_new(self._testnet, name)
        with self._stopped(settles=True):
            snapshots.save(self._testnet, name)
        return name

    def revert(self, name: str) -> None:
        """Returns the ledger, the wallets and the clocks to a snapshot, which can be used again.
        The nodes restart at the same addresses, so their tokens end. No fault may be active."""
        snapshots.check_known(self._testnet, name)
        with self._stopped(settles=False):
            snapshots.restore(self._testnet, name)
        for client in self._opened:
            client.forget_connection()

    @contextmanager
    def _stopped(self, *, settles: bool) -> Iterator[None]:
        """Stops the nodes for the duration of the block. A network that is down stays down."""
        if all(self._state(name) == "stopped" for name in self.names):
            yield
            return
        if faults := block(injection.describe(self._testnet)):
            raise NetworkNotReady(
                f"a fault is active: {'; '.join(faults)}",
                why="all nodes must stop and start together, which would end the fault",
                fix="call reset() first, or run medlock testnet heal and restart the nodes that "
                "are down",
            )
        if settles:
            self.wait_for_agreement()
        network.stop_nodes(self._testnet)
        yield
        block(network.await_ready(self._testnet, self._start(self.names), lambda _: None))
        self._await_links()
        self.wait_for_agreement()

    # Waiting.

    def wait_until[T](self, condition: Callable[[], T | None], timeout_s: float | None = None) -> T:
        """Calls `condition` until it returns a true value, and returns that value.

        By default, the wait fails after 30 seconds, or after 2 if the network has no quorum. Pass
        `timeout_s` to wait for that long in either case.
        """
        start_s = time.monotonic()
        while not (result := condition()):
            self._check_wait(start_s, timeout_s, "the condition")
            time.sleep(network.POLL_S)
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidArgument("the condition is asynchronous", fix="await async_wait_until()")
        return result

    async def async_wait_until[T](
        self, condition: Callable[[], Awaitable[T | None]], timeout_s: float | None = None
    ) -> T:
        """Works like `wait_until` for an asynchronous `condition`, and lets other tasks run."""
        start_s = time.monotonic()
        while not (result := await condition()):
            self._check_wait(start_s, timeout_s, "the condition")
            await asyncio.sleep(network.POLL_S)
        return result

    def wait_for_agreement(self, *names: str, timeout_s: float = network.READY_S) -> int:
        """Waits until the nodes `names` (default: all) have committed their pending transactions
        and have the same blocks and attachments. Returns their height. Fails at once if one of
        them is down, they are partitioned from each other, or they lack a quorum that they need."""
        names, start_s = tuple(self._resolve(*names)) or self.names, time.monotonic()
        while True:
            self._check_running(*names)
            if apart := sorted(set(names) - set(self._reachable(names[0]))):
                raise NetworkNotReady(
                    f"a partition separates {names[0]} from {', '.join(apart)}",
                    fix="call heal() first, or pass the names of the nodes on one side",
                )
            seen = self._get("/v1/status", names)
            tips = {status["block_hash"] for status in seen}
            is_waiting = any(status["attachments_missing"] for status in seen)
            is_waiting |= any(map(self._lags, names, seen, strict=True))
            if any(status["mempool"]["transactions"] for status in seen):
                self._check_quorum(names)
            elif len(tips) == 1 and not is_waiting:
                return int(seen[0]["height"])
            self._check_wait(start_s, timeout_s, "the nodes to agree")
            time.sleep(network.POLL_S)

    def report(self, since: datetime | None = None) -> str:
        """Describes the faults and what each node's consensus is waiting for. A timeline of all
        logs and faults follows, which starts at `since` if that is given."""
        lines = block(injection.describe(self._testnet))
        for name in self.names:
            console = processes.console_tail(self._testnet.directory(name)).splitlines()
            lines += ["", f"{name} {self._describe(name)}", *(f"    {line}" for line in console)]
        events = Timeline(self._testnet, self.names).read()
        if since is not None:
            start = log_time(since)
            events = [event for event in events if event.time >= start]
        lines += ["", "Timeline:"]
        if len(events) > TIMELINE_EVENTS_MAX:
            lines.append(f"({len(events) - TIMELINE_EVENTS_MAX} earlier events are left out)")
        lines += map(str, events[-TIMELINE_EVENTS_MAX:])
        return "\n".join(lines).strip()

    @property
    def _testnet(self) -> Testnet:
        return load_testnet(self.path)

    def _resolve(self, *names: str) -> list[str]:
        if injection.PRIMARY in names:
            return block(injection.resolve(self._testnet, *names))
        return [self._testnet.node(name).name for name in names]

    def _start(self, names: Sequence[str]) -> dict[str, subprocess.Popen[bytes]]:
        started = network.start(self._testnet, names)
        self._cleanup.callback(network.kill_started, started)
        return started

    def _get(
        self, path: str, names: Sequence[str], timeout_s: float = TIMEOUT_S
    ) -> list[dict[str, Any]]:
        async def get(name: str) -> dict[str, Any]:
            async with network.operating(self._testnet, name, timeout_s) as transport:
                return await Client(transport).get_json(path)

        async def get_all() -> list[dict[str, Any]]:
            return await asyncio.gather(*map(get, names))

        return block(get_all())

    def _state(self, name: str) -> processes.ProcessState:
        return processes.process_state(self._testnet.directory(name))[0]

    def _is_running(self, name: str) -> bool:
        return self._state(name) == "running"

    def _neighbors(self, name: str) -> list[str]:
        """Returns `name` and the nodes to which its link is not cut, if they are running."""
        faults = load_faults(self._testnet)
        linked = [other for other in self.names if faults.state(name, other) == "open"]
        return list(filter(self._is_running, linked))

    def _reachable(self, name: str) -> list[str]:
        """Returns the running nodes that `name` can reach, if necessary through others."""
        faults, found = load_faults(self._testnet), self._neighbors(name)
        for reached in found:  # The list grows during the loop.
            for other in self.names:
                is_new = other not in found and faults.state(reached, other) == "open"
                if is_new and self._is_running(other):
                    found.append(other)
        return found

    def _await_links(self) -> None:
        """Waits until each running node is connected to all nodes that it should reach, and has
        caught up if they are a quorum."""
        start_s = time.monotonic()
        for name in filter(self._is_running, self.names):
            while not self._is_connected(name):
                self._check_wait(start_s, network.READY_S, f"{name} to connect to its peers")
                time.sleep(network.POLL_S)
            while self._lags(name, self._get("/v1/status", [name])[0]):
                self._check_wait(start_s, network.READY_S, f"{name} to catch up")
                time.sleep(network.POLL_S)

    def _lags(self, name: str, status: Mapping[str, Any]) -> bool:
        """Returns whether a node, given its `status`, can reach a quorum but may still reject
        writes. An open link is not enough, because the node waits for a heartbeat on it."""
        voters = set(self._neighbors(name)) & set(status["validators"])
        is_recovering = any(reason["code"] == RECOVERING.code for reason in status["reasons"])
        return len(voters) >= status["quorum"] and (is_recovering or not status["caught_up"])

    def _is_connected(self, name: str) -> bool:
        peers, neighbors = self._get("/v1/peers", [name])[0]["peers"], self._neighbors(name)
        return all(peer["connected"] for peer in peers if peer["member"] in neighbors)

    def _check_running(self, *names: str) -> None:
        for name in names:
            state = self._state(name)
            if state == "paused":
                raise NodeNotRunning(
                    f"{name} is paused",
                    why="its process is suspended, so it answers nothing",
                    fix=f'call resume("{name}") first, or name only nodes that are running',
                )
            if state == "stopped":
                raise NodeNotRunning(
                    f"{name} is not running",
                    fix=f'call restart("{name}") first, or name only nodes that are running',
                )

    def _check_quorum(self, names: Sequence[str], alternative: str = "") -> None:
        """Raises `NetworkNotReady` unless one of the nodes `names` can reach a quorum."""
        voters = {node.name for node in self._testnet.validators}
        reached = max(len(voters.intersection(self._reachable(name))) for name in names)
        needed = quorum(len(voters))
        if reached < needed:
            cause = f"no quorum: a block needs {needed} connected validators, but has {reached}"
            raise NetworkNotReady(
                "; ".join((cause, *self._faults())),
                fix=f"call heal() or restart() first{alternative}",
            )

    def _check_wait(self, start_s: float, timeout_s: float | None, what: str) -> None:
        """Raises `NetworkNotReady` if a wait that began at `start_s` should give up."""
        waited_s = time.monotonic() - start_s
        if timeout_s is None and waited_s >= NO_QUORUM_S:
            self._check_quorum(self.names, ", or pass timeout_s if the condition needs no block")
        if waited_s >= (TIMEOUT_S if timeout_s is None else timeout_s):
            raise NetworkNotReady(
                "; ".join((f"waited {waited_s:.0f} s for {what}", *self._faults())),
                fix="read report() for the state of each node, or pass a longer timeout_s",
            )

    def _faults(self) -> list[str]:
        return injection.describe_known(self._testnet)

    def _describe(self, name: str) -> str:
        if self._state(name) == "paused":
            return "is paused."
        if not self._is_running(name):
            return "is not running."
        try:
            (stall,) = self._get("/v1/consensus", [name], network.RESPONSE_TIMEOUT_S)
        except ApiError as error:
            return f"does not respond: {error}"
        return "\n  ".join((f"is at height {stall['height']}.", *stall["explanation"]))
