"""The gateway's database: encrypted SQLite or PostgreSQL behind one interface (ADR 0043).

Other packages declare their own tables; this one knows nothing about their content.
"""

from gateway.database.connection import Rows
from gateway.database.database import Database
from gateway.database.errors import DatabaseProblem, TooCostly
from gateway.database.keys import Keys
from gateway.database.schema import Derived, Engine, Primary

__all__ = [
    "Database",
    "DatabaseProblem",
    "Derived",
    "Engine",
    "Keys",
    "Primary",
    "Rows",
    "TooCostly",
]
