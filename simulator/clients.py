"""Simulated clients, each of which submits one transaction and waits for its receipt."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Final, Literal

from chain.errors import InvalidMessage, Rejected
from chain.transaction import BODY, SIGNED, by_hash
from node.backend import Busy
from node.backend import Committed as Place
from node.blocks.mempool import dropped_here
from simulator.cluster import Violation
from simulator.runtime.loop import VirtualLoop
from simulator.runtime.machine import NodeProcess
from storage.errors import StoreProblem

RECEIPT_TIMEOUT_S: Final = 30 * 86_400.0
"""How long a client waits for a receipt, which is longer than any simulated outage."""
SubmissionState = Literal["pending", "acknowledged", "rejected", "unknown"]


@dataclass(slots=True, eq=False)
class Submission:
    """A transaction that a client submitted to a node.

    `state` is `acknowledged` only if the transaction took effect. It is `rejected` if the node
    refused it or it failed in its block, and `unknown` if the node could not follow it to the end,
    in which case it may still commit. `error` says why. `place` is set once there is a receipt,
    which a transaction that failed in its block also has.
    """

    node: str
    raw: bytes
    attachments: tuple[bytes, ...] = ()
    state: SubmissionState = "pending"
    id: bytes = b""
    place: Place | None = None
    error: str = ""

    @property
    def name(self) -> str:
        """The short name of the transaction in traces."""
        return sha256(self.raw).hexdigest()[:8]

    @property
    def by_hash(self) -> dict[bytes, bytes]:
        """The transaction's attachments by hash."""
        return by_hash(BODY.decode(SIGNED.decode(self.raw).body), self.attachments)


class Clients:
    """Runs a simulation's clients. Calls `acknowledged` for each receipt, and `report` if a client
    raises an unexpected exception."""

    def __init__(
        self,
        loop: VirtualLoop,
        acknowledged: Callable[[Submission, Place], None],
        report: Callable[[Violation], None],
    ) -> None:
        self._loop = loop
        self._acknowledged = acknowledged
        self._report = report

    def deliver(self, process: NodeProcess, submission: Submission) -> None:
        """Starts a client that sends `submission` to the running node `process`."""
        task = self._loop.create_task(
            self._wait(process, submission),
            name=f"client of {submission.node}",
            context=process.context,
        )
        process.tasks.append(task)
        task.add_done_callback(partial(self._on_done, process, submission))

    async def _wait(self, process: NodeProcess, submission: Submission) -> None:
        backend = process.backend
        try:
            attachments = self._upload_large(process, submission)
            submission.id = await backend.submit(submission.raw, attachments)
        except (InvalidMessage, Rejected, Busy) as error:
            submission.state, submission.error = "rejected", error.code
            return
        except (OSError, StoreProblem) as problem:
            # The API would return status 500 for this disk error, so it is not a violation.
            submission.state, submission.error = "rejected", str(problem)
            return
        try:
            place = await backend.committed(submission.id, RECEIPT_TIMEOUT_S)
        except (InvalidMessage, Rejected) as error:
            submission.state, submission.error = "rejected", error.code
            return
        except Busy as error:  # Other nodes may still have the transaction.
            submission.state, submission.error = "unknown", error.code
            return
        except (OSError, StoreProblem) as problem:
            submission.state, submission.error = "unknown", str(problem)
            return
        if place is not None:
            submission.place = place
            if place.result.ok:
                submission.state, submission.error = "acknowledged", ""
            else:
                submission.state, submission.error = "rejected", place.result.code
            self._acknowledged(submission, place)

    @staticmethod
    def check_expiry(process: NodeProcess, submission: Submission) -> None:
        """Gives up on the pending `submission` if its node has let it expire.

        Only block time settles the outcome, so without a quorum the node tells its clients nothing,
        and real ones time out. This one still listens, because a prepared block may contain the
        transaction.
        """
        parts = process.node.parts
        if not submission.id or submission.id in parts.mempool:
            return
        if BODY.decode(SIGNED.decode(submission.raw).body).valid_until_ms <= parts.clock.wall_ms():
            submission.state, submission.error = "unknown", dropped_here("it has expired").code

    @staticmethod
    def _upload_large(process: NodeProcess, submission: Submission) -> tuple[bytes, ...]:
        """Stores attachments on the node in advance if they are too large to send inline. Returns
        those that must still be sent with the transaction."""
        node, attachments = process.node, submission.attachments
        if sum(map(len, attachments)) <= node.parameters.inline_attachment_bytes_max:
            return attachments
        for digest, content in submission.by_hash.items():
            node.parts.attachments.put(digest, content)
            process.backend.uploaded(digest, len(content))
        return ()

    def _on_done(
        self, process: NodeProcess, submission: Submission, task: asyncio.Task[None]
    ) -> None:
        if task in process.tasks:
            process.tasks.remove(task)
        failure = None if task.cancelled() else task.exception()
        if submission.state == "pending":
            submission.state, submission.error = "unknown", "the node did not respond"
        if failure is not None and process.alive:
            height = process.node.engine.replica.height
            description = f"a client raised {type(failure).__name__}: {failure}"
            self._report(Violation("stopped", submission.node, height, description))
