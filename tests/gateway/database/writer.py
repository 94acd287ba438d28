"""A subprocess that writes until it is killed or fails, and prints each acknowledged write."""

import itertools
import resource
import sys
from pathlib import Path

from gateway.database import DatabaseProblem, cursors, sqlite
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.engines import open_database


def main(folder: str, key: str, url: str, file_bytes_max: str) -> None:
    sqlite.LOG_PAGES = 8
    database = open_database(Path(folder), key.encode(), url or None)
    values = EncryptedMap(database, "values")
    if file_bytes_max:
        resource.setrlimit(resource.RLIMIT_FSIZE, (int(file_bytes_max),) * 2)
    try:
        for number in itertools.count(len(values) + 1):
            with database.writing() as rows:
                values.put(b"%d" % number, bytes(20_000))
                cursors.advance(rows, "values", number)
            sys.stdout.write(f"{number}\n")
            if number % 3 == 0:
                database.purge()
    except DatabaseProblem as problem:
        sys.exit(problem.code)


if __name__ == "__main__":
    main(*sys.argv[1:])
