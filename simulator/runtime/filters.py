"""Declarative frame filters, shared by random faults and scenario files."""

from collections.abc import Mapping
from typing import Any

from consensus.messages import Packet
from simulator.runtime.network import Frame, summarize


class Filter:
    """A predicate for `Simulation.drop` that matches a frame if all of `arguments` match.

    The keys are `message` (the type), `source` and `target` (a node or a list), `height` and
    `view`.
    """

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        self.arguments = arguments

    def __call__(self, frame: Frame, packet: Packet | None) -> bool:
        arguments = self.arguments
        for name, end in (("source", frame.source), ("target", frame.target)):
            if name in arguments and not _is_in(end, arguments[name]):
                return False
        message = packet.signed.message if packet is not None else None
        for name in ("height", "view"):
            if name in arguments and arguments[name] != getattr(message, name, None):
                return False
        return arguments.get("message") in {None, summarize(frame, packet).what}

    def __str__(self) -> str:
        details = {name: argument for name, argument in self.arguments.items() if name != "message"}
        return " ".join(
            [
                str(self.arguments.get("message", "all")),
                *(
                    f"{name} {''.join(map(str, _listed(argument)))}"
                    for name, argument in details.items()
                ),
            ]
        )


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _is_in(node: str, nodes: str | list[str]) -> bool:
    return node == nodes if isinstance(nodes, str) else node in nodes
