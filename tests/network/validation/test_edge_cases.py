"""Odd values for every field of every action, on four real nodes with gateways: whoever submits
them, all nodes answer, and answer after a restart.

`tests/ledger/test_edge_cases.py` pins which values are accepted, and the codes of the others.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from hashlib import sha256
from itertools import cycle

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.errors import InvalidMessage
from chain.receipt import RECEIPT
from chain.transaction import BODY, SIGNED
from client.api import Client
from client.builder import TransactionBuilder
from client.crypto.category import CategoryName, Recipient, new_category_key, seal_category_key
from client.errors import ApiError
from ledger.actions import ACTION, Action
from ledger.ids import organization_owner
from ledger.rules import attachments_of
from ledger.schema.consent import AccessLog
from ledger.schema.fields import Deferred
from ledger.schema.goods import ProductRegister
from ledger.schema.identity import PatientRegister, PrincipalEnrol
from ledger.schema.record import CategoryOpen, CategoryRotate
from ledger.schema.succession import HandoverAccept, HandoverOffer
from tests.ledger.edge_cases.harness import A_LITTLE_MS, KINDS, ROLES, EdgeCaseHarness, Step, Story
from tests.ledger.edge_cases.scenarios import (
    change_of_mind,
    founding,
    log_access_to_a_category,
    rekey,
)
from tests.ledger.edge_cases.trials import Case, Tried, try_all
from tests.ledger.edge_cases.values import replaced, spots_of
from tests.ledger.harness import ENCRYPTION, key, person
from tests.network.gateways import Gateways
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms, running
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
UNDER_WAY_MAX = 200
RESOURCES = ("AuditEvent", "Consent")
LISTS = (
    "accesses",
    "careplans",
    "consents",
    "emergencies",
    "erasures",
    "holds",
    "proxies",
    "requests",
)
OVERTAKEN = {
    "access.local_log_broken",
    "key.released_already",
    "principal.exists",
    "supply.event_exists",
}
"""Another story, or a gateway, has used the same odd id or done the same before."""


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """One of its own: what is committed here is in nobody else's way."""
    with running(tmp_path_factory.mktemp("odd") / "testnet") as own:
        yield own


class Teller:
    """Tells stories on the nodes, each story at one of them: another may be a block behind, and
    refuse a step for want of the one before."""

    def __init__(self, network: Testnet, apis: list[Client]) -> None:
        self.harness = EdgeCaseHarness()
        self.harness.genesis_hash = network.network.genesis_hash
        self._network = network
        self._apis = cycle(apis)
        self._attachments = 0
        self._offered: dict[bytes, bytes] = {}
        """The hashes of handovers on the chain, by those in the stories."""
        self._log = asyncio.Lock()
        """One access at a time: each names the one before in the local log."""
        self._places = asyncio.Semaphore(UNDER_WAY_MAX)

    async def enroll_staff(self) -> None:
        """The people of the stories join the members of the network."""
        for organization in ROLES:
            administrator = self._network.wallet(f"{organization}-administrator")
            builder = TransactionBuilder(self._network.network, administrator, random_bytes)
            for word, kind in KINDS.items():
                name = f"{organization}-{word}"
                builder.add(PrincipalEnrol(person(name), kind, key(name).public, ENCRYPTION))  # type: ignore[arg-type]
            done = await next(self._apis).submit(builder.sign(in_half_an_hour_ms()).raw)
            assert done.result == OK

    async def found(self) -> None:
        """Commits what all stories need."""
        api = next(self._apis)
        self._pass_time()
        step = await self._until_example(api, founding(self.harness))
        assert (await self._enact(api, step))[0] == "ok"

    async def tell(self, case: Case, run: str) -> str:
        """What becomes of the odd value: "ok", or the code of a refusal."""
        api = next(self._apis)
        chained = case.story is log_access_to_a_category
        async with self._log if chained else self._places:
            self._pass_time()
            step = await self._until_example(api, case.story(self.harness, run))
            code, _ = await self._enact(api, case.change(step))
            for afterwards in change_of_mind(run):
                await self._enact(api, afterwards)
            return code

    async def replace_key(self, case: Case, member: str) -> str:
        """The same for a new key of `member`: each can have only one in an hour."""
        self._pass_time()
        step = case.change(next(rekey(self.harness, "")))._replace(sender=f"{member}-admin")
        return (await self._enact(next(self._apis), step))[0]

    async def _until_example(self, api: Client, story: Story) -> Step:
        step = next(story)
        while not step.is_example:
            code, at_ms = await self._enact(api, step)
            assert code == "ok", f"{code}: {step}"
            self._pass_time(at_ms)
            step = story.send(at_ms)
        return step

    def _attached(self, sender: str, action: Action) -> Action:
        """With attachments of its own, for no other transaction can name them. Category keys are
        sealed to their author, so that its gateway can do what it would do for its patients."""
        if isinstance(action, HandoverAccept):
            return replace(action, sealed=self._offered.get(action.sealed, action.sealed))
        named = {hashed for _, hashed in attachments_of(action)}
        for spot in spots_of(action):
            if isinstance(spot.value, bytes) and spot.value in named and len(spot.value) == 32:
                self._attachments += 1
                content = f"attachment {self._attachments}".encode()
                author = sender.rpartition("-")[0]
                is_key = spot.steps == ("seals",) and not isinstance(action, ProductRegister)
                if is_key and author in ROLES:
                    content = self._sealed(author, action)
                hashed = sha256(content).digest()
                if isinstance(action, HandoverOffer):
                    self._offered[action.sealed] = hashed
                self.harness.contents[hashed] = content
                action = replaced(action, spot.steps, hashed)
        return action

    def _sealed(self, author: str, action: Action) -> bytes:
        """The category key that `action` opens."""
        match action:
            case PatientRegister(patient=owner) | CategoryOpen(owner=owner):
                epoch = 0
            case CategoryRotate(owner=owner, epoch=epoch):
                pass
            case _:
                raise AssertionError(action)
        reader = organization_owner(author)
        key = new_category_key(CategoryName(owner, action.category, reader, epoch), random_bytes)
        public = self._network.wallet(author).organization_keys[0].public
        recipient = Recipient(reader, public)
        return seal_category_key(key, self._network.network.chain_id, [recipient]).raw

    def _pass_time(self, block_ms: int = 0) -> None:
        """Stories take the time from their harness: now, and after the block before."""
        self.harness.timestamp_ms = max(time.time_ns() // 1_000_000, block_ms + 2 * A_LITTLE_MS)

    async def _enact(self, api: Client, step: Step) -> tuple[str, int]:
        """The result, and the time of the block."""
        actions = tuple(self._attached(step.sender, each) for each in step.actions)
        raw = self.harness.signed(step._replace(actions=actions))
        contents = []
        with suppress(InvalidMessage):  # It is for the node to refuse what cannot be decoded.
            named = BODY.decode(SIGNED.decode(raw).body).attachments
            contents = [self.harness.contents.get(each.hash, b"?") for each in named]
        try:
            done = await api.submit(raw, contents)
        except ApiError as rejection:
            return rejection.code, 0
        assert done.result is not None
        assert done.receipt is not None
        match ACTION.decode(BODY.decode(SIGNED.decode(raw).body).actions[-1]):
            case AccessLog(deferred=Deferred(head=head)) if done.result.ok:
                self.harness.local_head = head
        return done.result.code, RECEIPT.decode(done.receipt).header.timestamp_ms


async def test_no_odd_value_that_the_ledger_accepts_ends_a_node(network: Testnet) -> None:
    accepted = [each for each in try_all() if each.outcome == "ok"]
    codes = await submit_all(network, accepted)
    rejected = {
        f"{each.tag} {each.case.field} {each.value!r:.80}: {code}"
        for each, code in zip(accepted, codes, strict=True)
        if code != "ok" and code not in OVERTAKEN
    }
    assert rejected == set()
    assert await unreadable(network, len(accepted)) == set()
    await everybody_answers(network)
    network.down()
    network.up()
    await everybody_answers(network)


async def test_nodes_refuse_the_odd_values_that_the_ledger_refuses(network: Testnet) -> None:
    rejected = [each for each in try_all() if each.outcome != "ok"]
    codes = await submit_all(network, rejected)
    differing = {
        f"{each.tag} {each.case.field} {each.value!r:.80}: {code}, not {each.outcome}"
        for each, code in zip(rejected, codes, strict=True)
        if code != each.outcome and code not in OVERTAKEN
    }
    assert not differing, "\n".join(sorted(differing))
    await everybody_answers(network)
    network.down()
    network.up()
    await everybody_answers(network)


async def submit_all(network: Testnet, tried: list[Tried]) -> list[str]:
    """The code that each odd value gets from the nodes."""
    async with AsyncExitStack() as stack:
        apis = [await stack.enter_async_context(network.api(name)) for name in NODES]
        teller = Teller(network, apis)
        await teller.enroll_staff()
        await network.wait_for_agreement(await network.commit(NODES[0]))
        await teller.found()
        await network.wait_for_agreement(await network.commit(NODES[0]))
        # A new key of a member ends the epochs of all other stories, so these come last.
        last = [each.case for each in tried if each.case.story is rekey and each.outcome == "ok"]
        first = [each.case for each in tried if each.case not in last]
        told = (teller.tell(case, str(run)) for run, case in enumerate(first, start=1))
        codes = dict(zip(first, await asyncio.gather(*told), strict=True))
        for case, member in zip(last, NODES[: len(last)], strict=True):
            codes[case] = await teller.replace_key(case, member)
        return [codes[each.case] for each in tried]


async def unreadable(network: Testnet, runs: int) -> set[str]:
    """What hospital A's node does not show of the patients of all stories."""
    gateways = Gateways(network)
    places = asyncio.Semaphore(UNDER_WAY_MAX)
    api = network.base("hospital-a")
    found = set()

    async def look(path: str) -> None:
        async with places:
            reply = await gateways.get("hospital-a", path)
        if reply.status != 200:
            found.add(f"{path}: {reply.status}")

    await look("/metadata")  # signs in once for all
    patients = [person(f"anna {run}").hex() for run in range(1, runs + 1)]
    lists = [f"{api}/v1/patients/{patient}/{name}" for patient in patients for name in LISTS]
    searches = [f"/{kind}?patient={patient}" for patient in patients for kind in RESOURCES]
    await asyncio.gather(*map(look, lists + searches))
    return found


async def everybody_answers(network: Testnet) -> None:
    """All nodes commit, and their gateways have dealt with every block."""
    heights = [await network.commit(name) for name in NODES]
    await network.wait_for_agreement(max(heights))

    async def followed() -> bool:
        documents = [await network.get(name) for name in NODES]
        return all(
            height >= max(heights)
            for document in documents
            for height in document["gateway"]["consumers"].values()
        )

    await async_until(followed)
