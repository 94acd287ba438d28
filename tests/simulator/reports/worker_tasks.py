"""Tasks for worker processes, in a module that each new worker can import quickly."""

import os
import signal


def square(number: int) -> int:
    return number * number


def square_or_die(number: int) -> int:
    if number == 3:
        os.kill(os.getpid(), signal.SIGKILL)
    return square(number)


def square_or_sleep(number: int) -> int:
    while number == 3:
        signal.pause()
    return square(number)


def nothing() -> None:
    pass


def die() -> None:
    os._exit(7)
