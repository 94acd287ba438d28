"""Submits edge case values for every field of every action to four real nodes with gateways. All
nodes must keep responding, also after a restart.

The ledger's edge case tests pin which values are accepted, and the error codes of the others. So
the suite sends only a sample to the nodes, and `scripts/campaign` sends all.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import cache
from itertools import count, cycle
from urllib.parse import parse_qsl

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.errors import InvalidMessage
from chain.ownership import attachment_hash, owned
from chain.receipt import RECEIPT
from chain.transaction import BODY, SIGNED
from client.api import Client
from client.builder import TransactionBuilder
from client.crypto.category import CategoryName, Recipient, new_category_key, seal_category_key
from client.errors import ApiError
from client.transport import Request
from gateway.http.fhir.context import BASE
from ledger.actions import ACTION, Action
from ledger.ids import member_owned, organization_owner
from ledger.rules import attachments_of
from ledger.schema.care import EmergencyClose, EmergencyOpen
from ledger.schema.consent import AccessLog
from ledger.schema.consortium import OrganizationPrefixes, ProposalOpen, ProposalVote
from ledger.schema.fields import Deferred
from ledger.schema.goods import ProductRegister
from ledger.schema.identity import PatientRegister, PrincipalEnroll
from ledger.schema.record import CategoryOpen, CategoryRotate, RecordPut, RecordReseal
from ledger.schema.succession import HandoverAccept, HandoverOffer
from ledger.supply.view_codes import VIEW_CODES
from tests.ledger.edge_cases.harness import (
    HOUR_MS,
    KINDS,
    ROLES,
    SHORT_DELAY_MS,
    EdgeCaseHarness,
    Scenario,
    Step,
    by,
    members,
)
from tests.ledger.edge_cases.owners import Owners
from tests.ledger.edge_cases.scenarios import (
    CUSTODIANS,
    UNREPEATABLE,
    answer_question,
    close_question,
    founding,
    log_access_to_a_category,
    rekey,
    reversals,
    turn_discovery_on,
)
from tests.ledger.edge_cases.trials import Case, Trial, try_all
from tests.ledger.edge_cases.values import locations_of, replaced
from tests.ledger.harness import ENCRYPTION, key, person
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms, running
from tests.support import campaign
from tests.support.randomness import random_bytes
from tests.support.waiting import POLL_S_MAX, async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
CONCURRENCY = 200
READERS = 16
SAMPLE_STEP = 5
PATIENTS_MIN = 40
OPENERS = [f"hospital-b-nurse{number}" for number in range(16)]
"""Clinicians who take turns in emergency scenarios, because each has a share of ten."""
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
RACE_CODES = {
    "gateway.store_changed",
    "access.local_log_broken",
    "gateway.fenced",
    "key.granted_already",
    "principal.exists",
    "share.not_held",
    "supply.event_exists",
}
"""Errors that mean that another scenario or a gateway used the same id or acted first."""
RACING = (answer_question, close_question, turn_discovery_on)
"""Real gateways answer and close questions by themselves, and a member that an edge case turns off
is off for every other scenario."""


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """A separate network, so that the committed edge cases affect no other test."""
    with running(tmp_path_factory.mktemp("edge-cases") / "testnet") as own:
        yield own


class ScenarioRunner:
    """Runs scenarios on the nodes. Each scenario uses a single node, because another one may be a
    block behind and reject a step whose predecessor it has not seen."""

    def __init__(self, network: Testnet, apis: list[Client]) -> None:
        self.harness = EdgeCaseHarness()
        self.harness.genesis_hash = network.network.genesis_hash
        self.harness.valid_for_ms = HOUR_MS // 2  # On a busy machine, a step can wait for minutes.
        self.owners = Owners(self.harness.gateways)
        self._network = network
        self._apis = cycle(apis)
        self._attachments = 0
        self._offered: dict[bytes, bytes] = {}
        """Maps the hash of each handover and record in a scenario to its hash on the chain."""
        self._openers = cycle(OPENERS)
        self._opened_by: dict[bytes, str] = {}
        self.patients: set[bytes] = set()
        """The patients that a scenario has tried to register. Most scenarios have none."""
        self._log = asyncio.Lock()
        """Serializes accesses, because each refers to the previous one in the local log."""
        self._slots = asyncio.Semaphore(CONCURRENCY)

    async def enroll_staff(self) -> None:
        """Enrolls the scenarios' principals in the network's organizations."""
        for organization in ROLES:
            # An enrolled service is not a gateway, so the real gateway signs in its place.
            real = self._network.wallet(organization)
            self.harness.gateways[f"{organization}-service"] = (real.principal, real.signing_key)
            administrator = self._network.wallet(f"{organization}-administrator")
            builder = TransactionBuilder(self._network.network, administrator, random_bytes)
            staff = {f"{organization}-{word}": kind for word, kind in KINDS.items()}
            if organization == "hospital-b":
                staff |= dict.fromkeys(OPENERS, "clinician")
            for name, kind in staff.items():
                new = member_owned(person(name), organization)
                self.owners.learn(person(name), new)
                builder.add(PrincipalEnroll(new, kind, key(name).public, ENCRYPTION))  # type: ignore[arg-type]
            done = await next(self._apis).submit(builder.sign(in_half_an_hour_ms()).raw)
            assert done.result == OK

    async def set_up(self) -> None:
        """Commits the setup that all scenarios need."""
        api = next(self._apis)
        self._pass_time()
        wanted = next(each.gs1_prefixes for each in members() if each.id == "manufacturer")
        prefixes = ProposalOpen(person("prefixes"), OrganizationPrefixes("manufacturer", wanted))
        assert (await self._submit(api, by("hospital-a-admin", prefixes)))[0] == "ok"
        for name in ROLES:  # The manufacturer's vote is rejected, and so are those that come late.
            await self._submit(api, by(f"{name}-admin", ProposalVote(prefixes.proposal, "for")))
        # Replacing the custodians later would retire the keys of running scenarios.
        assert (await self._submit(api, by("hospital-a-admin", CUSTODIANS)))[0] == "ok"
        step = await self._until_example(api, founding(self.harness))
        assert (await self._submit(api, step))[0] == "ok"

    async def run_case(self, case: Case, run: str) -> str:
        """Runs one edge case and returns "ok" or the error code."""
        api = next(self._apis)
        chained = case.scenario is log_access_to_a_category
        async with self._log if chained else self._slots:
            self._pass_time()
            step = await self._until_example(api, case.scenario(self.harness, run))
            code, _ = await self._submit(api, case.change(step))
            await self._reverse(api, run)
            return code

    async def run_rejected(self, cases: list[Case], run: str) -> dict[Case, str]:
        """Runs edge cases of one scenario that should change nothing, and so can share its setup.

        Returns "ok" or the error code of each.
        """
        api = next(self._apis)
        self._pass_time()
        step = await self._until_example(api, cases[0].scenario(self.harness, run))

        async def submit(case: Case) -> str:
            async with self._slots:
                return (await self._submit(api, case.change(step)))[0]

        codes = dict(zip(cases, await asyncio.gather(*map(submit, cases)), strict=True))
        await self._reverse(api, run)
        return codes

    async def replace_key(self, case: Case, member: str) -> str:
        """Runs an edge case that replaces the key of `member`, which is allowed once an hour."""
        self._pass_time()
        step = case.change(next(rekey(self.harness, "")))._replace(sender=f"{member}-admin")
        return (await self._submit(next(self._apis), step))[0]

    async def _reverse(self, api: Client, run: str) -> None:
        if patient_of(run) in self.patients:
            for step in reversals(run):
                await self._submit(api, step)

    async def _until_example(self, api: Client, scenario: Scenario) -> Step:
        step = next(scenario)
        while not step.is_example:
            code, at_ms = await self._submit(api, step)
            assert code == "ok", f"{code}: {step}"
            self._pass_time(at_ms)
            step = scenario.send(at_ms)
        return step

    def _attached(self, sender: str, action: Action) -> Action:
        """Returns `action` with unique attachments, because transactions cannot share them.

        Category keys are sealed to their author, so that the author's gateway does its usual work.
        """
        if isinstance(action, RecordReseal):
            action = replace(action, replaces=self._offered.get(action.replaces, action.replaces))
        if isinstance(action, HandoverAccept):
            return replace(action, sealed=self._offered.get(action.sealed, action.sealed))
        if getattr(action, "actor", None) == self.owners.replaced(person(sender)):
            action = replaced(action, ("actor",), self.harness.gateways[sender][0])
        named = {hashed for _, hashed in attachments_of(action)}
        for spot in locations_of(action):
            if isinstance(spot.value, bytes) and spot.value in named and len(spot.value) == 32:
                self._attachments += 1
                content = f"attachment {self._attachments}".encode()
                author = sender.rpartition("-")[0]
                is_key = spot.steps == ("seals",) and not isinstance(action, ProductRegister)
                if is_key and author in ROLES:
                    content = self._sealed(author, action)
                hashed = attachment_hash(content, self.owners.sender(sender))
                if isinstance(action, HandoverOffer | RecordPut):
                    self._offered[spot.value] = hashed
                self.harness.contents[hashed] = content
                action = replaced(action, spot.steps, hashed)
        # `locations_of` yields only the first element of a list, but all need an owner tag.
        rest, owner = Owners({}), self.owners.sender(sender)
        rest.attachments = {each: owned(each, owner) for each in named if len(each) == 32}
        tagged: Action = rest.replaced(action)
        return tagged

    def _sealed(self, author: str, action: Action) -> bytes:
        """Returns the sealed category key for `action`."""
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
        """Sets the harness's clock to the current time, or to just after `block_ms` if later."""
        self.harness.timestamp_ms = max(time.time_ns() // 1_000_000, block_ms + 2 * SHORT_DELAY_MS)

    async def _submit(self, api: Client, step: Step) -> tuple[str, int]:
        """Submits a step, and returns its result code and the block's timestamp."""
        if isinstance(first := step.actions[0], EmergencyOpen | EmergencyClose):
            if first.emergency not in self._opened_by:
                self._opened_by[first.emergency] = next(self._openers)
            step = step._replace(sender=self._opened_by[first.emergency])
        self.patients |= {it.patient for it in step.actions if isinstance(it, PatientRegister)}
        is_patient = person(step.sender) in self.patients
        member = next((each for each in ROLES if step.sender.startswith(each)), "hospital-a")
        author = self.owners.sender(step.sender) if is_patient else organization_owner(member)
        step = self.owners.tagged(step, author)
        actions = tuple(self._attached(step.sender, each) for each in step.actions)
        raw = self.harness.signed(step._replace(actions=actions))
        contents = []
        with suppress(InvalidMessage):  # Undecodable input is for the node to reject.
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


def is_untagged(trial: Trial, code: str) -> bool:
    """Returns whether the edge case changed an id on a card, so that its owner tag is wrong."""
    return code == "transaction.not_owner" and ".card." in trial.case.field


def patient_of(run: str) -> bytes:
    return person(f"anna {run}")


@cache
def repeatable_trials() -> list[Trial]:
    left_out = (*UNREPEATABLE, *RACING)
    return [trial for trial in try_all() if trial.case.scenario not in left_out]


async def test_no_accepted_edge_case_stops_a_node(network: Testnet) -> None:
    accepted = [each for each in repeatable_trials() if each.outcome == "ok"]
    accepted = campaign.sample(accepted, SAMPLE_STEP)
    codes, patients = await submit_accepted(network, [each.case for each in accepted])
    rejected = {
        f"{each.tag} {each.case.field} {each.value!r:.80}: {code}"
        for each in accepted
        if (code := codes[each.case]) != "ok"
        and code not in RACE_CODES
        # A node also refuses a decision about which its view knows nothing.
        and code not in VIEW_CODES
        and not is_untagged(each, code)
    }
    assert rejected == set()
    assert len(patients) > PATIENTS_MIN
    assert await unreadable(network, [*patients, patient_of("unregistered")]) == set()
    await check_all_nodes(network)
    network.down()
    network.up()
    await check_all_nodes(network)


async def test_nodes_reject_the_edge_cases_that_the_ledger_rejects(network: Testnet) -> None:
    rejected = [each for each in repeatable_trials() if each.outcome != "ok"]
    rejected = campaign.sample(rejected, SAMPLE_STEP)
    codes = await submit_rejected(network, [each.case for each in rejected])
    # A gateway opens epoch 1 by itself after a consent or key change, and may win that race.
    raced = ("key.unknown_epoch", 1, "ok")
    differing = {
        f"{each.tag} {each.case.field} {each.value!r:.80}: {code}, not {each.outcome}"
        for each in rejected
        if (code := codes[each.case]) not in {each.outcome, *RACE_CODES}
        and (each.outcome, each.value, code) != raced
        and not is_untagged(each, code)
    }
    assert not differing, "\n".join(sorted(differing))
    await check_all_nodes(network)
    network.down()
    network.up()
    await check_all_nodes(network)


@asynccontextmanager
async def scenario_runner(network: Testnet) -> AsyncIterator[ScenarioRunner]:
    """Yields a runner once every node has the staff and the setup that all scenarios need."""
    async with AsyncExitStack() as stack:
        apis = [await stack.enter_async_context(network.api(name)) for name in NODES]
        runner = ScenarioRunner(network, apis)
        await runner.enroll_staff()
        await network.wait_for_agreement(await network.commit(NODES[0]))
        await runner.set_up()
        await network.wait_for_agreement(await network.commit(NODES[0]))
        yield runner


async def submit_rejected(network: Testnet, cases: list[Case]) -> dict[Case, str]:
    """Submits edge cases that the ledger rejects, and returns their result codes."""
    by_scenario = defaultdict(list)
    for case in cases:
        by_scenario[case.scenario].append(case)
    runs = map(str, count(1))
    async with scenario_runner(network) as runner:

        async def submit(group: list[Case]) -> dict[Case, str]:
            codes = await runner.run_rejected(group, next(runs))
            if "ok" in codes.values():
                # That case has changed the setup, so each of the others needs its own.
                others = [case for case in group if codes[case] != "ok"]
                again = (runner.run_case(case, next(runs)) for case in others)
                codes.update(zip(others, await asyncio.gather(*again), strict=True))
            return codes

        found = await asyncio.gather(*map(submit, by_scenario.values()))
    return {case: code for codes in found for case, code in codes.items()}


async def submit_accepted(
    network: Testnet, cases: list[Case]
) -> tuple[dict[Case, str], list[bytes]]:
    """Submits edge cases that the ledger accepts. Returns their result codes and their patients."""
    async with scenario_runner(network) as runner:
        # Replacing a member's key ends the epochs of all other scenarios, so do that last.
        last = [case for case in cases if case.scenario is rekey]
        first = [case for case in cases if case not in last]
        runs = (runner.run_case(case, str(run)) for run, case in enumerate(first, start=1))
        codes = dict(zip(first, await asyncio.gather(*runs), strict=True))
        await check_all_nodes(network)
        for case, member in zip(last, NODES[: len(last)], strict=True):
            codes[case] = await runner.replace_key(case, member)
        patients = (patient_of(str(run)) for run in range(1, len(first) + 1))
        return codes, [runner.owners.replaced(each) for each in patients if each in runner.patients]


async def unreadable(network: Testnet, patients: list[bytes]) -> set[str]:
    """Returns the requests about the scenarios' patients that fail at hospital A's node."""
    found = set()

    async def fetch(api: Client, paths: Iterator[str]) -> None:
        for path in paths:
            route, _, query = path.partition("?")
            try:
                await api._transport.call(Request("GET", route, dict(parse_qsl(query))))
            except ApiError as error:
                found.add(f"{path}: {error.status}")

    ids = [each.hex() for each in patients]
    lists = [f"/v1/patients/{patient}/{name}" for patient in ids for name in LISTS]
    searches = [f"{BASE}/{kind}?patient={patient}" for patient in ids for kind in RESOURCES]
    paths = iter(lists + searches)
    async with network.api("hospital-a") as api:
        await asyncio.gather(*(fetch(api, paths) for _ in range(READERS)))
    return found


async def check_all_nodes(network: Testnet) -> None:
    """Checks that every node commits and that every gateway has processed all blocks."""
    heights = [await network.commit(name) for name in NODES]
    await network.wait_for_agreement(max(heights))

    async def followed() -> bool:
        documents = [await network.get(name) for name in NODES]
        return all(
            height >= max(heights)
            for document in documents
            # A gateway that lacks its organization's key waits, and says so.
            if all(each["code"] != "gateway.foreign_key" for each in document["reasons"])
            for height in document["gateway"]["consumers"].values()
        )

    await async_until(followed, poll_s=POLL_S_MAX)
