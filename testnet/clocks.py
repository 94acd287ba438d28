"""Moves a test network's clocks forward."""

from datetime import timedelta

from testnet.state import Testnet


async def advance(testnet: Testnet, duration: timedelta | float) -> int:
    return 0
