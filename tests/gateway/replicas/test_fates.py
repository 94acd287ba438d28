"""Every table of the gateway has a declared fate on a member with replicas."""

import re
from pathlib import Path

from tests.gateway.replicas.conftest import Member

(DECISION,) = Path(__file__).parents[3].glob("docs/adr/0077-*.md")
FATE = re.compile(r"^\| (?:Derived|On the chain|Local) \| (.*?) \|", re.MULTILINE)


async def test_the_decision_record_gives_every_table_one_fate(member: Member) -> None:
    rows = FATE.findall(DECISION.read_text())
    declared = [table for row in rows for table in re.findall(r"`(\w+)`", row)]
    with member.running[0].gateway.database.reading() as database:
        tables = database.all("SELECT name FROM sqlite_schema WHERE type = 'table'")
    assert sorted(declared) == sorted(name for (name,) in tables if not name.startswith("sqlite_"))
