"""Writes the node.toml that `medlock init` and test networks create."""

import json
from collections.abc import Mapping


def node_toml(settings: Mapping[str, object]) -> str:
    """Formats `settings`, keyed by dotted names such as "api.listen", as TOML."""
    tables: dict[str, list[str]] = {"": []}
    for key, value in _without_inline_tables(settings).items():
        table, _, name = key.rpartition(".")
        tables.setdefault(table, []).append(f"{name} = {_value(value)}")
    parts = ["# A Medlock node. `medlock config show --origin --dir DIR` explains every key."]
    for table, entries in tables.items():
        if entries:
            parts.append("\n".join([f"[{table}]", *entries] if table else entries))
    return "\n\n".join(parts) + "\n"


def _without_inline_tables(settings: Mapping[str, object]) -> dict[str, object]:
    """Gives each sender and peer a line or table, since TOML lets nobody add to an inline table."""
    flat: dict[str, object] = {}
    for key, value in settings.items():
        if key == "hl7v2.senders" and isinstance(value, dict):
            for sender, options in value.items():
                flat |= {f"{key}.{sender}.{name}": option for name, option in options.items()}
        elif key == "p2p.peers" and isinstance(value, dict):
            flat |= {f"{key}.{_value(peer)}": address for peer, address in value.items()}
        else:
            flat[key] = value
    return flat


def _value(value: object) -> str:
    match value:
        case bool():
            return str(value).lower()
        case int() | float():
            return repr(value)
        case list() | tuple():
            return f"[{', '.join(_value(element) for element in value)}]"
        case dict():
            pairs = (f"{_value(key)} = {_value(setting)}" for key, setting in value.items())
            return f"{{ {', '.join(pairs)} }}"
        case _:
            # A JSON string is a valid TOML string, except that TOML also requires escaping DEL.
            return json.dumps(str(value), ensure_ascii=False).replace("\x7f", "\\u007f")
