"""Turns a copy of the repository into the source of a hypothetical next release."""

import re
from pathlib import Path

from tests.support import next_version

NEW_COLUMN = "added_by_upgrade"
NEW_INDEX = "rebuilt_by_upgrade"
_MIGRATION = f'"ALTER TABLE {{}} ADD COLUMN {NEW_COLUMN} bigint NOT NULL DEFAULT 7",'
SCHEMA_EDITS = {
    "gateway.epcis.service.jobs": {'(running, caller, number)",': _MIGRATION.format("capture_job")},
    "gateway.signin.apps.connections": {
        'ON app_connection (owner)",': _MIGRATION.format("app_connection")
    },
    "gateway.index.search.tables": {
        'ON resource (stamp)",': f'"CREATE INDEX resource_{NEW_INDEX} ON resource (size)",'
    },
    "gateway.epcis.service.event_index": {
        'ON event (event_ms, number)",': f'"CREATE INDEX event_{NEW_INDEX} ON event (differs)",'
    },
}
"""Changes to two primary and two derived schemas, in the format of `next_version.EDITS`."""
MAIN = """
from cli.next_version import installed

with_next_version = installed()
with_next_version.__enter__()
"""


def write_next_release(clone: Path) -> None:
    for module, edits in (next_version.EDITS | SCHEMA_EDITS).items():
        path = clone / f"{module.replace('.', '/')}.py"
        path.write_text(next_version.edited(path.read_text("utf-8"), edits), "utf-8")
    (clone / "tests/support/next_version.py").rename(clone / "cli/next_version.py")
    main, project = clone / "medlock/__main__.py", clone / "pyproject.toml"
    main.write_text(MAIN + main.read_text("utf-8"), "utf-8")
    version = f'version = "{next_version.NEW.name}"'
    project.write_text(re.sub(r"(?m)^version = .*", version, project.read_text("utf-8")), "utf-8")
