"""Explains why a package of a checkout could not be imported.

A wheel has all packages below `medlock`. A checkout has them at the top level, where a program's
own module of the same name hides them (ADR 0050).
"""

import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

_ROOT: Final = Path(__file__).parents[1]


def explain_import_error(error: ImportError) -> None:
    """Raises an `ImportError` with the cause and the fix, if `error` is about a package of this
    checkout that is hidden or not installed."""
    if not (_ROOT / "pyproject.toml").exists():
        return
    names = [error.name or ""]
    if isinstance(error, ImportCycleError):
        # The program was imported in place of a package, and has asked for the same name again.
        names = list(reversed(sys.modules))
    for name in names:
        package = name.partition(".")[0]
        if (message := _problem_with(package)) is not None:
            raise ImportError(message, name=package) from None


def _problem_with(package: str) -> str | None:
    own_path = _ROOT / package / "__init__.py"
    if not own_path.exists():
        return None
    found = find_spec(package)
    if found is None:
        return (
            f"this environment lacks Medlock's package {package!r}, because it is older than the "
            f"checkout. Update it with: pip install --editable {_ROOT}"
        )
    place = found.origin or next(iter(found.submodule_search_locations or ()), package)
    if Path(place).resolve() == own_path.resolve():
        return None
    return (
        f"{place} hides Medlock's package {package!r}, because Medlock runs from its checkout. "
        f"Install Medlock in your program's own environment with: pip install {_ROOT}"
    )
