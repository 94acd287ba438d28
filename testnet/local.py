"""A network of real nodes for the tests of an application. See docs/testing-on-medlock.md."""

import asyncio
import inspect
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, Self, TypeAlias, TypeVar

from chain.validators import quorum
from client.api import Client
from client.errors import ApiError
from client.wallet_client import connect
from client.wallets.wallet import Wallet
from node.health.condition import RECOVERING
from node.operator.errors import InvalidArgument, NetworkNotReady, NodeNotRunning, NoTestnet
from testnet import clocks, network, processes
from testnet.blocking import BlockingClient, LoopThread, block
from testnet.creation import Settings, make_testnet
from testnet.state import Testnet, TestnetNode, load_testnet
from testnet.temporary import owned, temporary_directory
from testnet.users import Patient, enroll_staff, register_patient

T = TypeVar("T")
User: TypeAlias = str | Wallet | Patient
"""A patient, a wallet or a name. MEMBER names a member's service, and MEMBER-administrator,
MEMBER-clinician, MEMBER-auditor and MEMBER-device name its staff."""
TIMEOUT_S: Final = 30.0
NO_QUORUM_S: Final = 2.0
"""How long a wait continues without a quorum, so that nodes can finish the blocks they have."""
LOG_LINES: Final = 20


class LocalNetwork:
    """Runs `validators` nodes on this machine for the duration of a `with` or `async with` block.

    `path` is an empty directory in which to keep their files, instead of a temporary one.
    `settings` are node.toml settings for all nodes, such as `{"log.level": "debug"}`.
    Without `with`, the object controls a network that is already running in `path`.

    Methods block until they have taken effect, also in asynchronous code, and raise `MedlockError`.
    """

    def __init__(
        self,
        validators: int = 4,
        *,
        path: Path | str | None = None,
        settings: Mapping[str, object] | None = None,
    ) -> None:
        self._settings = Settings(validators, overrides={"": settings or {}})
        self._path = None if path is None else Path(path).absolute()
        self._cleanup = ExitStack()
        self._clients: LoopThread | None = None
        self._latencies: list[tuple[int, tuple[str, ...]]] = []

    def __enter__(self) -> Self:
        try:
            if self._path is None:
                self._path = self._cleanup.enter_context(temporary_directory())
            testnet = make_testnet(self._path, self._settings)
            self._cleanup.enter_context(owned(testnet))
            block(network.await_ready(testnet, self._start(self.names), lambda _: None))
            block(enroll_staff(testnet))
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
        """The names of the nodes, which are also the IDs of their members."""
        return tuple(node.name for node in self._testnet.nodes)

    def node(self, name: str) -> TestnetNode:
        """Returns a node, with its `api_url`, `fhir_url`, `epcis_url` and `mllp_address`."""
        return self._testnet.node(name)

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
        name, wallet = node or self.home(user), self.wallet(user)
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
        return BlockingClient(opening, self._clients, partial(self._check_running, at.name))

    def new_patient(self, hospital: str = "hospital-a", **elements: Any) -> Patient:
        """Registers a patient, and waits until every node that `hospital` can reach knows them.
        `elements` are those of a FHIR Patient, such as `birthDate="1961-03-21"`."""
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

    def partition(self, *groups: str | Sequence[str]) -> None:
        """Cuts the links between `groups`, each of which is a name or a list of names. The other
        nodes form one more group. This replaces any earlier partition. Clients are not cut off."""
        named = [[group] if isinstance(group, str) else group for group in groups]
        block(network.partition(self._testnet, named))
        self._await_links()

    def set_latency(self, ms: int, *names: str) -> None:
        """Delays messages by `ms` milliseconds each way on the links of `names` (default: all)."""
        block(network.set_latency(self._testnet, ms, names))
        self._latencies.append((ms, names))

    def heal(self) -> None:
        """Removes the partition and all latency, and waits until the running nodes reconnect."""
        block(network.heal(self._testnet))
        self._latencies = []
        self._await_links()

    def kill(self, name: str, *others: str) -> None:
        """Kills nodes with SIGKILL, unless they are down already. They keep their files."""
        processes.kill(*map(self._testnet.directory, (name, *others)))

    def restart(self, name: str, *others: str) -> None:
        """Starts nodes, after killing any of them that are running, and waits until they have
        reconnected. They keep their addresses, their latency and their side of a partition."""
        self.kill(name, *others)
        # A node starts without its cuts, so the other groups must be down or enforcing theirs.
        for group in self._groups or [list(self.names)]:
            started = self._start([each for each in group if each in {name, *others}])
            block(network.await_api(self._testnet, started))
            if self._groups:
                block(network.partition(self._testnet, self._groups))
        self._await_links()
        for ms, names in self._latencies:
            block(network.set_latency(self._testnet, ms, names))

    def advance_time(self, duration: timedelta | float) -> None:
        """Moves the clocks of all nodes forward by `duration`, which may be in seconds, and commits
        a block at the new time. Every node must be running. Nothing turns the clocks back."""
        self._check_running(*self.names)
        self._check_quorum(self.names)
        block(clocks.advance(self._testnet, duration))
        self.wait_for_agreement()

    def reset(self) -> None:
        """Removes all faults, and waits until the nodes agree. The ledger keeps its contents."""
        for name in self.names:
            processes.resume(self._testnet.directory(name))
        self.heal()
        if stopped := [name for name in self.names if not self._is_running(name)]:
            self.restart(*stopped)
        self.wait_for_agreement()

    # Waiting.

    def wait_until(self, condition: Callable[[], T | None], timeout_s: float | None = None) -> T:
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

    async def async_wait_until(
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
        names, start_s = names or self.names, time.monotonic()
        while True:
            self._check_running(*names)
            if apart := sorted(set(names) - set(self._reachable(names[0]))):
                raise NetworkNotReady(
                    f"a partition separates {names[0]} from {', '.join(apart)}",
                    fix="call heal() first, or pass the names of the nodes on one side",
                )
            seen = self._get("/v1/status", names)
            tips = {each["block_hash"] for each in seen}
            is_waiting = any(each["attachments_missing"] or self._lags(each) for each in seen)
            if any(each["mempool"]["transactions"] for each in seen):
                self._check_quorum(names)
            elif len(tips) == 1 and not is_waiting:
                return int(seen[0]["height"])
            self._check_wait(start_s, timeout_s, "the nodes to agree")
            time.sleep(network.POLL_S)

    def report(self) -> str:
        """Describes the faults, what each node's consensus is waiting for, and its latest logs."""
        lines = self._faults()
        for name in self.names:
            log = processes.log_tail(self._testnet.directory(name), LOG_LINES)
            lines += ["", f"{name} {self._describe(name)}", *(f"    {line}" for line in log)]
        return "\n".join(lines).strip()

    @property
    def _testnet(self) -> Testnet:
        return load_testnet(self.path)

    @property
    def _groups(self) -> list[list[str]]:
        return network.partition_groups(self._testnet)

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

    def _is_running(self, name: str) -> bool:
        return processes.process_state(self._testnet.directory(name))[0] == "running"

    def _reachable(self, name: str) -> list[str]:
        """Returns the running nodes on the same side of the partition as `name`."""
        group = next((group for group in self._groups if name in group), self.names)
        return list(filter(self._is_running, group))

    def _await_links(self) -> None:
        """Waits until each running node is connected to all nodes that it should reach, and has
        caught up if they are a quorum."""
        start_s = time.monotonic()
        for name in filter(self._is_running, self.names):
            while not self._is_connected(name):
                self._check_wait(start_s, network.READY_S, f"{name} to connect to its peers")
                time.sleep(network.POLL_S)
            while self._lags(self._get("/v1/status", [name])[0]):
                self._check_wait(start_s, network.READY_S, f"{name} to catch up")
                time.sleep(network.POLL_S)

    def _lags(self, status: Mapping[str, Any]) -> bool:
        """Returns whether the node with `status` can reach a quorum, but may still reject writes.
        An open link is not enough, because the node waits for a heartbeat on it."""
        voters = set(self._reachable(status["node"])) & set(status["validators"])
        is_recovering = any(reason["code"] == RECOVERING.code for reason in status["reasons"])
        return len(voters) >= status["quorum"] and (is_recovering or not status["caught_up"])

    def _is_connected(self, name: str) -> bool:
        peers, reachable = self._get("/v1/peers", [name])[0]["peers"], self._reachable(name)
        return all(each["connected"] for each in peers if each["member"] in reachable)

    def _check_running(self, *names: str) -> None:
        for name in names:
            if not self._is_running(name):
                raise NodeNotRunning(
                    f"{name} is not running",
                    fix=f'call restart("{name}") first, or name only nodes that are running',
                )

    def _check_quorum(self, names: Sequence[str], alternative: str = "") -> None:
        """Raises `NetworkNotReady` unless one of the nodes `names` can reach a quorum."""
        reached, needed = max(len(self._reachable(name)) for name in names), quorum(len(self.names))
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
        faults = [f"{name} is down" for name in self.names if not self._is_running(name)]
        if self._groups:
            faults.append("partition: " + " | ".join(map(", ".join, self._groups)))
        for ms, names in self._latencies:
            faults.append(f"latency set to {ms} ms for {', '.join(names) or 'all nodes'}")
        return faults

    def _describe(self, name: str) -> str:
        if not self._is_running(name):
            return "is not running."
        try:
            (stall,) = self._get("/v1/consensus", [name], network.RESPONSE_TIMEOUT_S)
        except ApiError as error:
            return f"does not respond: {error}"
        return "\n  ".join((f"is at height {stall['height']}.", *stall["explanation"]))
