"""The gateway's database: encrypted SQLite or PostgreSQL behind one interface (ADR 0043).

Other packages declare their own tables; this one knows nothing about their content.
"""

from gateway.database.database import Database, Rows
from gateway.database.errors import DatabaseProblem, TooCostly
from gateway.database.keys import Keys
from gateway.database.schema import Engine, Schema

__all__ = ["Database", "DatabaseProblem", "Engine", "Keys", "Rows", "Schema", "TooCostly"]
