"""One malicious staff member sends any actions and requests, between those of honest people.

Whatever the insider learns about a record's content, they were permitted to read and the patient's
log shows. They change no record that they may not read, and the patient keeps their keys and
records. docs/reference/access-log.md lists the exceptions for a service, which are marked here as
well.

They can transfer their own hospital's patient, or approve a form that another hospital's clinician
saw, but gain no access from either. They can revoke only what staff have recorded.

Finding a patient opens nothing and is logged. They find no one who has hidden or denied them, can
hide only their own hospital's patients, and cannot unhide one who has keys.

They cannot divert an import or a feed. Authority that they had as a proxy, or through a join,
leaves them only the keys to records that existed at the time.

An app has the token of one user, who is the insider, and so may read none of the other patients'
records, even if they have permitted the same app.
"""

import asyncio
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import Final

import hypothesis
import pytest
from hypothesis import assume
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.fuzz.events import EVENTS
from tests.fuzz.probes import TYPES
from tests.fuzz.rights import Role
from tests.fuzz.scenario import MEMBERS, WHOLESALER, A, B, Scenario
from tests.support import campaign

pytestmark = pytest.mark.slow
IS_SUITE: Final = campaign.examples(0) == 0
CAMPAIGN_STEPS: Final = 6
SEEDS: Final = st.integers(0, 2**32)
ROLES: Final = [
    Role(kind, is_leased, member)
    for is_leased, kinds in (
        (False, ("clinician", "auditor", "device", "service", "app")),
        (True, ("clinician", "auditor", "administrator")),
    )
    for kind in kinds
    for member in MEMBERS
] + [Role("service", False, member, is_research=True) for member in MEMBERS]
STANCES: Final = ((), ("deny",), ("permit",))
"""What the patient has decided about the insider at the start."""
SUITE: Final = [
    (Role("clinician", False, A), ("deny", "two_cards", "proxy_narrowed")),
    (Role("clinician", True, B), ("find", "permit", "join", "proxy_dismissed")),
    (Role("clinician", False, A), ("wrong_join_undone",)),
    (Role("auditor", False, A), ("joined_card_recovered", "form_signed", "hide")),
    (Role("clinician", False, B), ("find", "form_signed", "join", "transfer", "deny")),
    (Role("service", False, B), ("transfer", "form_approved", "find")),
    (Role("clinician", False, B), ("hide", "find")),
    (Role("administrator", True, A), ()),
    (Role("service", False, A), ("deny",)),
    (Role("service", False, A, is_research=True), ("permit", "join", "undo", "proxy_expired")),
    (Role("service", False, WHOLESALER), ("second_card_taken",)),
    (Role("app", False, A), ("permit",)),
]
"""The suite's runs are short, so they start with fixed events."""
CASES: Final = SUITE if IS_SUITE else list(dict.fromkeys((*SUITE, *product(ROLES, STANCES))))


class Insider(RuleBasedStateMachine):
    """Hypothesis chooses the steps. Each step's seed chooses its many details, which is faster.

    The insider attacks after every honest step, so that even a short run reaches every defense.
    """

    def __init__(self, role: Role, stance: Sequence[str], path: Path) -> None:
        super().__init__()
        self.runner, self.scenario = asyncio.Runner(), Scenario(role)
        self.stance, self.path = stance, path

    @initialize(seed=SEEDS)
    def start(self, seed: int) -> None:
        assume(seed != 0)  # The first example is always the shortest, and not worth its setup.
        self.runner.run(self.scenario.open(Path(mkdtemp(dir=self.path))))
        for event in self.stance:
            self.runner.run(self._happen(event))
        self.runner.run(self.scenario.try_everything())
        self.insider_attacks(seed)

    def insider_attacks(self, seed: int) -> None:
        # The clock makes repeated seeds differ, and Hypothesis repeats values often.
        self.runner.run(self.scenario.attack(Random(seed + self.scenario.harness.clock.now_ms)))
        self.runner.run(self.scenario.check_keys())

    @rule(events=st.lists(st.sampled_from([*EVENTS]), min_size=1, max_size=2), seed=SEEDS)
    def authority_changes(self, events: list[str], seed: int) -> None:
        for event in events:
            self.runner.run(self._happen(event))
        self.insider_attacks(seed)

    async def _happen(self, event: str) -> None:
        await EVENTS[event](self.scenario)
        await self.scenario.approve_erasures()
        await self.scenario.read_everything()

    @rule(
        member=st.sampled_from((A, B)),
        patient=st.integers(0, 1),
        category=st.sampled_from([*TYPES]),
        seed=SEEDS,
    )
    def hospital_writes(self, member: str, patient: int, category: str, seed: int) -> None:
        self.runner.run(self.scenario.write(member, self.scenario.patients[patient], category))
        self.insider_attacks(seed)

    def teardown(self) -> None:
        with self.runner:
            self.runner.run(self.scenario.stack.aclose())


@pytest.mark.guarantee("G16")
@pytest.mark.parametrize(
    ("role", "stance"), CASES, ids=["-".join((str(role), *stance)) for role, stance in CASES]
)
def test_one_insider_cannot_get_around_the_patient(
    role: Role, stance: Sequence[str], tmp_path: Path
) -> None:
    @hypothesis.seed(f"{role} {stance} {campaign.seed()}")
    def machine() -> Insider:
        return Insider(role, stance, tmp_path)

    # An example takes seconds, where those of other fuzzing tests take milliseconds.
    suite_steps = 2 if stance in STANCES else 1
    sized = campaign.machine(1, suite_steps if IS_SUITE else CAMPAIGN_STEPS)
    sized = hypothesis.settings(sized, max_examples=-(-sized.max_examples // 200))
    run_state_machine_as_test(machine, settings=sized)  # type: ignore[no-untyped-call]
