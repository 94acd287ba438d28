"""The settings of a node, and the parameters of a consortium."""

from collections.abc import Iterator
from typing import Final

from chain.genesis import FIXED_PARAMETERS, PARAMETER_RANGES
from docs.generated import ROOT, table
from node.operator.config import SETTINGS

SOURCE: Final = "configs/node.toml"


def page() -> Iterator[str]:
    yield "# Settings"
    yield "## Node settings"
    yield "A node reads these settings from `node.toml`. The example below shows the defaults."
    yield table(
        "Setting | Description | Needs a restart",
        ((f"`{s.toml}`", s.description, "no" if s.reloads else "yes") for s in SETTINGS.values()),
    )
    yield "## Example node.toml"
    yield f"```toml\n{(ROOT / 'configs' / 'node.toml').read_text('utf-8')}```"
    yield "## Consortium parameters"
    yield "The genesis file sets these values for all members, and a vote can change them."
    yield table(
        "Parameter | Minimum | Maximum | Description",
        ((f"`{name}`", *allowed) for name, allowed in PARAMETER_RANGES.items()),
    )
    yield "Only the genesis file sets these switches, to 0 or 1."
    yield table(
        "Parameter | If it is 1",
        ((f"`{name}`", effect) for name, effect in FIXED_PARAMETERS.items()),
    )
