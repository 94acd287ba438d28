"""Tests that the search permission tables agree with the ledger's access decisions."""

import random
from contextlib import nullcontext
from itertools import count, product
from types import SimpleNamespace
from typing import Any, get_args

import pytest

from gateway.core.follower import FollowedBlock
from gateway.database import Database, Primary, Rows, cursors
from gateway.index import visibility
from gateway.index.search.tables import SCHEMA as SEARCH_SCHEMA
from gateway.index.visibility import AFFECTED_PATIENTS, ID_SHIFT, RETRY_MS, Visibility
from gateway.keys.rights import IDENTITY_ACTIONS
from gateway.records import permitted_periods
from gateway.records.permissions import Requester
from gateway.records.permitted_periods import ALWAYS, ANY_STAFF, GroupKey, PermittedPeriods
from ledger.access.decision import Target, decide_for_staff, first_written_ms, target_of
from ledger.actions import Action
from ledger.execute import Execution
from ledger.ids import emergency_summary, organization_owner, owner_of
from ledger.prepare import Prepared
from ledger.schema.care import EMERGENCY, EmergencyClose, ErasureApprove
from ledger.schema.consent import ProxyAppoint, ProxyRevoke
from ledger.schema.consortium import GatewayStore
from ledger.schema.discovery import DiscoveryClose
from ledger.schema.fields import Period, Purpose
from ledger.schema.identity import ORGANIZATION
from ledger.schema.identity_change import IdentityApprove
from ledger.schema.record import SCOPE, RecordAmend, SourceErase
from ledger.state import DecodedState, decoded
from node.backend import FollowedAction
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    IMAGING,
    consent_of,
    decision,
    emergency,
    erasure,
    grant,
    revoke,
)
from tests.ledger.edge_cases.harness import HOUR_MS, EdgeCaseHarness
from tests.ledger.edge_cases.scenarios import SCENARIOS, founding
from tests.ledger.harness import (
    GENERAL,
    START_MS,
    DictState,
    Harness,
    digest,
    first_keys,
    key,
    merger,
    opening,
    person,
    put,
    record_of,
    registration,
    separation,
)

PATIENTS = ("anna", "ben")
PURPOSES: tuple[Purpose, ...] = ("TREAT", "ETREAT", "HRESCH")
TABLES = ("grp", "permission", "named_reader", "undecided", "due", "withheld")
INDEX = Primary(
    "index",
    (
        (
            "CREATE TABLE resource (id {id}, record {bytes}, whose {bytes}, grp bigint,"
            " stamp bigint, created bigint)"
        ),
        *(sql for sql in SEARCH_SCHEMA.statements if "stamped_group" in sql or "history" in sql),
    ),
)


class Hospital(Harness):
    """Hospital A's permission tables over an in-memory ledger, with every record indexed."""

    def __init__(self, database: Database) -> None:
        super().__init__()
        database.declare(INDEX)
        self.database = database
        self.blocks: dict[int, FollowedBlock] = {}
        self.records: list[bytes] = []
        self.names = map(str, count())
        self.restart()
        for patient in PATIENTS:
            self.register(patient)
            for author, category in product("ab", categories(patient)):
                self.submit(f"gateway-{author}", opening(person(patient), category))
            for author in "ab":
                self.write(patient, author)

    def restart(self) -> None:
        chain: Any = SimpleNamespace(
            tip=lambda: self,
            snapshot=lambda: nullcontext(decoded(self.state)),
            member="hospital-a",
            owner=HOSPITAL_A,
            next_block_ms=lambda: self.next_block.timestamp_ms,
        )
        self.visibility = Visibility(
            self.database, chain, regroup, lambda *_: None, lambda *_: None
        )
        vars(self.visibility)["_blocks"] = SimpleNamespace(read=self.blocks.get)

    def commit(self, *transactions: Prepared) -> Execution:
        done = super().commit(*transactions)
        actions = tuple(
            FollowedAction(0, 0, each.transaction.sender, action)
            for each, result in zip(transactions, done.results, strict=True)
            for action in each.actions
            if result.ok and type(action) in AFFECTED_PATIENTS
        )
        self.blocks[self.height] = FollowedBlock(self.height, self.timestamp_ms, actions)
        return done

    def write(self, patient: str, author: str, category: bytes = GENERAL) -> None:
        self.index(self.put(patient, author, category))

    def put(self, patient: str, author: str, category: bytes) -> bytes:
        name = next(self.names)
        record = record_of(patient, name)
        assert self.submit(f"gateway-{author}", put(record, name, category)).ok
        return record

    def edit(self, record):
        target = target_of(DecodedState(self.state), record)
        author = "a" if target.author == HOSPITAL_A else "b"
        edit = RecordAmend(record, 2, target.category, 0, digest(next(self.names)), digest("key"))
        assert self.submit(f"gateway-{author}", edit).ok

    def index(self, record: bytes) -> None:
        target = target_of(DecodedState(self.state), record)
        assert target is not None
        assert target.recorded_ms is not None
        key = (target.patient, target.category, target.author)
        number = target.recorded_ms << ID_SHIFT | record[-1]
        created_ms = first_written_ms(DecodedState(self.state), record)
        with self.database.writing() as rows:
            group = self.visibility.groups(rows, [key])[key]
            row = (number, record, b"".join(key), group, created_ms)
            rows.run("INSERT INTO resource VALUES (?, ?, ?, ?, 0, ?)", row)
        self.records.append(record)

    def consent(self, grantee: str, effect: Any, **terms: Any) -> bytes:
        consent = consent_of("anna", grantee, next(self.names))
        assert self.submit("anna", grant(consent, effect, **terms)).ok
        return consent

    def found(
        self, reader: str = "doctor-a", purpose: Purpose = "TREAT"
    ) -> tuple[set[bytes], bool]:
        """Returns the records that `reader` finds, and whether the result is flagged incomplete."""
        with self.visibility.reading(Requester(person(reader), purpose)) as (rows, row_filter):
            found = rows.all(f"SELECT record FROM resource t WHERE {row_filter.condition('t')}")
        return {record for (record,) in found}, row_filter.incomplete

    def check(self) -> None:
        for reader, purpose in product(("doctor-a", "nurse-a", "gateway-a"), PURPOSES):
            permitted = {r for r in self.records if decision(self, reader, r, purpose).permit}
            assert self.found(reader, purpose) == (permitted, False), (reader, purpose)

    def count(self, table: str) -> int:
        with self.database.reading() as rows:
            return int(rows.value(f"SELECT COUNT(*) FROM {table}"))


def regroup(rows: Rows, owner: bytes, category: bytes, author: bytes, group: int) -> None:
    rows.run("UPDATE resource SET grp = ? WHERE whose = ?", (group, owner + category + author))


def categories(patient: str) -> tuple[bytes, ...]:
    return GENERAL, IMAGING, emergency_summary(person(patient))


@pytest.fixture
def hospital(database: Database) -> Hospital:
    return Hospital(database)


class History:
    """A random history of actions, some of which the ledger may reject."""

    def __init__(self, hospital: Hospital, seed: int) -> None:
        self.hospital, self.random = hospital, random.Random(seed)
        self.later = [
            hospital.put(patient, author, category)
            for patient in PATIENTS
            for author, category in product("ab", categories(patient))
        ]
        self.random.shuffle(self.later)
        for record in self.later[:6]:
            hospital.edit(record)
        self.ends = [0, *range(START_MS + 9_000, hospital.timestamp_ms, 1_000), 2**47]
        self.undoing: list[tuple[str, Action]] = []

    def step(self) -> None:
        if self.later:
            self.hospital.index(self.later.pop())
        events = (self.consent, self.undo, self.emergency, self.merge, self.erase, self.wait)
        (event,) = self.random.choices(events, (8, 4, 2, 2, 1, 2))
        event(self.random.choice(PATIENTS), next(self.hospital.names))

    def consent(self, patient: str, name: str) -> None:
        pick, now_ms = self.random.choice, self.hospital.timestamp_ms
        grantee = pick(("hospital-a", "hospital-a", "doctor-a", "nurse-a", "doctor-b"))
        action = grant(
            consent_of(patient, grantee, name),
            "deny" if pick((True, False)) else "permit",
            purposes=tuple(self.random.sample(PURPOSES, pick((0, 0, 1, 2)))),
            categories=self.random.sample(categories(patient), pick((0, 0, 1, 2))),
            data_period=pick((None, Period(*sorted(self.random.sample(self.ends, 2))))),
            start_ms=pick((None, None, now_ms + 4_000)),
            until_ms=pick((None, now_ms + 7_000, 2**47)),
        )
        self.hospital.submit(patient, action)
        self.undoing.append((patient, revoke(action.consent)))

    def emergency(self, patient: str, name: str) -> None:
        action = emergency(name, patient)
        self.hospital.submit("doctor-a", action)
        self.undoing.append(("doctor-a", EmergencyClose(action.emergency)))

    def merge(self, *_: str) -> None:
        name = str(self.hospital.height)
        changes = (
            merger("anna", "ben", "admin-a", name),
            separation("anna", "ben", actor="admin-a", name=name),
        )
        signers = [(each, key(each)) for each in ("anna", "ben", "auditor-r")]
        approved = ((it, IdentityApprove(it.change, person("auditor-r"))) for it in changes)
        assert any(self.hospital.submit("admin-a", *it, approvals=signers).ok for it in approved)

    def erase(self, patient: str, name: str) -> None:
        own = [each for each in self.hospital.records if owner_of(each) == person(patient)]
        one = erasure(name, patient, record=self.random.choice(own))
        action = self.random.choice((one, erasure(name, patient, IMAGING)))
        self.hospital.submit(patient, action)
        self.hospital.submit("admin-a", ErasureApprove(action.erasure))

    def undo(self, *_: str) -> None:
        if self.undoing:
            self.hospital.submit(*self.undoing.pop(self.random.randrange(len(self.undoing))))

    def wait(self, *_: str) -> None:
        self.hospital.pass_time(self.random.choice((1_000, 5 * HOUR_MS)))


@pytest.mark.guarantee("P23")
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.long
def test_tables_agree_with_the_ledger(
    hospital: Hospital, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Vary whether all, some or none of the decisions are made before a search.
    monkeypatch.setattr(visibility, "UPDATE_COST_MAX", (10**6, 600, 0)[seed % 3])
    history = History(hospital, seed)
    for step in range(40):
        history.step()
        if step % 7 == 0:
            hospital.restart()
        hospital.check()


def test_data_period_includes_its_start_and_excludes_its_end(hospital: Hospital) -> None:
    hospital.consent("hospital-a", "permit", data_period=Period(START_MS, START_MS + 1))
    theirs = hospital.records[1]
    for created_ms in (START_MS - 1, START_MS, START_MS + 1):
        with hospital.database.writing() as rows:
            rows.run("UPDATE resource SET created = ? WHERE record = ?", (created_ms, theirs))
        assert (theirs in hospital.found()[0]) == (created_ms == START_MS)


def test_denied_period_includes_an_edit_at_its_start_but_not_at_its_end(hospital):
    start_ms = START_MS + HOUR_MS
    hospital.consent("hospital-a", "permit")
    hospital.consent("hospital-a", "deny", data_period=Period(start_ms, start_ms + 1))
    low, high, theirs = start_ms << ID_SHIFT, (start_ms + 1) << ID_SHIFT, hospital.records[1]
    for number in (low - 1, low, high - 1, high):
        with hospital.database.writing() as rows:
            rows.run("UPDATE resource SET id = ? WHERE record = ?", (number, theirs))
        assert (theirs in hospital.found()[0]) != (low <= number < high)


def test_own_records_need_no_rows_unless_a_denial_applies(hospital: Hospital) -> None:
    assert (hospital.count("resource WHERE grp <= 0"), hospital.count("permission")) == (2, 0)
    denial = hospital.consent("doctor-a", "deny")
    hospital.check()
    assert hospital.count("resource WHERE grp <= 0") == 1
    hospital.submit("anna", revoke(denial))
    hospital.check()
    assert (hospital.count("resource WHERE grp <= 0"), hospital.count("permission")) == (2, 0)


@pytest.mark.guarantee("P22")
@pytest.mark.parametrize("grantee", ["hospital-a", "doctor-a"])
@pytest.mark.parametrize("period", [None, Period(1, 2**42), Period(0, 1)])
def test_research_finds_only_what_the_patient_permits_for_it(
    hospital: Hospital, grantee: str, period: Period | None
) -> None:
    hospital.consent(grantee, "permit")
    assert hospital.found(purpose="HRESCH") == (set(), False)
    permission = hospital.consent(grantee, "permit", purposes=("HRESCH",), data_period=period)
    expected = set() if period == Period(0, 1) else set(hospital.records[:2])
    assert hospital.found(purpose="HRESCH") == (expected, False)
    hospital.check()
    assert hospital.submit("anna", revoke(permission)).ok
    assert hospital.found(purpose="HRESCH") == (set(), False)


@pytest.mark.guarantee("P9", "P23")
@pytest.mark.parametrize("suspended", [person("doctor-a"), HOSPITAL_A], ids=["reader", "hospital"])
def test_unauthorized_reader_finds_nothing(hospital: Hospital, suspended: bytes) -> None:
    assert hospital.found()[0]
    hospital.suspend(suspended)
    for reader in ("doctor-a", "admin-a", "doctor-b", "nobody"):
        assert hospital.found(reader) == (set(), False)


def test_expensive_decisions_are_postponed_until_a_search(
    hospital: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    for start_ms in range(START_MS, START_MS + 64_000, 1_000):
        hospital.consent("hospital-a", "permit", data_period=Period(start_ms, start_ms + 1))
    assert hospital.found() == (set(hospital.records[:3]), False)
    assert hospital.count("undecided") == 1, "the other purposes are still undecided"
    monkeypatch.setattr(visibility, "SEARCH_COST_MAX", 1)
    assert hospital.found(purpose="PATRQT") == ({hospital.records[2]}, True)
    assert hospital.found() == (set(hospital.records[:3]), False)


def test_failure_hides_one_patient_until_the_retry(
    hospital: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failing(state: Any, actor: Any, target: Target, *more: Any) -> Any:
        assert target.patient != ANNA
        return decide_for_staff(state, actor, target, *more)

    hospital.consent("nurse-a", "deny")
    hospital.submit("ben", grant(consent_of("ben", "hospital-a")))
    with monkeypatch.context() as patch:
        patch.setattr(permitted_periods, "decide_for_staff", failing)
        assert hospital.found("nurse-a") == (set(hospital.records[2:]), True)
    hospital.pass_time(RETRY_MS)
    hospital.check()


def test_blocks_about_other_patients_write_nothing(hospital: Hospital) -> None:
    def cursor() -> int:
        hospital.found()
        with hospital.database.reading() as rows:
            return cursors.height(rows, Visibility.name)

    before = cursor()
    hospital.register("carl")
    assert hospital.submit("carl", grant(consent_of("carl", "hospital-a"))).ok
    assert cursor() == before
    assert hospital.visibility.height == hospital.height


def test_forget_deletes_all_rows_of_a_patient(hospital: Hospital) -> None:
    hospital.consent("doctor-a", "permit", until_ms=START_MS + HOUR_MS)
    asked = erasure(record=hospital.records[0])
    hospital.submit("anna", asked)
    hospital.submit("admin-a", ErasureApprove(asked.erasure))
    hospital.check()
    assert [each for each in TABLES if not hospital.count(each)] == ["undecided"]
    with hospital.database.writing() as rows:
        for each in PATIENTS:
            hospital.visibility.forget(rows, person(each))
    assert not any(map(hospital.count, TABLES))


# Actions that affect permissions.

READ_AS_THEY_ARE = (
    b"consent/",
    b"active-consents/",
    b"emergency-latest/",
    b"patient-links/",
    b"tombstone/",
)


def grounds(state: DictState) -> set[object]:
    """Returns the state that the tables depend on, excluding readers and records."""
    found: set[object] = set()
    for name, value in state.entries.items():
        if name.startswith(READ_AS_THEY_ARE):
            found.add((name, value))
        elif name.startswith(b"emergency/"):
            entry = EMERGENCY.decode(value)
            found.add((name, entry.opened_ms, entry.ends_ms, entry.categories))
        elif name.startswith(b"scope/"):
            scope = SCOPE.decode(value)
            found |= {(name, it.category, it.erased_ms) for it in scope.categories if it.erased_ms}
            found |= {name} if scope.erased else set()
        elif name.startswith(b"organization/"):
            found.add((name, ORGANIZATION.decode(value).role))
    return found


def test_permission_by_provisional_keys_finds_only_the_issuing_hospitals_records() -> None:
    harness, authors = Harness(), [organization_owner(f"hospital-{each}") for each in "ab"]
    assert harness.submit("gateway-a", registration("anna")).ok
    assert harness.give_keys("doctor-a", first_keys("anna"), "anna").ok
    assert harness.submit("anna", grant(ANNA + organization_owner("wholesaler") + bytes(16))).ok
    groups = [GroupKey(ANNA, GENERAL, each) for each in authors]
    state, now_ms = DecodedState(harness.state), harness.timestamp_ms
    found = PermittedPeriods(state, "wholesaler", ANY_STAFF, groups, now_ms).of("TREAT")
    assert [found[each] for each in groups] == [ALWAYS, ()]


def test_follows_exactly_the_actions_that_change_a_decision() -> None:
    """Runs an example of every action type, so a new type is classified by its effect."""
    harness = EdgeCaseHarness()
    harness.apply(harness.run_until_example(founding(harness)))
    founded, tried, changing = harness.state, set(), set()
    for scenario in SCENARIOS:
        harness.state = DictState(founded.entries)
        step = harness.run_until_example(scenario(harness, ""))
        before = grounds(harness.state)
        harness.apply(step)
        *earlier, kind = map(type, step.actions)
        tried.add(kind)
        if grounds(harness.state) != before and AFFECTED_PATIENTS.keys().isdisjoint(earlier):
            changing.add(kind)
    assert tried == set(get_args(Action)), (
        "add an example of each new action to SCENARIOS in tests/ledger/edge_cases/scenarios.py"
    )
    # Which step completes an identity change depends on who has signed, so all steps are followed.
    changing |= IDENTITY_ACTIONS
    # These change a decision only if the proxy has given a permission.
    changing |= {ProxyAppoint, ProxyRevoke}
    changing -= {SourceErase, DiscoveryClose, GatewayStore}  # Their tombstones belong to no record.
    assert changing == set(AFFECTED_PATIENTS), "update gateway.index.visibility.AFFECTED_PATIENTS"
